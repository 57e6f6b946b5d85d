"""Defines an *observation*: what one local test run (*trial*) or one host shows that calls need.

For example, one run reads ``in/1.csv``, and a host later misses the program ``xtb``::

    known = merge(Observation.of_inputs({"in/1.csv"}), Observation(programs={"xtb": REQUIRED}))
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from dataclasses import dataclass, field
from operator import or_
from typing import TypeVar

from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.patterns.file_patterns import derive_patterns, with_zeros
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.shipping.analysis.send_policy import RequestedBy
from pyboinc.slave.calls.files.output_patterns import covers

_MAX_CALLS_COMPARED = 64

_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


@dataclass(frozen=True)
class Observation:
    """What calls have been seen to need.  Names and patterns are relative to the job directory."""

    file_reasons: Mapping[str, RequestedBy] = field(default_factory=dict)
    """Why each file is wanted on hosts, by its absolute path.  Any other counts as a guess."""
    paths_by_call: Mapping[RemoteCall, Set[str]] = field(default_factory=dict)
    """The files and directories that single calls need, besides those of all calls."""
    inputs_by_call: tuple[Set[str], ...] = ()
    """The names of the files that each of the latest calls has used."""
    input_shapes: Set[str] = frozenset()
    """The names of all inputs seen so far, with each number replaced by 0."""
    input_patterns: Set[str] = frozenset()
    """The patterns that predict the inputs of the other calls, which hosts may request."""
    requested_files: Set[str] = frozenset()
    """The names of the files that calls have got on request."""
    refused_files: Set[str] = frozenset()
    """The paths that calls have tried to read on hosts, but that cannot be sent."""
    written_by_trials: Set[str] = frozenset()
    """The real paths that trials have created or changed.  These must not be sent to hosts."""
    outputs: DerivedOutputs = field(default_factory=DerivedOutputs)
    variables: Set[str] = frozenset()
    """The environment variables that hosts have got on request, and perhaps ``sys.argv``."""
    programs: Mapping[str, int] = field(default_factory=dict)
    """The installed programs in the calls' commands, each with its ``ProgramNeed``."""
    modules: Mapping[str, str] = field(default_factory=dict)
    """The installed modules that calls have missed on hosts, each with the state of its files."""
    harmless_queries: Set[str] = frozenset()
    """The commands that have failed on a host without changing their call's result."""

    @classmethod
    def of_inputs(cls, names: Set[str]) -> Observation:
        """Return the observation that one call has used the files *names*."""
        return cls(inputs_by_call=(names,) if names else (), input_shapes={*map(with_zeros, names)})

    @classmethod
    def of_reason(cls, paths: Iterable[str], reason: RequestedBy) -> Observation:
        return cls(file_reasons=dict.fromkeys(paths, reason))

    def patterns_for(self, names: Iterable[str]) -> list[str]:
        """Return the patterns that cover these *names*, which calls have been seen to use."""
        patterns = derive_patterns(self.inputs_by_call)
        return sorted({pattern for name in names for pattern in patterns if covers(pattern, name)})

    def resembles_input(self, name: str) -> bool:
        """Whether *name* differs only in its numbers from a file that a call was seen to use."""
        return with_zeros(name) in self.input_shapes


def merge(old: Observation, new: Observation) -> Observation:
    """Return the union of two observations.  A need is never removed."""
    other_calls = (names for names in new.inputs_by_call if names not in old.inputs_by_call)
    return Observation(
        file_reasons=_combine(old.file_reasons, new.file_reasons, or_),
        paths_by_call=_combine(old.paths_by_call, new.paths_by_call, or_),
        inputs_by_call=(*old.inputs_by_call, *other_calls)[-_MAX_CALLS_COMPARED:],
        input_shapes=_union(old.input_shapes, new.input_shapes),
        input_patterns=_union(old.input_patterns, new.input_patterns),
        requested_files=_union(old.requested_files, new.requested_files),
        refused_files=_union(old.refused_files, new.refused_files),
        written_by_trials=_union(old.written_by_trials, new.written_by_trials),
        outputs=old.outputs.merged(new.outputs),
        variables=_union(old.variables, new.variables),
        programs=_combine(old.programs, new.programs, max),
        modules=_combine(old.modules, new.modules, lambda _, newer: newer),
        harmless_queries=_union(old.harmless_queries, new.harmless_queries),
    )


def _union(old: Set[str], new: Set[str]) -> Set[str]:
    # Most observations add nothing to most fields, so avoid the copy.
    return old if new <= old else frozenset(old | new)


def _combine(
    old: Mapping[_Key, _Value], new: Mapping[_Key, _Value], both: Callable[[_Value, _Value], _Value]
) -> Mapping[_Key, _Value]:
    """Merge two mappings.  *both* combines the values of a key that is in each."""
    changed = {key: both(old[key], new[key]) if key in old else new[key] for key in new}
    return {**old, **changed} if changed else old
