"""Renders the encoded input and output of a job as text that is safe to print.

A job of ``pyboinc.Executor`` holds several calls of one function, which are rendered one per line.
Its *slave* (the program that runs on a host) is generated, and named after that function:
``fit.model.call.py`` calls ``model`` of the module ``fit``.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.app.placeholders import (
    decode_for_display,
    decode_or_describe,
    format_call,
    format_value,
)
from pyboinc.errors import RejectedResult
from pyboinc.printed import excerpt_line, printable
from pyboinc.slave.calls.call_runner import calls_and_attachments

MAX_CHARACTERS = 4_000
MAX_CALLS = 100

PICKLE_MARK = b"pickle "
SEAL_BYTES = len(PICKLE_MARK) + 32
"""Locally computed results begin with the marker and a signature, which together are this long."""

#: What taking a value apart raises if it has another shape; includes ``RejectedResult``.
_SHAPE_ERRORS = (LookupError, TypeError, ValueError, AttributeError)

#: A slave for methods and other callable objects; each call has the object as its first argument.
_OBJECT_CALLER = "pyboinc.slave.functions.call" + FUNCTION_SUFFIX


class JobTexts(NamedTuple):
    """A job as text: *input* and *output*, or for a job of function calls the other fields."""

    input: str = ""
    #: empty if there is no output yet
    output: str = ""
    #: a line for each call, with its result
    calls: str = ""
    #: the first call and its result, for tables that have room for only one
    first_call: tuple[str, str] = ("", "")
    #: what the calls printed, if they ran locally
    printed: str = ""


def texts_of_job(slave: str, job_input: bytes, output: bytes | None) -> JobTexts:
    """Return the input and output of a job of *slave* as text."""
    if slave.endswith(FUNCTION_SUFFIX):
        # A host may have sent anything, which is then shown like any other value.
        with suppress(*_SHAPE_ERRORS):
            return _texts_of_calls(slave, job_input, output)
    return JobTexts(_text_of_value(job_input), "" if output is None else _text_of_value(output))


def tracebacks_in(slave: str, output: bytes) -> dict[int, str]:
    """Return the tracebacks in the *output* of a job of *slave*, by the index of the call."""
    if slave.endswith(FUNCTION_SUFFIX) and b"Traceback" in output:
        with suppress(*_SHAPE_ERRORS):
            return _read_results(output).tracebacks
    return {}


def _text_of_value(data: bytes) -> str:
    text = format_value(decode_or_describe(data))
    if len(text) > MAX_CHARACTERS:
        text = f"{text[:MAX_CHARACTERS]}... ({len(text):,} characters)"
    return printable(text)


def _texts_of_calls(slave: str, job_input: bytes, output: bytes | None) -> JobTexts:
    """Return a line for each call: ``model(1.0, power=2) = 0.5``."""
    value = decode_for_display(job_input)
    if type(value) is tuple and type(value[0]) is bytes:  # earlier versions wrote no digests
        _digests_of_calls, value = value
    calls, _attachments = calls_and_attachments(value)
    results = _read_results(output) if output else _CallResults([], {})
    if len(results.returned) > len(calls):
        raise RejectedResult("more results than calls")
    rows = [
        (_text_of_call(slave, call), _text_of_result(results, index))
        for index, call in enumerate(calls[:MAX_CALLS])
    ]
    lines = [excerpt_line(" ".join(row).rstrip()) for row in rows]
    if len(calls) > MAX_CALLS:
        lines.append(f"... and {len(calls) - MAX_CALLS:,} more calls")
    first_call, first_result = rows[0]
    return JobTexts(
        calls="\n".join(lines),
        first_call=(excerpt_line(first_call), excerpt_line(first_result.removeprefix("= "))),
        printed=results.printed,
    )


def _text_of_result(results: _CallResults, index: int) -> str:
    if index in results.tracebacks:
        last_line = results.tracebacks[index].strip().rpartition("\n")[2]
        return f"raised {last_line}"
    return f"= {format_value(results.returned[index])}" if index < len(results.returned) else ""


class _CallResults(NamedTuple):
    returned: list[Any]
    #: the tracebacks of the calls that raised an exception, by the call's index
    tracebacks: dict[int, str]
    #: what the calls printed, if they ran locally
    printed: str = ""


def _text_of_call(slave: str, call: tuple[Any, ...] | bytes) -> str:
    """Return a call, which is a tuple of arguments or still encoded, as it would be written."""
    if isinstance(call, bytes):
        *_, arguments, keywords = decode_for_display(call)
    else:
        arguments, keywords = call, {}
    if slave == _OBJECT_CALLER:
        return format_call(repr(arguments[0]), arguments[1:], keywords)
    _module, function = _module_and_function(slave)
    return format_call(function, arguments, keywords)


def _read_results(output: bytes) -> _CallResults:
    """Return the results in a job's *output*: a list, an encoded list, or signed local records."""
    returned, exceptions = decode_for_display(output)
    if type(returned) is bytes and returned.startswith(PICKLE_MARK):
        records, _files_written = decode_for_display(returned[SEAL_BYTES:])
        return _results_of_local_calls(records)
    if type(returned) is bytes:
        returned = decode_for_display(returned)
    tracebacks = {}
    for index, (_module, _class, _arguments, _attributes, traceback, *_) in exceptions.items():
        tracebacks[index] = str(traceback)
    return _CallResults(returned, tracebacks)


def _results_of_local_calls(records: Sequence[Any]) -> _CallResults:
    """Extract the results from placeholders for the executor's ``CallRecord`` tuples."""
    returned, tracebacks = [], {}
    printed: list[str] = []
    for index, record in enumerate(records):
        kind, value, _reads, _seeds, stdout_and_stderr, *_ = record.args
        printed += stdout_and_stderr
        if kind == "raised":
            _exception, traceback, *_ = decode_for_display(value)
            tracebacks[index] = str(traceback)
        returned.append(value if kind == "plain" else decode_or_describe(value))
    return _CallResults(returned, tracebacks, "".join(printed))


def _module_and_function(slave: str) -> tuple[str | None, str]:
    """Return what *slave* calls; the module is None if the function has no file of its own."""
    prefix, _, last_part = slave.removesuffix(FUNCTION_SUFFIX).rpartition(".")
    if "-" in last_part:  # FUNCTION.at-home.call.py runs in a local fork of the program
        return None, prefix
    return (None if prefix in ("", "notebook") else prefix), last_part


def program_name(slave: str, directory: Path) -> str:
    """Return the display name of *slave*, such as ``app_slave.py`` or ``model() of fit.py``."""
    if not slave.endswith(FUNCTION_SUFFIX):
        return slave
    if slave == _OBJECT_CALLER:
        return "method calls"
    module, function = _module_and_function(slave)
    if module is None:
        return f"{function}()"
    suffix = ".py" if (directory / f"{module}.py").is_file() else ""
    return f"{function}() of {module}{suffix}"
