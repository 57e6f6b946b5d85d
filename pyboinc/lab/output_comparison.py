"""Compares outputs without running the program's code, which only its author's computer does.

An output may contain objects of the author's classes.  Each is decoded as a list of the name of its
class and its parts.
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
from pyboinc.codec.registry import Registry
from pyboinc.codec.shapes import Shape
from pyboinc.errors import RejectedResult

_AGREE, _DIFFER = b"agree", b"differ"


class _ListOfParts(Shape):
    """Makes a list of the parts of each object of one class."""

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
    """Knows each class by its name alone."""

    def find_shape(self, module: str, name: str) -> Shape:
        return _ListOfParts(f"{module}:{name}")

    def part(self, name: str) -> Any:
        return name

    def method(self, instance: Any, name: str) -> Any:
        return [instance, name]


class Verdicts:
    """The verdicts of an author's own ``compare`` on the outputs of a *batch*.

    Each pair of outputs has a file: first a question that contains both, and then the verdict.
    """

    def __init__(self, batch: Path) -> None:
        self._folder = batch / ".pyboinc" / "local" / "verdicts"

    def find(self, first: bytes, second: bytes) -> bool:
        """Return whether two outputs agree; raises :class:`Undecided` if that is not known yet."""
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
        """Keep the *answers* to questions, by the names of their files."""
        for question in self.questions():
            if question.name in answers:
                agree = answers[question.name]
                disk.publish(question.with_suffix(""), _AGREE if agree else _DIFFER)
                disk.remove(question)


class OutputComparer:
    """Says which outputs agree; the master on its author's computer decides which are valid.

    *comparison* is "bitwise", or the two tolerances of :func:`pyboinc.close_to`; without one, equal
    values agree.  If there are *verdicts*, these say which outputs agree.
    """

    def __init__(self, comparison: str, max_output: int, verdicts: Verdicts | None = None) -> None:
        self._verdicts = verdicts
        self._is_bitwise = comparison == "bitwise"
        self._close = close_to(*map(float, comparison.split())) if " " in comparison else None
        self._budget = codec.Budget(bytes=max_output)

    def refusal(self, data: bytes) -> str | None:
        """Return None: each output is handed to the master, which looks into it."""
        return None

    def same(self, first: bytes, second: bytes) -> bool:
        """Return whether two outputs agree; those that can't be read must be the same bytes."""
        if first == second or self._is_bitwise:
            return first == second
        if self._verdicts is not None:
            return self._verdicts.find(first, second)
        try:
            values = [codec.decode(data, _AnyClass({}), self._budget) for data in (first, second)]
            return (self._close or close_to(0.0))(*values)
        except (RejectedResult, TypeError):  # an object may be a key, and a list can't be one
            return False

    def tolerates_rounding(self) -> bool:
        """Return whether outputs may agree that are not the same value, to the last bit."""
        return self._close is not None or self._verdicts is not None

    def add(self, modules: Collection[str]) -> None:
        """Do nothing: no module of a program is imported here."""
