"""Executes the calls of one job on this computer, in a fork of the user's program.

Besides each call's result, the runner records what the call read, printed and wrote.  The parent
program uses this record to reproduce the side effects, and to decide in later runs whether the
result is still valid.  A *trial* is a local test of calls that are meant for volunteers.
"""

from __future__ import annotations

import os
import signal
import sys
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from pyboinc import slave
from pyboinc.errors import PyboincError
from pyboinc.executor import surroundings
from pyboinc.executor.exceptions import rebuild_exception
from pyboinc.executor.pickles import add_next_step, dumps, load_call, load_saved, loads, seal
from pyboinc.executor.program_calls import PLAIN_VALUE_BYTES, Arguments, CallRecord, is_plain
from pyboinc.executor.unwrapping import unwrap
from pyboinc.reuse.call_recorder import CallRecorder
from pyboinc.slave.calls.call_runner import CallInstance, calls_and_attachments, split_keys
from pyboinc.slave.calls.random_streams import Streams, generators_in, seed_for_call
from pyboinc.worker.own_files import Change, OwnFiles

ErrorCallback = Callable[[BaseException], object]

MAX_TRIAL_SECONDS = 30
"""A trial is interrupted after this time, and only its finished calls are compared."""

_MAX_PRINTED_BYTES = 1 << 20
"""The most output per call and stream that is passed on to the program."""

_OUT_OF_MEMORY_ADVICE = (
    "there is not enough memory for this call: "
    "let it do less at once, or run fewer calls at a time, as by Executor(1)"
)


@dataclass
class LocalRunner:
    """Runs a job: calls *initializer* once, then *function* for each of the job's calls."""

    function: Callable[..., Any]
    initializer: Callable[[], object] | None
    streams: Streams
    state_folder: str
    """The ``.pyboinc`` folder in the job directory."""
    writable_folders: list[str]

    counts_named_files_as_read = True
    """Whether a file named in the arguments counts as read even if no read was observed."""

    def compute(
        self, own_files: OwnFiles | None = None, on_error: ErrorCallback | None = None
    ) -> None:
        """Execute the calls of the current job and return their records as its output.

        *own_files* keeps the job's file writes private until its result is accepted.  *on_error* is
        given only for a replay inside the program itself, and receives each exception.
        """
        job = slave.current()
        if own_files:
            own_files.begin()
        records = self._execute_calls(job, own_files, on_error)
        slave.set_current(job)
        if job.alter_output is not None:  # an injected fault: a wrong result
            alter, job.alter_output = job.alter_output, None
            records = [_alter_result(record, alter) for record in records]
        file_changes = own_files.changes() if own_files else []
        job.return_output((self._encode_records(records, file_changes), {}))

    def _execute_calls(
        self, job: slave.Instance, own_files: OwnFiles | None, on_error: ErrorCallback | None
    ) -> list[CallRecord]:
        """Execute calls until none is left, the output is half full, or one writes a file."""
        keys, job_input = job.get_input()
        recorder = CallRecorder(os.path.dirname(self.state_folder), own_files)
        calls, _ = calls_and_attachments(job_input)
        if self.initializer is not None:
            self.initializer()
        is_replay = on_error is not None
        records: list[CallRecord] = []
        output_bytes = 0
        for number, (key, content) in enumerate(zip(split_keys(keys), calls, strict=True)):
            slave.set_current(CallInstance(job, number, len(calls)))
            self.streams.begin(key)
            outcome = self._execute_call(content, key, recorder, on_error)
            printed = ("", "") if is_replay else _take_printed()
            logged = own_files.logs.take() if own_files else {}
            reads, seeds_drawn = recorder.take(), self.streams.used_seeds()
            record = CallRecord(outcome.kind, outcome.value, reads, seeds_drawn, printed, logged)
            records.append(record)
            if len(calls) > 1:
                job.fraction_done((number + 1) / len(calls))
            output_bytes += len(record.value) if type(record.value) is bytes else PLAIN_VALUE_BYTES
            output_bytes += sum(map(len, logged.values()))
            if output_bytes > job.max_output // 2:
                break
            if own_files and own_files.has_written():
                break  # ending the job here attributes all written files to its last call
        return records

    def _execute_call(
        self, content: Any, key: bytes, recorder: CallRecorder, on_error: ErrorCallback | None
    ) -> CallRecord:
        """Execute one call; return a record that holds only its result or exception."""
        try:
            if type(content) is bytes:
                function, (arguments, keywords) = self._unpickle_call(content, key)
            else:
                function, arguments, keywords = self.function, content, {}
            if self.counts_named_files_as_read:
                recorder.note_arguments([*arguments, *keywords.values()])
            result = function(*arguments, **keywords)
            if is_plain(result):
                return CallRecord("plain", result)
            return CallRecord("result", _pickle_result(result))
        except BaseException as error:  # noqa: BLE001  # passed on to the call's future
            if isinstance(error, MemoryError):
                add_next_step(error, _OUT_OF_MEMORY_ADVICE)
            if on_error is not None:
                on_error(error)
            return CallRecord("raised", _pickle_exception(error))

    def _unpickle_call(self, content: bytes, key: bytes) -> tuple[Callable[..., Any], Arguments]:
        """Return a call's function and arguments; reseed generators that other calls also got."""
        function_path, arguments, keywords, generator_states = load_call(content)
        function = load_saved(function_path) if function_path else self.function
        if generator_states:
            generators = generators_in((function, arguments, keywords))
            for generator, state in zip(generators, generator_states, strict=True):
                seed_for_call(generator, state, key)
        return function, (arguments, keywords)

    def _encode_records(
        self, records: list[CallRecord], file_changes: Sequence[Change]
    ) -> list[Any] | bytes:
        """Return the bare results if that is all there is; otherwise a signed pickle."""
        are_plain = all(record == CallRecord("plain", record.value) for record in records)
        if are_plain and not file_changes:
            return [record.value for record in records]
        return seal(self.state_folder, (records, file_changes))


