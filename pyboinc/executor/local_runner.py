"""Does the calls of a job on this computer, in a fork of the user's program."""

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
from pyboinc.executor.pickles import (
    add_next_step,
    dumps,
    load_call,
    load_saved,
    loads,
    seal,
)
from pyboinc.executor.program_calls import CallRecord, is_plain
from pyboinc.executor.unwrapping import unwrap
from pyboinc.reuse.call_recorder import CallRecorder
from pyboinc.slave.calls.call_runner import (
    CallInstance,
    calls_and_attachments,
    split_keys,
)
from pyboinc.slave.calls.random_streams import Streams, generators_in, seed_for_call
from pyboinc.worker.own_files import Change, OwnFiles

MAX_TRIAL_SECONDS = 30
"""A trial that takes longer is ended, and only compared as far as it came."""

_MAX_PRINTED_BYTES = 1 << 20
"""How much of what a call prints the program shows."""

_PLAIN_VALUE_BYTES = 9
"""About how much of the output a number takes."""

_WITHOUT_MEMORY = (
    "there is not enough memory for this call: "
    "let it do less at once, or run fewer calls at a time, as by Executor(1)"
)


@dataclass
class LocalRunner:
    """Calls *function* for each call of a job, and *initializer* before them."""

    function: Callable[..., Any]
    initializer: Callable[[], object] | None
    streams: Streams
    state_folder: str
    """The ``.pyboinc`` of the job directory."""
    writable_folders: list[str]

    counts_named_files_as_read = True
    """Whether a call depends on files that its arguments name, even if nobody saw it read them."""

    def compute(
        self,
        own_files: OwnFiles | None = None,
        on_error: Callable[[BaseException], object] | None = None,
    ) -> None:
        """Do the calls of the present job; what they write stays in *own_files* until it counts.

        With *on_error*, which gets each exception, they are done in the program itself.
        """
        job = slave.current()
        if own_files:
            own_files.begin()
        keys, job_input = job.get_input()
        recorder = CallRecorder(os.path.dirname(self.state_folder), own_files)
        calls, _ = calls_and_attachments(job_input)
        if self.initializer is not None:
            self.initializer()
        records: list[CallRecord] = []
        output_bytes = 0
        for number, (key, content) in enumerate(zip(split_keys(keys), calls, strict=True)):
            slave.begin(CallInstance(job, number, len(calls)))
            self.streams.begin(key)
            record = self._do_call(content, key, recorder, on_error)
            printed = _take_printed() if on_error is None else ("", "")
            logged = own_files.logs.take() if own_files else {}
            reads, drawn = recorder.take(), self.streams.drawn()
            records.append(CallRecord(record.kind, record.value, reads, drawn, printed, logged))
            output_bytes += len(record.value) if type(record.value) is bytes else _PLAIN_VALUE_BYTES
            output_bytes += sum(map(len, logged.values()))
            if len(calls) > 1:
                job.fraction_done((number + 1) / len(calls))
            if output_bytes > job.max_output // 2 or (own_files and own_files.has_written()):
                break  # what a call writes belongs to it alone
        slave.begin(job)
        if job.alter_output is not None:  # an injected fault: a wrong result
            alter, job.alter_output = job.alter_output, None
            records = [_alter_result(record, alter) for record in records]
        file_changes = own_files.changes() if own_files else []
        job.return_output((self._encode_records(records, file_changes), {}))

    def _do_call(
        self,
        content: Any,
        key: bytes,
        recorder: CallRecorder,
        on_error: Callable[[BaseException], object] | None,
    ) -> CallRecord:
        """Do a call; return a record with only its result or exception."""
        function, arguments, keywords = self.function, content, {}
        try:
            if type(content) is bytes:
                function_path, arguments, keywords, states = load_call(content)
                function = load_saved(function_path) if function_path else self.function
                generators = generators_in((function, arguments, keywords)) if states else []
                for generator, state in zip(generators, states, strict=True):
                    seed_for_call(generator, state, key)
            if self.counts_named_files_as_read:
                recorder.note_arguments([*arguments, *keywords.values()])
            result = function(*arguments, **keywords)
            if is_plain(result):
                return CallRecord("plain", result)
            return CallRecord("result", _pickle_result(result))
        except BaseException as error:  # noqa: BLE001  # as a pool's worker does: it is the answer
            if isinstance(error, MemoryError):
                add_next_step(error, _WITHOUT_MEMORY)
            if on_error is not None:
                on_error(error)
            return CallRecord("raised", _pickle_exception(error))

    def _encode_records(
        self, records: list[CallRecord], file_changes: Sequence[Change]
    ) -> list[Any] | bytes:
        """Return just the results if there is nothing else to tell; otherwise all, sealed."""
        are_plain = all(record == CallRecord("plain", record.value) for record in records)
        if are_plain and not file_changes:
            return [record.value for record in records]
        return seal(self.state_folder, (records, file_changes))


class TrialRunner(LocalRunner):
    """Tries calls that are meant for volunteers, and ends them if they take too long."""

    counts_named_files_as_read = False

    def compute(
        self,
        own_files: OwnFiles | None = None,
        on_error: Callable[[BaseException], object] | None = None,
    ) -> None:
        """Record the function's surroundings, and do the present job under a time limit."""
        if on_error is None:
            signal.signal(signal.SIGALRM, _end_trial)
            signal.alarm(MAX_TRIAL_SECONDS)
            function, _, _ = unwrap(self.function)
            surroundings.write(function, self.initializer, slave.current().slot)
        super().compute(own_files, on_error)


class _TrialTimeout(BaseException):
    """Ends a call that is only tried."""


def _end_trial(*_: object) -> None:
    raise _TrialTimeout


def _take_printed() -> tuple[str, str]:
    """Return what was printed to stdout and stderr since the last time; both go to files."""
    return _take_text(1, sys.stdout), _take_text(2, sys.stderr)


def _take_text(descriptor: int, stream: Any) -> str:
    """Return what is in the file of a standard *stream*, and empty that."""
    stream.flush()
    size = os.fstat(descriptor).st_size
    if not size:
        return ""
    readable = os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY)
    text = os.read(readable, _MAX_PRINTED_BYTES).decode("utf-8", "replace")
    os.close(readable)
    os.ftruncate(descriptor, 0)
    left_out = size - _MAX_PRINTED_BYTES
    return f"{text}\n[... {left_out:,} bytes left out ...]\n" if left_out > 0 else text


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
    """Return a pickle of *error*, and of the text of its traceback."""
    trace = error.__traceback__
    error.__traceback__ = trace.tb_next if trace is not None else None
    traceback_text = "".join(traceback.format_exception(error))
    candidates: list[object] = []
    if isinstance(error, Exception):  # SystemExit would end the program without a word
        candidates = [error, _ExceptionFields(error, traceback_text)]
    for candidate in candidates:
        try:
            data = dumps((candidate, traceback_text))
            loads(data)
            return data
        except Exception:  # noqa: BLE001  # of the user's class
            continue
    last_line = traceback_text.rstrip().rpartition("\n")[2]
    return dumps((PyboincError(last_line), traceback_text))


class _ExceptionFields:
    """Is pickled in the place of an exception that can't be made from its own arguments."""

    def __init__(self, error: Exception, traceback_text: str) -> None:
        cls = type(error)
        self._fields = cls.__module__, cls.__qualname__, error.args, vars(error), traceback_text

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuild_exception, (self._fields,)
