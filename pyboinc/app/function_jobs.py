"""Reads the jobs of ``pyboinc.Executor`` for display, without the program that made them.

Such a job holds several calls of one function.  Its *slave* (the program that runs on a host) is
generated, and named after that function: ``fit.model.call.py`` calls ``model`` of the module
``fit``.  Outputs come from strangers, so these readers may raise any of ``SHAPE_ERRORS``.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.app.placeholders import decode_for_display, decode_or_describe, format_call
from pyboinc.slave.calls.call_runner import calls_and_attachments

PICKLE_MARK = b"pickle "
SEAL_BYTES = len(PICKLE_MARK) + 32
"""Locally computed results begin with the marker and a signature, which together are this long."""

#: What taking a value apart raises if it has another shape; includes ``RejectedResult``.
SHAPE_ERRORS = (LookupError, TypeError, ValueError, AttributeError)

#: A slave for methods and other callable objects; each call has the object as its first argument.
_OBJECT_CALLER = "pyboinc.slave.functions.call" + FUNCTION_SUFFIX


class CallResults(NamedTuple):
    """The results of the calls of a job."""

    returned: list[Any]
    #: the tracebacks of the calls that raised an exception, by the call's index
    tracebacks: dict[int, str]
    #: what the calls printed, if they ran locally
    printed: str = ""


def read_calls(job_input: bytes) -> Sequence[Any]:
    """Return the calls in *job_input*, each a tuple of arguments or still encoded."""
    value = decode_for_display(job_input)
    if type(value) is tuple and type(value[0]) is bytes:  # earlier versions wrote no digests
        _digests_of_calls, value = value
    calls, _attachments = calls_and_attachments(value)
    return calls


def text_of_call(slave: str, call: tuple[Any, ...] | bytes) -> str:
    """Return one of the calls from :func:`read_calls` as it would be written."""
    if isinstance(call, bytes):
        *_, arguments, keywords = decode_for_display(call)
    else:
        arguments, keywords = call, {}
    if slave == _OBJECT_CALLER:
        return format_call(repr(arguments[0]), arguments[1:], keywords)
    _module, function = _module_and_function(slave)
    return format_call(function, arguments, keywords)


def read_results(output: bytes) -> CallResults:
    """Return the results in a job's *output*, which is a pair of results and exceptions.

    The results are a list, or a list that is encoded once more, or signed records of local calls.
    """
    returned, exceptions = decode_for_display(output)
    if type(returned) is bytes and returned.startswith(PICKLE_MARK):
        records, _files_written = decode_for_display(returned[SEAL_BYTES:])
        return _results_of_local_calls(records)
    if type(returned) is bytes:
        returned = decode_for_display(returned)
    tracebacks = {}
    for index, (_module, _class, _arguments, _attributes, traceback, *_) in exceptions.items():
        tracebacks[index] = str(traceback)
    return CallResults(returned, tracebacks)


def _results_of_local_calls(records: Sequence[Any]) -> CallResults:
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
    return CallResults(returned, tracebacks, "".join(printed))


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