class TrialRunner(LocalRunner):
    """Runs trials: calls that are meant for volunteers, under a time limit."""

    counts_named_files_as_read = False

    def compute(
        self, own_files: OwnFiles | None = None, on_error: ErrorCallback | None = None
    ) -> None:
        """Record the variables and settings that the function sees, then run the job."""
        if on_error is None:
            signal.signal(signal.SIGALRM, _end_trial)
            signal.alarm(MAX_TRIAL_SECONDS)
            function, _, _ = unwrap(self.function)
            surroundings.write(function, self.initializer, slave.current().slot)
        super().compute(own_files, on_error)


class _TrialTimeout(BaseException):
    """Interrupts a call that exceeds the time limit of a trial."""


def _end_trial(*_: object) -> None:
    raise _TrialTimeout


def _take_printed() -> tuple[str, str]:
    """Return and clear the captured stdout and stderr, which are redirected to files."""
    return _take_text(1, sys.stdout), _take_text(2, sys.stderr)


def _take_text(descriptor: int, stream: Any) -> str:
    """Return the content of the file behind a standard *stream*, and truncate the file."""
    stream.flush()
    size = os.fstat(descriptor).st_size
    if not size:
        return ""
    reader = os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY)  # *descriptor* is write-only
    text = os.read(reader, _MAX_PRINTED_BYTES).decode("utf-8", "replace")
    os.close(reader)
    os.ftruncate(descriptor, 0)
    if size > _MAX_PRINTED_BYTES:
        text += f"\n[... {size - _MAX_PRINTED_BYTES:,} bytes left out ...]\n"
    return text


def _alter_result(record: CallRecord, alter: Callable[[Any], Any]) -> CallRecord:
    if record.kind == "plain":
        return record._replace(value=alter(record.value))
    if record.kind == "result":
        return record._replace(value=dumps(alter(loads(record.value))))
    return record


def _pickle_result(result: Any) -> bytes:
    try:
        return dumps(result)
    except Exception as error:
        add_next_step(error, "a result is copied: return plain values, such as a list")
        raise


def _pickle_exception(error: BaseException) -> bytes:
    """Pickle *error* with its traceback text, falling back to simpler forms if that fails."""
    if error.__traceback__ is not None:
        error.__traceback__ = error.__traceback__.tb_next  # hide the frame of `_execute_call`
    traceback_text = "".join(traceback.format_exception(error))
    candidates: list[object] = []
    if isinstance(error, Exception):  # SystemExit would end the program silently
        candidates = [error, _ExceptionFields(error, traceback_text)]
    for candidate in candidates:
        try:
            data = dumps((candidate, traceback_text))
            loads(data)  # some exceptions can be pickled, but not rebuilt
            return data
        except Exception:  # noqa: BLE001  # the user's class may raise anything
            continue
    last_line = traceback_text.rstrip().rpartition("\n")[2]
    return dumps((PyboincError(last_line), traceback_text))


class _ExceptionFields:
    """Pickled in place of an exception whose constructor does not accept its own ``args``."""

    def __init__(self, error: Exception, traceback_text: str) -> None:
        cls = type(error)
        self._fields = cls.__module__, cls.__qualname__, error.args, vars(error), traceback_text

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuild_exception, (self._fields,)
