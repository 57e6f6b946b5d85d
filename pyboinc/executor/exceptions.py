"""Rebuilds exceptions that the user's functions raised on volunteers' computers.

An encoded exception is the tuple ``(module, class name, args, attributes, traceback text)``.  It is
untrusted data, so none of the user's code is run on it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeGuard

from pyboinc.codec.class_checks import imported_attribute
from pyboinc.errors import PyboincError, RejectedResult


class SlaveTraceback(PyboincError):
    """The traceback from the job's process, attached as ``__cause__`` to the rebuilt exception."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


def rebuild_exception(encoded: tuple[Any, ...]) -> BaseException:
    """Rebuild an exception that :mod:`pyboinc.slave.calls.call_runner` encoded.

    Falls back to ``PyboincError`` if the class is not loaded, or if raising it would end the
    program silently, as ``SystemExit`` does.
    """
    module, name, arguments, attributes, traceback_text = encoded
    cls = imported_attribute(module, name)
    if _is_exception_class(cls):
        error = _make_exception(cls, arguments)
        error.__dict__.update(attributes)
    else:
        error = PyboincError(traceback_text.rstrip().rpartition("\n")[2])
    error.__cause__ = SlaveTraceback(traceback_text)
    return error


def decode_exception(encoded: tuple[Any, ...], decode: Callable[[bytes], Any]) -> tuple[Any, ...]:
    """Return the *encoded* exception with its arguments and attributes decoded.

    If they contain objects, they arrive together as one bytes value, which *decode* parses.
    """
    module, name, arguments, attributes, traceback_text = encoded
    if type(arguments) is bytes:
        decoded = decode(arguments)
        if type(decoded) is not tuple or tuple(map(type, decoded)) != (tuple, dict):
            raise RejectedResult("it contains a malformed exception")
        arguments, attributes = decoded
    arguments = tuple(
        decode_exception(item, decode) if _is_encoded_exception(item) else item
        for item in arguments  # an ExceptionGroup has nested exceptions here
    )
    return module, name, arguments, attributes, traceback_text


def _is_exception_class(cls: Any) -> TypeGuard[type[BaseException]]:
    """Whether *cls* is an exception class that Python reports when it goes uncaught."""
    not_printed = SystemExit, KeyboardInterrupt, GeneratorExit
    is_exception = isinstance(cls, type) and issubclass(cls, BaseException)
    return is_exception and not issubclass(cls, not_printed)


def _make_exception(cls: type[BaseException], arguments: tuple[Any, ...]) -> BaseException:
    """Create an instance of *cls*, or a ``PyboincError`` if that is impossible.

    Only the built-in base class's ``__new__`` and ``__init__`` run, never the user's.  For an
    ``ExceptionGroup``, *arguments* are the message followed by the encoded inner exceptions.
    """
    if issubclass(cls, BaseExceptionGroup):
        inner = [rebuild_exception(item) for item in arguments if _is_encoded_exception(item)]
        arguments = "".join(map(str, arguments[:1])), inner
    base = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    try:
        error = base.__new__(cls, *arguments)
        base.__init__(error, *arguments)  # type: ignore[misc]  # the built-in __init__
    except (TypeError, ValueError, OverflowError):
        try:  # UnicodeDecodeError, for example, requires specific arguments
            return Exception.__new__(cls, str(arguments))
        except TypeError:
            return PyboincError(f"{cls.__name__}: {arguments}")
    return error


_OUTPUT_TYPES = ((list, dict), (bytes, dict))
"""The allowed types of a job's output, a ``(results, exceptions)`` pair."""

_EXCEPTION_TYPES = ((str, str, tuple, dict, str), (str, str, bytes, dict, str))
"""The types of the fields of an encoded exception."""


def _is_encoded_exception(value: Any) -> bool:
    return type(value) is tuple and tuple(map(type, value)) in _EXCEPTION_TYPES


def check_output(output: Any) -> None:
    """Raise :class:`RejectedResult` unless *output* is a well-formed output of a pool's job."""
    if type(output) is not tuple or tuple(map(type, output)) not in _OUTPUT_TYPES:
        raise RejectedResult("it is not what a function's slave returns")
    for number, item in output[1].items():
        if type(number) is not int or not _is_encoded_exception(item):
            raise RejectedResult("it contains a malformed exception")
