"""Compares what a host's import has made with the state of the submitting program.

The variables that calls are known to read are sent, and simply assigned.  For the functions, and
for the other variables that a call might reach, the archive has a :class:`VariableCheck`.  If the
import has given such a name another value, it gets the program's where the check has a copy.
Otherwise it gets a *tripwire*, an object that fails the call that uses it.  So a difference that no
call notices is harmless.

``pools/remote/program/host_state.py`` makes the checks.
"""

from __future__ import annotations

import sys
from collections.abc import Container, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Callable, NamedTuple, NoReturn

from pyboinc.errors import SlaveError
from pyboinc.slave.calls import CallStopped
from pyboinc.slave.calls.by_value import VariableReader, owner_and_attribute
from pyboinc.slave.calls.fingerprints import Fingerprint
from pyboinc.slave.calls.script import is_left_undefined
from pyboinc.slave.process_settings import SETTINGS_FOR_HOSTS

_MISSING = object()


class VariableCheck(NamedTuple):
    """What a variable or a function must be like."""

    fingerprint: Fingerprint
    copy: bytes
    """The pickle of the program's value, or empty if that is not sent."""
    remedy: str
    """Why it is not sent, and what the user can do."""


class ExpectedState(NamedTuple):
    """The program's state, apart from the variables that are sent."""

    checks: dict[tuple[str, str], VariableCheck]
    aliases: dict[tuple[str, str], tuple[str, str]]
    """For a variable that holds the same object as a sent one, the name of that one."""
    settings: dict[str, bytes]
    """The pickled values of ``SETTINGS_FOR_HOSTS``, by name."""
    recursion_limit: int
    update_count: int
    """How many further pickles of variables the archive has."""


class StateChecker:
    """Gives this process the *expected* state; *modules* are the names of the user's."""

    def __init__(self, expected: ExpectedState, modules: Container[str]) -> None:
        self._expected = expected
        self._modules = modules
        self._is_watching = False
        self._tripped: list[str] = []

    def replace_differences(self, reader: VariableReader) -> None:
        """Do this before any other pickle is loaded, since those look functions up by name."""
        checks = self._expected.checks
        # All are compared first, because a fingerprint may cover the value of another name.
        for name in [name for name in checks if self._differs(name, checks[name])]:
            check = checks[name]
            value = _load_copy(check, reader)
            if value is not _MISSING:
                _assign(name, value)
            elif not _is_plainly_missing(name, check):
                _assign(name, self._tripwire(name, check))

    def _differs(self, name: tuple[str, str], check: VariableCheck) -> bool:
        value = _value_of(name)
        return value is _MISSING or not check.fingerprint.matches(value, self._modules)

    def _tripwire(self, name: tuple[str, str], check: VariableCheck) -> Any:
        message = (
            f"the call uses {shown_name(*name)}, which is not as in your program after a host has "
            f"imported the script; {check.remedy}"
        )

        def trip(*_: Any, **__: Any) -> NoReturn:
            if not self._is_watching:
                raise AttributeError(message)
            self._tripped.append(message)
            raise CallStopped

        return _new_tripwire(shown_name(*name), trip, self._modules, callable(_value_of(name)))

    def finish(self, reader: VariableReader) -> None:
        """Restore the aliases and the settings, once the sent variables are assigned."""
        for alias, original in self._expected.aliases.items():
            if (value := _value_of(original)) is not _MISSING:
                _assign(alias, value)
        for name, data in self._expected.settings.items():
            SETTINGS_FOR_HOSTS[name].apply(reader.load(data))
        sys.setrecursionlimit(max(sys.getrecursionlimit(), self._expected.recursion_limit))

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the block has used a tripwire, even if it has caught that."""
        self._tripped.clear()
        self._is_watching = True
        try:
            yield
        except BaseException:
            if not self._tripped:
                raise
        finally:
            self._is_watching = False
        if self._tripped:
            raise SlaveError(self._tripped[0])


_OPERATORS = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and or xor"
_OTHER_USES = (
    "eq ne lt le gt ge hash bool neg pos abs invert round "
    "int float complex index str repr format bytes fspath array reduce_ex "
    "len iter next reversed contains getitem setitem delitem call enter exit setattr"
)
_SPECIAL_METHODS = [
    *(f"__{side}{name}__" for name in _OPERATORS.split() for side in ("", "r")),
    *(f"__{name}__" for name in _OTHER_USES.split()),
]


def _new_tripwire(
    name: str, trip: Callable[[], NoReturn], modules: Container[str], is_method: bool
) -> Any:
    """Return an object for the variable *name* that calls *trip* when it is used."""

    def get_attribute(self: Any, attribute: str) -> Any:
        # PyBOINC and libraries may ask what the object is, as they do when they scan a module.
        caller = str(sys._getframe(1).f_globals.get("__name__"))
        is_question = attribute.startswith("__") and caller not in modules
        if is_question or caller.startswith("pyboinc."):
            return object.__getattribute__(self, attribute)
        return trip()

    def get_from_owner(self: Any, instance: Any, *_: Any) -> Any:
        return self if is_method or instance is None else trip()

    methods: dict[str, Any] = dict.fromkeys(_SPECIAL_METHODS, trip)
    methods.update(__getattribute__=get_attribute, __get__=get_from_owner)
    return type(f"<{name}, which was not sent>", (), methods)()


def _is_plainly_missing(name: tuple[str, str], check: VariableCheck) -> bool:
    """Whether *name* is undefined for a reason that a call's ``NameError`` will explain better."""
    is_expected = check.fingerprint.is_blank or is_left_undefined(name[1])
    return is_expected and _value_of(name) is _MISSING


def _load_copy(check: VariableCheck, reader: VariableReader) -> Any:
    if check.copy:
        with suppress(Exception):  # it needs a class or a package that this host lacks
            return reader.load(check.copy)
    return _MISSING


def _namespace_of(name: tuple[str, str]) -> tuple[Any, Mapping[str, Any], str]:
    """Return the owner of the variable *name*, its attributes or items, and the name among them."""
    try:
        owner, attribute = owner_and_attribute(name)
        return owner, owner if type(owner) is dict else vars(owner), attribute
    except (KeyError, AttributeError, TypeError, CallStopped):  # the owner is missing too
        return None, {}, ""


def _value_of(name: tuple[str, str]) -> Any:
    _, namespace, attribute = _namespace_of(name)
    return namespace.get(attribute, _MISSING)


def _assign(name: tuple[str, str], value: Any) -> None:
    owner, namespace, attribute = _namespace_of(name)
    if isinstance(namespace, dict) and owner is not None:
        namespace[attribute] = value  # even if the owner is frozen
    elif owner is not None:
        type.__setattr__(owner, attribute, value)


def shown_name(module: str, name: str) -> str:
    """Return a variable's name for messages, such as ``RATE`` or ``physics.RATE``."""
    return name if module == "__main__" else f"{module}.{name}"
