"""Reads and changes those settings of a process that mean the same on every computer."""

from __future__ import annotations

import warnings
from contextlib import suppress
from importlib import import_module
from typing import Any, Callable, NamedTuple


class ProcessSetting(NamedTuple):
    """A setting of the module with the name *module*.

    ``get(module)`` returns the setting as an immutable value, and ``set(module, value)`` changes
    it.
    """

    module: str
    get: Callable[[Any], Any]
    set: Callable[[Any, Any], object]

    def apply(self, value: Any) -> None:
        self.set(import_module(self.module), value)


_DECIMAL_FIELDS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")


def _decimal_context(decimal: Any) -> tuple[Any, ...]:
    context = decimal.getcontext()
    traps = tuple(signal.__name__ for signal, is_on in context.traps.items() if is_on)
    return (*(getattr(context, name) for name in _DECIMAL_FIELDS), traps)


def _set_decimal_context(decimal: Any, value: tuple[Any, ...]) -> None:
    context = decimal.getcontext()
    *field_values, traps = value
    for name, field_value in zip(_DECIMAL_FIELDS, field_values):
        setattr(context, name, field_value)
    for signal in context.traps:
        context.traps[signal] = signal.__name__ in traps


def _set_print_options(numpy: Any, value: tuple[Any, ...]) -> None:
    known = numpy.get_printoptions()  # a host's NumPy may be older
    numpy.set_printoptions(**{name: option for name, option in value if name in known})


def _filters_with_errors(module: Any) -> tuple[Any, ...]:
    """Return the warning filters up to the last "error".  Later ones change only what is shown."""
    filters = list(module.filters)
    while filters and filters[-1][0] != "error":
        filters.pop()
    return tuple(
        (action, _text(message), category.__module__, category.__name__, _text(origin), line)
        for action, message, category, origin, line in filters
    )


def _text(pattern: Any) -> str:
    return str(getattr(pattern, "pattern", pattern) or "")


def _add_filters(module: Any, filters: tuple[Any, ...]) -> None:
    for action, message, package, name, origin, line in reversed(filters):
        with suppress(ImportError, AttributeError):  # this host cannot issue such a warning
            category = getattr(import_module(package), name)
            module.filterwarnings(action, message, category, origin, line)


def _changed_options(pandas: Any) -> tuple[Any, ...]:
    # No public function gives an option's default.
    options = pandas._config.config._registered_options
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # some options are deprecated
        values = {name: pandas.get_option(name) for name in options}
    return tuple(item for item in values.items() if item[1] != options[item[0]].defval)


def _set_options(pandas: Any, options: tuple[Any, ...]) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for name, value in options:
            pandas.set_option(name, value)


_SCREEN_PARAMETERS = ("backend", "backend_fallback", "interactive")


def _changed_parameters(matplotlib: Any) -> tuple[Any, ...]:
    current = matplotlib.rcParams
    names = (name for name in current if name not in _SCREEN_PARAMETERS)
    return tuple(
        (name, current[name]) for name in names if current[name] != matplotlib.rcParamsDefault[name]
    )


PORTABLE_SETTINGS = {
    "decimal.getcontext()": ProcessSetting("decimal", _decimal_context, _set_decimal_context),
    "numpy's error handling": ProcessSetting(
        "numpy",
        lambda numpy: tuple(numpy.geterr().items()),
        lambda numpy, value: numpy.seterr(**dict(value)),
    ),
    "numpy's print options": ProcessSetting(
        "numpy", lambda numpy: tuple(numpy.get_printoptions().items()), _set_print_options
    ),
}

SETTINGS_FOR_HOSTS = {
    **PORTABLE_SETTINGS,
    "warnings.filters": ProcessSetting("warnings", _filters_with_errors, _add_filters),
    "pandas.options": ProcessSetting("pandas", _changed_options, _set_options),
    "matplotlib.rcParams": ProcessSetting(
        "matplotlib",
        _changed_parameters,
        lambda matplotlib, value: matplotlib.rcParams.update(value),
    ),
}
