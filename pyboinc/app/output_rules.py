"""Decides which outputs are valid, and which of them agree.

An output is valid if the loader accepts it: then it is made of built-in types and classes of the
slave's own modules only.  Two outputs agree if they are the same value.  An app may add rules in
``app_types.py``:

    def validate(output):
        return 0 <= output.share <= 1

    compare = pyboinc.close_to(relative=1e-6)

The validators of the emulator, of the simulated project and of real projects
(:mod:`pyboinc.backends.boinc.setup.validate`) use this module.  The rules are code of the app's
author: they run in the validator's process, and whatever they raise is caught.
docs/validation.md explains them to users.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Any, Protocol

from pyboinc import codec
from pyboinc.app.discovery import package_name_of
from pyboinc.app.partial_import import first_line, import_as_package
from pyboinc.app.syntax import module_level_nodes, names_bound
from pyboinc.app.user_classes import TYPES_FILE, Classes
from pyboinc.codec.agreement import bitwise, close_to
from pyboinc.errors import ConfigurationError, RejectedResult
from pyboinc.log import say

_RULE_PARAMETERS = {"validate": ("output",), "compare": ("a", "b")}
"""The functions that an app may define, and their parameters."""

_MAX_ERRORS_SHOWN = 20
"""So many different errors of an app's functions are shown."""


class Undecided(Exception):  # no error: the author's computer decides later
    """It is not known whether two outputs agree, as long as the file *question* is there."""

    def __init__(self, question: Path) -> None:
        super().__init__(question)
        self.question = question


class Judgement(Protocol):
    """What an emulated validator needs: :class:`Rules`, or an object that forwards to them."""

    def refusal(self, data: bytes) -> str | None:
        """Return why an output is not valid; None if it is."""

    def same(self, a: bytes, b: bytes) -> bool:
        """Return whether two valid outputs agree; may raise :class:`Undecided`."""


@dataclass(frozen=True, slots=True)
class AppRules:
    """The functions ``validate`` and ``compare`` of an app_types.py; either may be missing."""

    validate: Callable[[Any], object] | None = None
    compare: Callable[[Any, Any], object] | None = None

    def refusal(self, output: Any) -> str | None:
        """Return why ``validate`` says that a loaded output is not valid; None if it is."""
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


class Rules:
    """Judges outputs that are made of *classes*, also by the rules of the app.

    An output of more than *max_output* bytes is not valid.
    """

    def __init__(self, classes: Classes, max_output: int, app_rules: AppRules) -> None:
        self._classes = classes
        self._budget = codec.Budget(bytes=max_output)
        self._app_rules = app_rules
        self._shown: set[str] = set()

    @classmethod
    def load(cls, job_directory: Path, modules: Iterable[str], max_output: int) -> Rules:
        """Return the rules of a job directory, for outputs made of classes of these *modules*.

        Raises :class:`ConfigurationError`, naming file and line, if the app's own rules can not
        be used.
        """
        classes = Classes(job_directory)
        classes.add(modules)
        return cls(classes, max_output, load_app_rules(job_directory))

    def missing(self, everything: bool = False) -> str:
        """Return which modules with classes of outputs can't be imported here, and why.

        Without *everything* only modules count that an output has needed so far.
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

        Equal bytes always agree, whatever the app's ``compare`` says.  Different bytes don't agree
        if one of them can't be loaded, or if ``compare`` raises an exception.
        """
        if a == b or self._app_rules.compare is bitwise:
            return a == b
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
        if description not in self._shown and len(self._shown) < _MAX_ERRORS_SHOWN:
            self._shown.add(description)
            say(f"pyboinc: {description}; the outputs do not agree")


def _describe_error(name: str, error: BaseException) -> str:
    """Return a line that says what an app's function has raised, and where."""
    location, trace = "", error.__traceback__
    while trace is not None:
        if Path(trace.tb_frame.f_code.co_filename).name == TYPES_FILE:
            location = f" ({TYPES_FILE}, line {trace.tb_lineno})"
        trace = trace.tb_next
    text = first_line(error)
    return f"{name} in {TYPES_FILE} raised {type(error).__name__}{text and ': ' + text}{location}"


# ---------------------------------------------------------------- the app's own rules


def load_app_rules(job_directory: Path) -> AppRules:
    """Return the rules in the ``app_types.py`` of a job directory.

    The file is imported only if its text defines rules.  Raises :class:`ConfigurationError` if the
    import fails, or if the rules can't be used.
    """
    path = job_directory / TYPES_FILE
    lines = defined_rules(path)
    if not lines:
        return AppRules()
    module = _import_types(job_directory, path, min(lines.values()))
    rules = {name: getattr(module, name, None) for name in _RULE_PARAMETERS}
    for name, function in rules.items():
        # This is checked before any job is made, because the validator would refuse every output.
        if function is not None and (problem := _problem_with_rule(name, function)):
            code = getattr(function, "__code__", None)
            line = lines.get(name, 1)
            if code and Path(code.co_filename).name == path.name:
                line = code.co_firstlineno
            raise ConfigurationError(f"{path}, line {line}: {problem}")
    return AppRules(**rules)


def defined_rules(path: Path) -> dict[str, int]:
    """Return the line of ``validate`` and of ``compare`` in a module, if it defines them.

    ``from x import *`` may define both, so its line is returned with the name ``*``.  The module is
    read, not run.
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
        return None  # some functions that are written in C do not tell their parameters
    try:
        signature.bind(*[None] * len(parameters))
    except TypeError as error:
        return f"{name}{signature} can not be called as {call}: {error}"
    return None
