"""Decides whether a job's output is valid, and whether the outputs of two hosts agree.

By default an output is valid if it can be decoded, which allows only built-in types and classes
from the app's own modules, and two outputs agree if they are the same value.  An app may add its
own rules in ``app_types.py``:

    def validate(output):
        return 0 <= output.share <= 1

    compare = pyboinc.close_to(relative=1e-6)

The validators of emulated, simulated and real projects all use this module.  The app's rules run in
the validator's process, so any exception they raise is caught.  See docs/validation.md.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from traceback import walk_tb
from types import ModuleType
from typing import Any, Protocol

from pyboinc import codec
from pyboinc.app.partial_import import first_line, import_as_package
from pyboinc.app.program_modules import package_name_of
from pyboinc.app.syntax import module_level_nodes, names_bound
from pyboinc.app.user_classes import TYPES_FILE, UserClasses
from pyboinc.codec.agreement import bitwise, close_to
from pyboinc.errors import ConfigurationError, RejectedResult
from pyboinc.log import say

_RULE_PARAMETERS = {"validate": ("output",), "compare": ("a", "b")}
"""The functions that an app may define, and their parameters."""

_MAX_ERRORS_SHOWN = 20
"""The maximum number of distinct errors from an app's ``compare`` that are printed."""


class Undecided(Exception):  # not an error: the app author's computer decides later
    """The comparison of two outputs is pending for as long as the file *question* exists."""

    def __init__(self, question: Path) -> None:
        super().__init__(question)
        self.question = question


class ValidatorProtocol(Protocol):
    """The interface of :class:`OutputValidator` and of its proxies."""

    def refusal(self, data: bytes) -> str | None:
        """Return why an output is not valid; None if it is."""

    def same(self, a: bytes, b: bytes) -> bool:
        """Return whether two valid outputs agree; may raise :class:`Undecided`."""


@dataclass(frozen=True, slots=True)
class UserRules:
    """The functions ``validate`` and ``compare`` of an app_types.py; either may be missing."""

    validate: Callable[[Any], object] | None = None
    compare: Callable[[Any, Any], object] | None = None

    def refusal(self, output: Any) -> str | None:
        """Return why ``validate`` rejects the decoded *output*, or None if it is accepted."""
        if self.validate is None:
            return None
        try:
            verdict = self.validate(output)
            if verdict is None:
                return (
                    f"validate in {TYPES_FILE} returned None; it must return True for what is valid"
                )
            return None if verdict else f"validate in {TYPES_FILE} says that it is not valid"
        except (Exception, SystemExit) as error:  # noqa: BLE001  # whatever the author's code raises
            return _describe_error("validate", error)


class OutputValidator:
    """Validates and compares encoded outputs, using the default checks and the app's rules.

    A valid output contains only objects of *classes*, and is at most *max_output* bytes long.
    """

    def __init__(self, classes: UserClasses, max_output: int, app_rules: UserRules) -> None:
        self._classes = classes
        self._budget = codec.Budget(bytes=max_output)
        self._app_rules = app_rules
        self._errors_shown: set[str] = set()

    @classmethod
    def load(cls, job_directory: Path, modules: Iterable[str], max_output: int) -> OutputValidator:
        """Load the rules of a job directory, allowing outputs to use the classes of *modules*.

        Raises :class:`ConfigurationError`, with file and line, if the app's rules are unusable.
        """
        classes = UserClasses(job_directory)
        classes.add(modules)
        return cls(classes, max_output, load_user_rules(job_directory))

    def missing(self, everything: bool = False) -> str:
        """Describe the modules with output classes that failed to import; empty if none did.

        By default only the modules needed so far are covered; *everything* tries to import all.
        """
        if everything:
            self._classes.import_modules()
        import_errors = self._classes.import_errors.items()
        return "; ".join(f"{name} can not be imported: {error}" for name, error in import_errors)

    def refusal(self, data: bytes) -> str | None:
        """Return why an output is not valid; None if it is."""
        try:
            output = self._decode(data)
        except RejectedResult as refusal:
            return str(refusal)
        return self._app_rules.refusal(output)

    def same(self, a: bytes, b: bytes) -> bool:
        """Return whether two outputs agree.

        Identical bytes always agree, regardless of the app's ``compare``.  Other outputs disagree
        if either can't be decoded, or if ``compare`` raises an exception.
        """
        if a == b:
            return True
        if self._app_rules.compare is bitwise:
            return False
        try:
            if self._app_rules.compare is None:
                return self._classes.same(a, b, self._budget)
            first, second = self._decode(a), self._decode(b)
        except RejectedResult:
            return False
        try:
            return bool(self._app_rules.compare(first, second))
        except (Exception, SystemExit) as error:  # noqa: BLE001  # whatever the author's code raises
            self._say_once(_describe_error("compare", error))
            return False

    def _decode(self, data: bytes) -> Any:
        return self._classes.decode(data, self._budget)

    def _say_once(self, description: str) -> None:
        if description not in self._errors_shown and len(self._errors_shown) < _MAX_ERRORS_SHOWN:
            self._errors_shown.add(description)
            say(f"pyboinc: {description}; the outputs do not agree")


