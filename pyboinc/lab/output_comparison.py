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
from pyboinc.backends.lab.door_client import pack
from pyboinc.codec.agreement import close_to
from pyboinc.codec.load_context import LoadContext
from pyboinc.codec.rebuilders import Rebuilder
from pyboinc.codec.registry import Registry
from pyboinc.errors import RejectedResult

_AGREE, _DIFFER = b"agree", b"differ"


class _ListOfParts(Rebuilder):
    """Decodes each instance of one class as a list of the class name and the instance's parts."""

    __slots__ = ()

    def __init__(self, name: str) -> None:
        self.cls, self.name, self.runs_setstate = list, name, False
        self.slots: dict[str, Any] = {}
        self.is_safe_key = True

    def new(self, args: tuple[Any, ...]) -> list[Any]:
        return [self.name, args]

    def call(self, args: tuple[Any, ...], context: LoadContext) -> list[Any]:
        return [self.name, args]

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


class Verdicts:
    """The stored results of a user's own ``compare`` for the batch in the directory *batch*.

    Each pair of outputs gets a *question* file containing both.  The user's program fetches the
    question and sends back its verdict, which replaces that file.
    """

    def __init__(self, batch: Path) -> None:
        self._folder = batch / ".pyboinc" / "local" / "verdicts"

    def find(self, first: bytes, second: bytes) -> bool:
        """Return whether two outputs agree; if unknown, file a question and raise `Undecided`."""
        name = sha256(sha256(first).digest() + sha256(second).digest()).hexdigest()
        verdict, question = self._folder / name, self._folder / f"{name}.question"
        if verdict.exists():
            return verdict.read_bytes() == _AGREE
        if not question.exists():
            disk.make_private_directory(self._folder)
            disk.publish(question, pack({"sizes": [len(first), len(second)]}, first + second))
        raise Undecided(question)

    def questions(self) -> list[Path]:
        """Return the files with the questions that have no answer yet."""
        return sorted(self._folder.glob("*.question"))

    def note(self, answers: Mapping[str, bool]) -> None:
        """Store *answers*, keyed by question file name, and remove the answered questions."""
        for question in self.questions():
            if question.name in answers:
                agree = answers[question.name]
                disk.publish(question.with_suffix(""), _AGREE if agree else _DIFFER)
                disk.remove(question)


class OutputComparer:
    """The validator of a lab's project.  It only compares; the user's program checks validity.

    *comparison* is "bitwise", the two tolerances of :func:`pyboinc.close_to` separated by a space,
    or empty for equality of values.  If *verdicts* is given, it decides instead.
    """

    def __init__(self, comparison: str, max_output: int, verdicts: Verdicts | None = None) -> None:
        self._verdicts = verdicts
        self._is_bitwise = comparison == "bitwise"
        self._close = close_to(*map(float, comparison.split())) if " " in comparison else None
        self._budget = codec.Budget(bytes=max_output)

    def refusal(self, data: bytes) -> str | None:
        """Accept every output: the user's program validates it later."""
        return None

    def same(self, first: bytes, second: bytes) -> bool:
        """Return whether two outputs agree.  Undecodable outputs agree only if byte-identical."""
        if first == second or self._is_bitwise:
            return first == second
        if self._verdicts is not None:
            return self._verdicts.find(first, second)
        try:
            values = [codec.decode(data, _AnyClass({}), self._budget) for data in (first, second)]
            return (self._close or close_to(0.0))(*values)
        except (RejectedResult, TypeError):  # an object used as a key decodes to an unhashable list
            return False

    def tolerates_rounding(self) -> bool:
        """Return whether outputs can agree without being exactly equal."""
        return self._close is not None or self._verdicts is not None

    def add(self, modules: Collection[str]) -> None:
        """Do nothing: the lab never imports a user's modules."""
