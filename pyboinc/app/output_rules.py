"""Decides whether a job's output is valid, and whether the outputs of two hosts agree.

By default an output is valid if it can be decoded, which allows only built-in types and the user's
own classes, and two outputs agree if they are the same value.  The user may add rules
(:mod:`pyboinc.app.user_rules`).  They run in this process, so any exception they raise is caught.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any, Protocol

from pyboinc import codec
from pyboinc.app.user_classes import UserClasses
from pyboinc.app.user_rules import UserRules, describe_error, load_user_rules
from pyboinc.codec.agreement import bitwise
from pyboinc.errors import RejectedResult
from pyboinc.log import say

_MAX_ERRORS_SHOWN = 20
"""The maximum number of distinct errors from the user's ``compare`` that are printed."""


class Undecided(Exception):  # not an error
    """Raised by a validator that can't compare two outputs itself, and has asked another computer.

    A shared server does not run its users' ``compare``.  It writes the file *question* for the
    user's program to answer, and the comparison is pending for as long as that file exists.
    """

    def __init__(self, question: Path) -> None:
        super().__init__(question)
        self.question = question


class ValidatorProtocol(Protocol):
    """The interface of :class:`OutputValidator` and of its proxies."""

    def refusal(self, data: bytes) -> str | None:
        """Return why an output is not valid; None if it is."""

    def same(self, a: bytes, b: bytes) -> bool:
        """Return whether two valid outputs agree; may raise :class:`Undecided`."""


class OutputValidator:
    """Validates and compares encoded outputs, using the default checks and the user's rules.

    A valid output contains only objects of *classes*, and is at most *max_output* bytes long.
    """

    def __init__(self, classes: UserClasses, max_output: int, user_rules: UserRules) -> None:
        self._classes = classes
        self._budget = codec.Budget(bytes=max_output)
        self._user_rules = user_rules
        self._errors_shown: set[str] = set()

    @classmethod
    def load(cls, job_directory: Path, modules: Iterable[str], max_output: int) -> OutputValidator:
        """Load the rules of a job directory, allowing outputs to use the classes of *modules*.

        Raises :class:`ConfigurationError`, with file and line, if the user's rules are unusable.
        """
        classes = UserClasses(job_directory)
        classes.add(modules)
        return cls(classes, max_output, load_user_rules(job_directory))

    def describe_import_errors(self, try_all_modules: bool = False) -> str:
        """Describe the user's modules that failed to import; empty if none did.

        Modules are imported when an output needs their classes, or now with *try_all_modules*.
        """
        if try_all_modules:
            self._classes.import_modules()
        import_errors = self._classes.import_errors.items()
        return "; ".join(f"{name} cannot be imported: {error}" for name, error in import_errors)

    def refusal(self, data: bytes) -> str | None:
        """Return why an output is not valid; None if it is."""
        try:
            output = self._decode(data)
        except RejectedResult as refusal:
            return str(refusal)
        return self._user_rules.refusal(output)

    def same(self, a: bytes, b: bytes) -> bool:
        """Return whether two outputs agree.

        Identical bytes always agree, regardless of the user's ``compare``.  Other outputs disagree
        if either can't be decoded, or if ``compare`` raises an exception.
        """
        if a == b:
            return True
        if self._user_rules.compare is bitwise:
            return False
        try:
            if self._user_rules.compare is None:
                return self._classes.same(a, b, self._budget)
            first, second = self._decode(a), self._decode(b)
        except RejectedResult:
            return False
        try:
            return bool(self._user_rules.compare(first, second))
        except (Exception, SystemExit) as error:  # noqa: BLE001  # whatever the user's code raises
            self._say_once(describe_error("compare", error))
            return False

    def _decode(self, data: bytes) -> Any:
        return self._classes.decode(data, self._budget)

    def _say_once(self, description: str) -> None:
        if description not in self._errors_shown and len(self._errors_shown) < _MAX_ERRORS_SHOWN:
            self._errors_shown.add(description)
            say(f"pyboinc: {description}; the outputs do not agree")