def _describe_error(name: str, error: BaseException) -> str:
    """Return a one-line description of the *error* that the app's function *name* raised."""
    location = ""
    for frame, line in walk_tb(error.__traceback__):
        if Path(frame.f_code.co_filename).name == TYPES_FILE:
            location = f" ({TYPES_FILE}, line {line})"
    description = f"{name} in {TYPES_FILE} raised {type(error).__name__}"
    if message := first_line(error):
        description += f": {message}"
    return description + location


def load_user_rules(job_directory: Path) -> UserRules:
    """Return the rules in the ``app_types.py`` of a job directory.

    The file is imported only if its source defines rules.  Raises :class:`ConfigurationError` if
    the import fails, or if the rules are unusable.
    """
    path = job_directory / TYPES_FILE
    lines = defined_rules(path)
    if not lines:
        return UserRules()
    module = _import_types(job_directory, path, min(lines.values()))
    rules = {name: getattr(module, name, None) for name in _RULE_PARAMETERS}
    for name, function in rules.items():
        # Fail before any job is created; otherwise the validator would reject every output.
        if function is not None and (problem := _problem_with_rule(name, function)):
            code = getattr(function, "__code__", None)
            line = lines.get(name, 1)
            if code and Path(code.co_filename).name == path.name:
                line = code.co_firstlineno
            raise ConfigurationError(f"{path}, line {line}: {problem}")
    return UserRules(**rules)


def defined_rules(path: Path) -> dict[str, int]:
    """Return the line numbers at which a module defines ``validate`` and ``compare``, by name.

    ``from x import *`` may define both, so its line is returned under the key ``*``.  The module is
    parsed, not executed.
    """
    try:
        tree = ast.parse(path.read_bytes())
    except FileNotFoundError:
        return {}
    except (OSError, SyntaxError, ValueError) as error:
        raise ConfigurationError(f"{path} can not be read: {error}") from None
    lines: dict[str, int] = {}
    for node in module_level_nodes(tree):
        for name in names_bound(node):
            lines[name] = max(lines.get(name, 0), getattr(node, "lineno", 1))
    return {name: line for name, line in lines.items() if name in _RULE_PARAMETERS or name == "*"}


def _import_types(job_directory: Path, path: Path, line: int) -> ModuleType:
    package = package_name_of(job_directory)
    name = f"{package}.{path.stem}".lstrip(".")
    if name in sys.modules:
        return sys.modules[name]
    if str(job_directory) not in sys.path:
        sys.path.insert(0, str(job_directory))
    if package:
        import_as_package(job_directory, package)
    try:
        return importlib.import_module(name)
    except (Exception, SystemExit) as error:  # whatever the author's code raises
        raise ConfigurationError(
            f"{path} says in line {line} which outputs are valid or agree, and can not be imported "
            f"here: {type(error).__name__}: {error}; install here what it imports, or move that "
            "into the slave"
        ) from error


def _problem_with_rule(name: str, function: object) -> str | None:
    """Return why *function* can't be called as the rule *name*; None if it can."""
    parameters = _RULE_PARAMETERS[name]
    call = f"{name}({', '.join(parameters)})"
    if function is close_to:
        return "compare is close_to itself; call it: compare = close_to(relative=1e-9)"
    if not callable(function):
        advice = f"define a function {call}"
        if name == "compare":
            advice += ", or name pyboinc.bitwise or pyboinc.close_to(...)"
        return f"{name} is {function!r:.60}; {advice}"
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        return f"{name} would do nothing when it is called: it is async or has a yield"
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return None  # some functions implemented in C have no signature
    try:
        signature.bind(*[None] * len(parameters))
    except TypeError as error:
        return f"{name}{signature} can not be called as {call}: {error}"
    return None
