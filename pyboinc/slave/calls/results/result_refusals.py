"""Explains why a call's result cannot be returned, and suggests one change that would help."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from pyboinc import codec
from pyboinc.codec.class_checks import full_name
from pyboinc.codec.explain import find_unsendable
from pyboinc.errors import EncodeError
from pyboinc.slave import ModuleRegistry

_TRUST_ADVICE = "if you trust your hosts to run code here, give the pool trust_results=True"
_GENERAL_ADVICE = "return the numbers, strings and arrays that you need from it"


def unsendable(
    label: str, result: Any, registry: ModuleRegistry, budget: codec.Budget, would_trust_help: bool
) -> EncodeError | None:
    """Explain the part of *result* that the codec refuses; None if no single part is to blame.

    *label* names the result in the message.  *would_trust_help* says whether
    ``trust_results=True``, which allows pickles, would let the result through.
    """
    found = find_unsendable(result, label, registry, budget)
    if found is None:
        return None
    part, error = found

    advice = _conversion_of(part, registry, budget) or (_TRUST_ADVICE if would_trust_help else None)
    problem = error.problem
    if type(part).__module__ not in ("builtins", "__main__", *registry.modules):
        # The user cannot change a library's class, so the codec's objection to it is of no use.
        problem = f"{full_name(type(part))} cannot be sent"
    elif not (advice or callable(part)) and error.reason != problem:
        return error  # the codec's own message has advice for this type
    reason = f"{problem}; {advice or _GENERAL_ADVICE}"
    return EncodeError(f"{error.path}: {reason}", error.path, reason, problem)


def _conversion_of(part: Any, registry: codec.Registry, budget: codec.Budget) -> str | None:
    """Suggest a method of *part* that keeps its content, which is safer than trusting hosts."""
    if hasattr(type(part), "savefig"):
        return "call its savefig() in the function, and return the file's name"
    with suppress(Exception):  # most values have no such method
        if codec.try_encode(part.tocsr(), registry, budget):
            return "return its tocsr()"
    return None
