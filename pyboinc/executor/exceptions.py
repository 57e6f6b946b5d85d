"""Rebuilds the exceptions that functions have raised on volunteers' computers.

No code of the user's runs with what a stranger has sent.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeGuard

from pyboinc.codec.class_checks import loaded
from pyboinc.errors import PyboincError, RejectedResult


class SlaveTraceback(PyboincError):
    """The traceback from the volunteer's computer: the cause of the exception raised here."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


def rebuild_exception(encoded: tuple[Any, ...]) -> BaseException:
    """Return the exception that :mod:`pyboinc.slave.calls.call_runner` has encoded.

    It is a ``PyboincError`` if this program has no such class, or if the exception would end the
    program without a word.
    """
    module, name, arguments, attributes, traceback_text = encoded
    cls = loaded(module, name)
    if _is_exception_class(cls):
        error = _make_exception(cls, arguments)
        error.__dict__.update(attributes)
    else:
        error = PyboincError(traceback_text.rstrip().rpartition("\n")[2])
    error.__cause__ = SlaveTraceback(traceback_text)
    return error


def decode_exception(encoded: tuple[Any, ...], decode: Callable[[bytes], Any]) -> tuple[Any, ...]:
    """Return the *encoded* exception with its arguments and attributes decoded.

    If these hold objects, they are bytes, which *decode* reads.
    """
    module, name, arguments, attributes, traceback_text = encoded
    if type(arguments) is bytes:
        decoded = decode(arguments)
        if type(decoded) is not tuple or tuple(map(type, decoded)) != (tuple, dict):
            raise RejectedResult("an exception that is none")
        arguments, attributes = decoded
    arguments = tuple(
        decode_exception(item, decode) if _is_encoded_exception(item) else item
        for item in arguments  # those of an ExceptionGroup are exceptions, too
    )
    return module, name, arguments, attributes, traceback_text


def _is_exception_class(cls: Any) -> TypeGuard[type[BaseException]]:
    """Whether *cls* is a class of exceptions that Python prints if nobody catches them."""
    not_printed = SystemExit, KeyboardInterrupt, GeneratorExit
    is_exception = isinstance(cls, type) and issubclass(cls, BaseException)
    return is_exception and not issubclass(cls, not_printed)


def _make_exception(cls: type[BaseException], arguments: tuple[Any, ...]) -> BaseException:
    """Return an exception of this class, or a ``PyboincError`` if it can't have the *arguments*.

    Only the built-in base class makes it: no ``__new__`` or ``__init__`` of the user's is called.
    The arguments of an ``ExceptionGroup`` are its message, and the encoded exceptions in it.
    """
    if issubclass(cls, BaseExceptionGroup):
        inner = [rebuild_exception(item) for item in arguments if _is_encoded_exception(item)]
        arguments = "".join(map(str, arguments[:1])), inner
    base = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    try:
        error = base.__new__(cls, *arguments)
        base.__init__(error, *arguments)  # type: ignore[misc]  # that of the built-in class
    except (TypeError, ValueError, OverflowError):
        try:  # a UnicodeDecodeError and others want arguments of their own
            return Exception.__new__(cls, str(arguments))
        except TypeError:
            return PyboincError(f"{cls.__name__}: {arguments}")
    return error


_OUTPUT_TYPES = ((list, dict), (bytes, dict))
"""The types of results and exceptions in the output of a job."""

_EXCEPTION_TYPES = ((str, str, tuple, dict, str), (str, str, bytes, dict, str))
"""The types of the fields of an encoded exception."""


def _is_encoded_exception(value: Any) -> bool:
    return type(value) is tuple and tuple(map(type, value)) in _EXCEPTION_TYPES


def check_output(output: Any) -> None:
    """Raise :class:`RejectedResult` if *output* is not what a job with calls returns."""
    if type(output) is not tuple or tuple(map(type, output)) not in _OUTPUT_TYPES:
        raise RejectedResult("it is not what a function's slave returns")
    for number, item in output[1].items():
        if type(number) is not int or not _is_encoded_exception(item):
            raise RejectedResult("an exception that is none")
