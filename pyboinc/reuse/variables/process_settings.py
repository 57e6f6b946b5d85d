"""Captures process-wide settings, such as the precision of ``decimal``.

These are not stored in any of the program's variables, but its results may depend on them.  Pools
hash these settings along with a function.  A master saves and restores them along with the
variables that its ``make_calls`` function changes.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Callable, Set
from importlib import import_module
from typing import Any, NamedTuple

from pyboinc.reuse.variables.reachable_variables import UNSET, Variable


class _ProcessSetting(NamedTuple):
    """A setting of the module with the name *module*.

    ``get(module)`` returns the setting as an immutable value, and ``set(module, value)`` changes
    it.
    """

    module: str
    get: Callable[[Any], Any]
    set: Callable[[Any, Any], object]

    def apply(self, value: Any) -> None:
        if value is not UNSET:
            self.set(import_module(self.module), value)


_DECIMAL_FIELDS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")


def _decimal_context(decimal: Any) -> tuple[Any, ...]:
    context = decimal.getcontext()
    traps = tuple(signal.__name__ for signal, is_on in context.traps.items() if is_on)
    return *(getattr(context, name) for name in _DECIMAL_FIELDS), traps


def _set_decimal_context(decimal: Any, value: tuple[Any, ...]) -> None:
    context = decimal.getcontext()
    *field_values, traps = value
    for name, field_value in zip(_DECIMAL_FIELDS, field_values, strict=False):
        setattr(context, name, field_value)
    for signal in context.traps:
        context.traps[signal] = signal.__name__ in traps


def _program_directory() -> str:
    """Return the directory relative to which the working directory is stored.

    A relative path stays valid if the program is moved.
    """
    program = getattr(sys.modules["__main__"], "__file__", None)  # None in a notebook
    return os.path.dirname(os.path.abspath(program)) if program else os.sep


_SETTINGS = {
    "decimal.getcontext()": _ProcessSetting("decimal", _decimal_context, _set_decimal_context),
    "the locale": _ProcessSetting(
        "locale",
        lambda locale: locale.setlocale(locale.LC_ALL),
        lambda locale, value: locale.setlocale(locale.LC_ALL, value),
    ),
    "numpy's error handling": _ProcessSetting(
        "numpy",
        lambda numpy: tuple(numpy.geterr().items()),
        lambda numpy, value: numpy.seterr(**dict(value)),
    ),
    "numpy's print options": _ProcessSetting(
        "numpy",
        lambda numpy: tuple(numpy.get_printoptions().items()),
        lambda numpy, value: numpy.set_printoptions(**dict(value)),
    ),
    "the working directory": _ProcessSetting(
        "os",
        lambda _: os.path.relpath(os.getcwd(), _program_directory()),
        lambda _, value: os.chdir(os.path.join(_program_directory(), value)),
    ),
}


def settings_as_variables() -> dict[str, Variable]:
    """Return each setting as a ``Variable``, which is ``UNSET`` if its module is not imported.

    A ``Variable`` is a current value together with the function that sets it, so a master can save
    and restore these settings like the program's own variables.
    """
    variables = {}
    for name, setting in _SETTINGS.items():
        try:
            value = setting.get(sys.modules[setting.module])
        except (KeyError, OSError):  # not imported, or the working directory is gone
            value = UNSET
        variables[name] = Variable(value, setting.apply)
    return variables


def settings_of(modules: Set[str]) -> dict[str, Any]:
    """Return the settings that can affect a function that uses *modules*, for hashing.

    The working directory is omitted, because it matters only to a call that opens a relative path,
    and is recorded as a dependency of that call instead.
    """
    variables = settings_as_variables()
    del variables["the working directory"]
    settings = {
        name: variable.value
        for name, variable in variables.items()
        if _SETTINGS[name].module in modules and variable.value is not UNSET
    }
    errors = [rule for rule in warnings.filters if rule[0] == "error"]
    return {**settings, "the warnings that are errors": errors}
