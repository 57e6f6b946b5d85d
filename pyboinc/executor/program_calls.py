"""The calls of a pool, and what comes back from the jobs that do them."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, NamedTuple

from pyboinc.executor.exceptions import SlaveTraceback
from pyboinc.executor.pickles import (
    loads,
    unseal,
)
from pyboinc.reuse.call_recorder import Reads
from pyboinc.reuse.object_keys import key_of
from pyboinc.slave.calls import PLAIN_TYPES
from pyboinc.worker.inherited_files import LogTexts
from pyboinc.worker.own_files import FOLDER, Change

Arguments = tuple[tuple[Any, ...], dict[str, Any]]
"""The positional arguments of a call, and its keyword arguments."""

_MAX_CALLS_IN_JOB = 1 << 15


@dataclass(eq=False)
class Call:
    """A call as it is sent to a job, and the future of its result.

    Its key tells which earlier call was the same.
    """

    content: tuple[Any, ...] | bytes
    key: bytes
    future: Future[Any] = field(default_factory=Future)
    chunk: object = None
    """If it is not None, the call shares a job with all others that have the same object here."""
    max_calls_in_job: int = _MAX_CALLS_IN_JOB
    is_reused: bool = False
    """Whether its result is that of an earlier run."""
    has_own_streams: bool = False
    """Whether an earlier call has got one of its generators of random numbers, too."""


def writable_folders(directory: Path) -> list[str]:
    """Return the folders in which calls may write: the job directory and the current one."""
    return list(dict.fromkeys([os.path.realpath(directory), os.path.realpath(os.curdir)]))


class CallRecord(NamedTuple):
    """What a call has returned or raised, read, drawn and printed.

    Its result may also depend on what earlier calls of its job have read.
    """

    kind: Literal["plain", "result", "raised"]
    value: Any
    """A plain value, a pickled result, or a pickled exception with the text of its traceback."""
    reads: Reads = {}  # noqa: RUF012  # nobody changes it
    seeds_drawn: Mapping[str, str] = {}
    printed: tuple[str, str] = ("", "")
    logged: LogTexts = {}  # noqa: RUF012  # in files that the program has open


class JobOutput(NamedTuple):
    """The results of a job's calls, and the exceptions that some have raised, by their numbers.

    Jobs on this computer also have a record for each call.
    """

    results: list[Any]
    exceptions: dict[int, BaseException]
    records: list[CallRecord]
    file_changes: Sequence[Change] = ()
    """What the last call has written into the program's folders."""

    def keys_of(self, number: int) -> dict[str, bytes]:
        """Return the keys of a call's result, and of the files that it has written, by name.

        If there is neither, the call may have printed its result, so the texts count.
        """
        error = self.exceptions.get(number)
        result = self.results[number] if error is None else repr(error)
        keys = {"its result": key_of(result)}
        if number == len(self.results) - 1:  # only the last call may have written files
            # Folders don't count: one is made only where there is none yet.
            files = [change for change in self.file_changes if change.kind != FOLDER]
            keys |= {f"file {file.name}": key_of(file.content_or_digest()) for file in files}
        if result is None and len(keys) == 1 and self.records:
            record = self.records[number]
            keys["its text"] = key_of([record.printed, record.logged])
        return keys

    def is_random(self, number: int) -> bool:
        """Whether a call has drawn from a generator that the program has not seeded."""
        return bool(self.records) and "" in self.records[number].seeds_drawn.values()


def unseal_output(state_folder: str, data: bytes) -> JobOutput:
    """Return the output that a job on this computer has sealed.

    Raises ``RejectedResult`` for anything else.
    """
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
    """Whether the codec takes *value*: it is quicker than a pickle."""
    return type(value) in PLAIN_TYPES and (type(value) is not int or value.bit_length() < 1 << 13)
