"""Compares two outputs of the same job at a lab, which never runs its users' code.

The rules are those of the emulator's :class:`OutputValidator`.  Only the classes differ: the lab
does not have the user's, and decodes their instances as :class:`StandIn` objects.  What needs more,
a custom ``compare`` or a library that the lab lacks, is compared on the user's computer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, TypeVar

from pyboinc import disk
from pyboinc.backends.lab import OWN_FUNCTION
from pyboinc.backends.lab.door_client import pack
from pyboinc.codec.agreement import bitwise, close_to
from pyboinc.codec.equality import StandIn, key_of
from pyboinc.codec.load_context import LoadContext, NotInstalled, Refusal
from pyboinc.codec.rebuilders import Rebuilder
from pyboinc.codec.registry import Registry, result_rebuilder
from pyboinc.errors import RejectedResult
from pyboinc.slave.calls import portable_paths
from pyboinc.validation.output_rules import OutputValidator, Undecided, UserRules
from pyboinc.validation.user_classes import UserClasses

_AGREE, _DIFFER = b"agree", b"differ"

_T = TypeVar("_T")


class OutputComparer:
    """The ``Validator`` of a lab's project.  It only compares; the user's program checks validity.

    The user's program sends its *rule* as one of these strings:

    ==============  ==============================================================
    ``""``          the decoded values must be equal
    ``"1e-9 0.0"``  they must be within this relative and this absolute tolerance
    ``"bitwise"``   the bytes must be equal
    ``"own"``       the user's own ``compare`` decides, by way of *verdicts*
    ==============  ==============================================================
    """

    def __init__(self, rule: str, max_output: int, verdicts: Verdicts) -> None:
        self._rule = rule
        self._max_output = max_output
        self._verdicts = verdicts

    def same(self, first: bytes, second: bytes) -> bool:
        """Return whether two outputs agree; may raise :class:`Undecided`."""
        if self._rule == OWN_FUNCTION:
            return first == second or self._verdicts.get_or_ask(first, second)
        classes = _StandInClasses()
        validator = OutputValidator(classes, self._max_output, _parse_rule(self._rule))
        agree = validator.same(first, second)
        return self._verdicts.get_or_ask(first, second) if classes.registry.needs_author else agree

    def tolerates_rounding(self) -> bool:
        """Return whether outputs can agree without being exactly equal."""
        return self._rule not in ("", "bitwise")

    def refusal(self, data: bytes) -> str | None:
        """Accept every output: the user's program validates it later."""
        return None

    def add(self, modules: Collection[str]) -> None:
        """Do nothing: the lab never imports a user's modules."""


class Verdicts:
    """The stored results of comparisons on the user's computer, for the batch in *job_directory*.

    Each pair of outputs gets a *question* file containing both.  The user's program fetches the
    question and sends back its verdict, which replaces that file.
    """

    def __init__(self, job_directory: Path) -> None:
        self._directory = job_directory / ".pyboinc" / "local" / "verdicts"

    def get_or_ask(self, first: bytes, second: bytes) -> bool:
        """Return whether two outputs agree; if unknown, file a question and raise `Undecided`."""
        name = sha256(sha256(first).digest() + sha256(second).digest()).hexdigest()
        verdict, question = self._directory / name, self._directory / f"{name}.question"
        if verdict.exists():
            return verdict.read_bytes() == _AGREE
        if not question.exists():
            disk.make_private_directory(self._directory)
            disk.publish(question, pack({"sizes": [len(first), len(second)]}, first + second))
        raise Undecided(question)

    def questions(self) -> list[Path]:
        return sorted(self._directory.glob("*.question"))

    def store(self, answers: Mapping[str, bool]) -> None:
        """Store *answers*, keyed by question file name, and remove the answered questions."""
        for question in self.questions():
            if question.name in answers:
                agree = answers[question.name]
                disk.publish(question.with_suffix(""), _AGREE if agree else _DIFFER)
                disk.remove(question)


def _parse_rule(rule: str) -> UserRules:
    if rule == "bitwise":
        return UserRules(compare=bitwise)
    return UserRules(compare=close_to(*map(float, rule.split())) if rule else None)


class _StandInClasses(UserClasses):
    """Decodes the two outputs of one comparison without importing any of the user's modules."""

    def __init__(self) -> None:
        super().__init__(Path("/"))
        self.registry = _StandInRegistry({})

    def call_with_registry(self, action: Callable[[Registry], _T]) -> _T:
        try:
            return action(self.registry)
        except RejectedResult as error:
            self.registry.needs_author |= isinstance(error.__cause__, NotInstalled)
            raise


class _StandInRegistry(Registry):
    """A registry that accepts any class name without importing the class."""

    needs_author = False
    """Whether an output holds something that only the user's computer can decode."""

    def find_rebuilder(self, module: str, name: str) -> Rebuilder:
        # Some pickles get a nested class or an enum's member as an attribute of the user's class.
        self.needs_author |= module == StandIn.__module__
        with suppress(Refusal):  # the lab lacks this version of scipy
            if rebuilder := result_rebuilder(module, name):
                return rebuilder
        return _StandInRebuilder(f"{module}:{name}")

    def persistent_load(self, name: str) -> Any:
        if portable_paths.is_encoded_path(name):
            return portable_paths.decode_path(name, "program")
        return super().persistent_load(name)


class _StandInRebuilder(Rebuilder):
    """Decodes the instances of the class called *name* as :class:`StandIn` objects."""

    def __init__(self, name: str) -> None:
        super().__init__(StandIn)
        self.name = name
        self._members: dict[Hashable, StandIn] = {}

    def new(self, args: tuple[Any, ...]) -> StandIn:
        return StandIn(self.name, args)

    def call(self, context: LoadContext, args: tuple[Any, ...]) -> StandIn:
        """Return the member with this value: of the user's classes, only enums may be called."""
        context.keys.check_parts(args)
        key = tuple(map(type, args)), key_of(args)
        return self._members.setdefault(key, StandIn(self.name, args, is_member=True))

    def fill(self, instance: StandIn, state: Any, context: LoadContext) -> None:
        context.mark_filled(instance)
        _unless_member(instance).state = state

    def extend(self, instance: StandIn, items: Iterable[Any]) -> None:
        _unless_member(instance).items.extend(items)

    def update(self, instance: StandIn, pairs: Iterable[tuple[Any, Any]]) -> None:
        _unless_member(instance).pairs.update(pairs)

    def children(self, instance: StandIn) -> Sequence[Any]:
        """Return the contents without the containers of the state, which add no depth."""
        children = [*instance.args, *instance.items, *instance.pairs, *instance.pairs.values()]
        state = instance.state
        for part in state if type(state) in (tuple, list) else [state]:
            children += [*part, *part.values()] if type(part) is dict else [part]
        return children


def _unless_member(instance: StandIn) -> StandIn:
    if instance.is_member:
        raise Refusal("a member of an enum cannot be changed")
    return instance
