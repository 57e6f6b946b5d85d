"""Renders the encoded input and output of a job as text that is safe to print.

A job of ``pyboinc.Executor`` holds several function calls, which are rendered one per line.  Such a
job is recognised by the name of its *slave*, the program that computes it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from pyboinc.app import function_jobs
from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.app.function_jobs import SHAPE_ERRORS, CallResults
from pyboinc.app.placeholders import decode_or_describe, format_value
from pyboinc.errors import RejectedResult
from pyboinc.printed import excerpt_line, printable

MAX_CHARACTERS = 4_000
"""The text of a value is truncated to this length."""

MAX_CALLS = 100
"""The maximum number of calls shown for one job."""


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
        with suppress(*SHAPE_ERRORS):
            return _texts_of_calls(slave, job_input, output)
    return JobTexts(_text_of_value(job_input), "" if output is None else _text_of_value(output))


def tracebacks_in(slave: str, output: bytes) -> dict[int, str]:
    """Return the tracebacks in the *output* of a job of *slave*, by the index of the call."""
    if slave.endswith(FUNCTION_SUFFIX) and b"Traceback" in output:
        with suppress(*SHAPE_ERRORS):
            return function_jobs.read_results(output).tracebacks
    return {}


def _text_of_value(data: bytes) -> str:
    text = format_value(decode_or_describe(data))
    if len(text) > MAX_CHARACTERS:
        text = f"{text[:MAX_CHARACTERS]}... ({len(text):,} characters)"
    return printable(text)


def _texts_of_calls(slave: str, job_input: bytes, output: bytes | None) -> JobTexts:
    """Return a line for each call: ``model(1.0, power=2) = 0.5``."""
    calls = function_jobs.read_calls(job_input)
    results = function_jobs.read_results(output) if output else CallResults([], {})
    if len(results.returned) > len(calls):
        raise RejectedResult("more results than calls")
    rows = [
        (function_jobs.text_of_call(slave, call), _text_of_result(results, index))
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


def _text_of_result(results: CallResults, index: int) -> str:
    if index in results.tracebacks:
        last_line = results.tracebacks[index].strip().rpartition("\n")[2]
        return f"raised {last_line}"
    return f"= {format_value(results.returned[index])}" if index < len(results.returned) else ""
