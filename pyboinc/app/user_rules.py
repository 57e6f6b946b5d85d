"""Loads the user's own rules for outputs, ``validate`` and ``compare``, from ``app_types.py``.

    def validate(output):
        return 0 <= output.share <= 1

    compare = pyboinc.close_to(relative=1e-6)

Mistakes in them are reported on loading; otherwise every output would be rejected later.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from traceback import walk_tb
from types import ModuleType
from typing import Any

from pyboinc.app.partial_import import first_line, import_as_package
from pyboinc.app.program_modules import package_name_of
from pyboinc.app.syntax import module_level_nodes, names_bound
from pyboinc.app.user_classes import TYPES_FILE
from pyboinc.codec.agreement import close_to
from pyboinc.errors import ConfigurationError

_RULE_PARAMETERS = {"validate": ("output",), "compare": ("a", "b")}
"""The functions that the user may define, and their parameters."""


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
        except (Exception, SystemExit) as error:  # noqa: BLE001  # whatever the user's code raises
            return describe_error("validate", error)


def describe_error(name: str, error: BaseException) -> str:
    """Return a one-line description of the *error* that the user's rule *name* raised."""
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
    lines = _lines_of_names(path)
    if lines.keys().isdisjoint([*_RULE_PARAMETERS, "*"]):  # "from x import *" may bring rules
        return UserRules()
    module = _import_types(path)
    rules = {name: getattr(module, name, None) for name in _RULE_PARAMETERS}
    for name, function in rules.items():
        if function is not None and (problem := _problem_with_rule(name, function)):
            raise ConfigurationError(f"{path}, line {lines.get(name, 1)}: {problem}")
    return UserRules(**rules)


def _lines_of_names(path: Path) -> dict[str, int]:
    """Return the line at which a module last binds each of its names, without executing it."""
    try:
        tree = ast.parse(path.read_bytes())
    except FileNotFoundError:
        return {}
    except (OSError, SyntaxError, ValueError) as error:
        raise ConfigurationError(f"{path} cannot be read: {error}") from None
    nodes = module_level_nodes(tree)
    return {name: getattr(node, "lineno", 1) for node in nodes for name in names_bound(node)}


def _import_types(path: Path) -> ModuleType:
    job_directory = path.parent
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
    except (Exception, SystemExit) as error:  # whatever the user's code raises
        raise ConfigurationError(
            f"{path} defines validate or compare, but cannot be imported here: "
            f"{type(error).__name__}: {error}; install what it imports on this computer, or move "
            "those imports into the slave"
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
        return f"{name}{signature} cannot be called as {call}: {error}"
    return None
