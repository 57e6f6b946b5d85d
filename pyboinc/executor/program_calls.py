"""Data types for the calls submitted to an ``Executor``, and for the outputs of their jobs.

A job contains one or more calls.  A *key* is a hash used to recognise equal calls or values.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, NamedTuple

from pyboinc.executor.exceptions import SlaveTraceback
from pyboinc.executor.pickles import loads, unseal
from pyboinc.reuse.call_recorder import Reads
from pyboinc.reuse.object_keys import key_of
from pyboinc.slave.calls import PLAIN_TYPES
from pyboinc.worker.inherited_files import LogTexts
from pyboinc.worker.own_files import FOLDER, Change

Arguments = tuple[tuple[Any, ...], dict[str, Any]]
"""The positional arguments of a call, and its keyword arguments."""

PLAIN_VALUE_BYTES = 9
"""The estimated encoded size of a plain value, such as a number."""

_MAX_CALLS_IN_JOB = 1 << 15
_MAX_PLAIN_INT_BITS = 1 << 13


@dataclass(eq=False)
class Call:
    """An encoded call, with the future for its result.

    ``content`` is a tuple of plain arguments, or encoded bytes.  ``key`` identifies it across runs.
    """

    content: tuple[Any, ...] | bytes
    key: bytes
    future: Future[Any] = field(default_factory=Future)
    chunk: object = None
    """Calls with the same ``chunk`` object share a job; None leaves the grouping open."""
    max_calls_in_job: int = _MAX_CALLS_IN_JOB
    is_reused: bool = False
    """Whether its result comes from an earlier run."""
    has_own_streams: bool = False
    """Whether it needs reseeding, because an earlier call received the same random generator."""

    def start(self) -> bool:
        """Mark the call's future as running; return False if the program has cancelled it."""
        return self.future.running() or self.future.set_running_or_notify_cancel()


def writable_folders(directory: Path) -> list[str]:
    """Return the folders in which calls may write: the job directory and the current one."""
    return list(dict.fromkeys([os.path.realpath(directory), os.path.realpath(os.curdir)]))


class CallRecord(NamedTuple):
    """The outcome of one call, with what it read, which seeds it used, and what it printed.

    The result may also depend on what preceding calls in the same job read.
    """

    kind: Literal["plain", "result", "raised"]
    value: Any
    """A plain value, a pickled result, or a pickled exception with the text of its traceback."""
    reads: Reads = {}  # noqa: RUF012  # never mutated
    seeds_drawn: Mapping[str, str] = {}
    printed: tuple[str, str] = ("", "")
    logged: LogTexts = {}  # noqa: RUF012  # written to files that the program has open


class JobOutput(NamedTuple):
    """The decoded output of a job: results and exceptions, indexed by the call's position.

    ``records`` has one item per call for local jobs, and is empty for volunteers' jobs.
    """

    results: list[Any]
    exceptions: dict[int, BaseException]
    records: list[CallRecord]
    file_changes: Sequence[Change] = ()
    """The files written by the job's last call."""

    def result_or_error(self, number: int) -> Any:
        """Return a call's result, or the ``repr`` of the exception that it raised."""
        error = self.exceptions.get(number)
        return self.results[number] if error is None else repr(error)

    def keys_of(self, number: int) -> dict[str, bytes]:
        """Return hashes of a call's result and of each file that it wrote, by name.

        A call that returns None and writes nothing may print its result, so its text is hashed too.
        """
        result = self.result_or_error(number)
        keys = {"its result": key_of(result)}
        if number == len(self.results) - 1:  # only the last call may have written files
            # Skip folders: creating one is only a change if it did not exist yet.
            files = [change for change in self.file_changes if change.kind != FOLDER]
            keys |= {f"file {file.name}": key_of(file.content_or_digest()) for file in files}
        if result is None and len(keys) == 1 and self.records:
            record = self.records[number]
            keys["its text"] = key_of([record.printed, record.logged])
        return keys

    def is_random(self, number: int) -> bool:
        """Whether the call used a random generator that the program did not seed."""
        return bool(self.records) and "" in self.records[number].seeds_drawn.values()


def unseal_output(state_folder: str, data: bytes) -> JobOutput:
    """Decode the signed output of a local job; raise ``RejectedResult`` on a bad signature."""
    records: list[CallRecord]
    records, file_changes = unseal(state_folder, data)
    results: list[Any] = []
    exceptions: dict[int, BaseException] = {}
    for number, record in enumerate(records):
        value = record.value if record.kind == "plain" else loads(record.value)
        if record.kind == "raised":
            error, traceback_text = value
            error.__cause__ = SlaveTraceback(traceback_text)
            exceptions[number], value = error, None
        results.append(value)
    return JobOutput(results, exceptions, records, file_changes)


def is_plain(value: Any) -> bool:
    """Whether *value* can be stored by the codec, which is faster than pickling it."""
    if type(value) is int:
        return value.bit_length() < _MAX_PLAIN_INT_BITS
    return type(value) in PLAIN_TYPES
