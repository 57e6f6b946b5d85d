"""Compares two outputs of the same job at a lab, which never runs its users' code.

An output may contain instances of the user's classes.  Each instance is decoded as a plain list of
its class name and its parts.  A custom ``compare`` function runs on the user's computer instead.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from typing import Any

from pyboinc import codec, disk
from pyboinc.app.output_rules import Undecided
from pyboinc.backends.lab import OWN_FUNCTION
from pyboinc.backends.lab.door_client import pack
from pyboinc.codec.agreement import close_to
from pyboinc.codec.load_context import LoadContext
from pyboinc.codec.rebuilders import Rebuilder
from pyboinc.codec.registry import Registry
from pyboinc.errors import RejectedResult

_AGREE, _DIFFER = b"agree", b"differ"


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
        self._budget = codec.Budget(bytes=max_output)
        self._verdicts = verdicts

    def same(self, first: bytes, second: bytes) -> bool:
        """Return whether two outputs agree.  Undecodable outputs agree only if byte-identical."""
        if first == second or self._rule == "bitwise":
            return first == second
        if self._rule == OWN_FUNCTION:
            return self._verdicts.get_or_ask(first, second)
        tolerances = [float(number) for number in self._rule.split()] or [0.0]
        try:
            values = [codec.decode(data, _AnyClass({}), self._budget) for data in (first, second)]
            return close_to(*tolerances)(*values)
        except (RejectedResult, TypeError):  # an object used as a key decodes to an unhashable list
            return False

    def tolerates_rounding(self) -> bool:
        """Return whether outputs can agree without being exactly equal."""
        return self._rule not in ("", "bitwise")

    def refusal(self, data: bytes) -> str | None:
        """Accept every output: the user's program validates it later."""
        return None

    def add(self, modules: Collection[str]) -> None:
        """Do nothing: the lab never imports a user's modules."""


class Verdicts:
    """The stored results of a user's own ``compare`` for the batch in *job_directory*.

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


class _ListOfParts(Rebuilder):
    """Decodes each instance of one class as a list of the class name and the instance's parts.

    The safe loader builds objects through a :class:`Rebuilder`: one method per pickle operation.
    Each merely appends its arguments, so ``Point(x=1)`` becomes
    ``["app:Point", (), {"x": 1}]``.
    """

    def __init__(self, name: str) -> None:
        super().__init__(list)
        self.name = name
        self.is_safe_key = True  # hashing a list runs no user code: it raises TypeError

    def new(self, args: tuple[Any, ...]) -> list[Any]:
        return [self.name, args]

    def call(self, context: LoadContext, args: tuple[Any, ...]) -> list[Any]:
        return self.new(args)

    def fill(self, instance: list[Any], state: Any, context: LoadContext) -> None:
        context.mark_filled(instance)
        instance.append(state)

    def extend(self, instance: list[Any], items: Iterable[Any]) -> None:
        instance.append(list(items))

    def update(self, instance: list[Any], pairs: Iterable[tuple[Any, Any]]) -> None:
        instance.append(dict(pairs))

    def key_parts(self, instance: Any) -> Sequence[Any]:
        return ()

    def children(self, instance: list[Any]) -> Sequence[Any]:
        return instance


class _AnyClass(Registry):
    """A registry that accepts any class name without importing the class."""

    def find_rebuilder(self, module: str, name: str) -> Rebuilder:
        return _ListOfParts(f"{module}:{name}")

    def persistent_load(self, name: str) -> Any:
        return name

    def bound_method(self, instance: Any, name: str) -> Any:
        return [instance, name]
