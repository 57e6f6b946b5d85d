"""Executes the calls of one job on this computer, in a fork of the user's program.

Besides each call's result, the runner records what the call read, printed and wrote.  The program
uses this record to reproduce the side effects, and to decide in later runs whether the result is
still valid.
"""

from __future__ import annotations

import os
import signal
import sys
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pyboinc import slave
from pyboinc.executor.call_recorder import CallRecorder
from pyboinc.executor.exceptions import append_advice, error_from_traceback, rebuild_exception
from pyboinc.executor.pickles import dumps, load_saved_pickle, loads, seal
from pyboinc.executor.private_files.private_view import PrivateView
from pyboinc.executor.program_calls import PLAIN_VALUE_BYTES, CallRecord, is_plain, split_callable
from pyboinc.executor.surroundings import write_surroundings
from pyboinc.slave.calls.call_runner import CallInstance, calls_and_attachments, split_keys
from pyboinc.slave.calls.random_generators import generators_in
from pyboinc.slave.calls.random_streams import Streams, seed_for_call

MAX_TRIAL_SECONDS = 30
"""A trial is interrupted after this time, and only its finished calls are compared."""

_MAX_PRINTED_BYTES = 1 << 20
"""The most output per call and stream that is passed on to the program."""


def writable_directories(job_directory: Path) -> list[str]:
    return list(dict.fromkeys([os.path.realpath(job_directory), os.path.realpath(os.curdir)]))


@dataclass
class LocalRunner:
    """Runs a job: calls *initializer* once, then *function* for each of the job's calls."""

    function: Callable[..., Any]
    initializer: Callable[[], object] | None
    random_streams: Streams
    """Gives each call its own numbers from the program's random generators."""
    state_directory: str
    writable_directories: list[str]
    private_files: bool = True

    counts_named_files_as_read = True
    """Whether a file named in the arguments counts as read even if no read was observed."""

    was_interrupted = False

    def run_job(self, job: slave.Instance, view: PrivateView | None) -> int:
        """Execute the calls of *job*; *view* keeps their writes private until they are accepted."""
        if view:
            view.begin_job()
        records = self._execute_calls(job, view)
        slave.set_current(job)  # each call has made itself the current job
        if job.alter_output is not None:  # an injected fault: a wrong result
            alter, job.alter_output = job.alter_output, None
            records = [_alter_result(record, alter) for record in records]
        file_changes = view.take_changes() if view else []
        are_bare_values = all(record == CallRecord("plain", record.value) for record in records)
        if are_bare_values and not file_changes:
            job.return_output(([record.value for record in records], {}))
        else:
            job.return_output((seal(self.state_directory, (records, file_changes)), {}))
        return 0

    def _execute_calls(self, job: slave.Instance, view: PrivateView | None) -> list[CallRecord]:
        """Execute calls until none is left, the output is half full, or one writes a file."""
        keys, job_input = job.get_input()
        calls, _ = calls_and_attachments(job_input)
        recorder = CallRecorder(os.path.dirname(self.state_directory), view)
        recorder.install()
        if self.initializer is not None:
            self.initializer()
        records: list[CallRecord] = []
        output_bytes = 0
        for position, (key, content) in enumerate(zip(split_keys(keys), calls, strict=True)):
            slave.set_current(CallInstance(job, position, len(calls)))  # for progress reports
            self.random_streams.begin(key)
            kind, value = self._execute_call(content, key, recorder)
            printed, logged = self._take_printed(), view.logs.take() if view else {}
            seeds = self.random_streams.used_seeds()
            records.append(CallRecord(kind, value, recorder.end_call(), seeds, printed, logged))
            if len(calls) > 1:
                job.fraction_done((position + 1) / len(calls))
            output_bytes += len(value) if type(value) is bytes else PLAIN_VALUE_BYTES
            output_bytes += sum(map(len, logged.values()))
            # Ending the job after a write attributes all written files to its last call.
            has_written = view is not None and view.has_written()
            if has_written or output_bytes > job.max_output // 2 or self.was_interrupted:
                break
        return records

    def _execute_call(self, content: Any, key: bytes, recorder: CallRecorder) -> tuple[Any, Any]:
        try:
            if type(content) is bytes:
                function, arguments, keywords = self._unpickle_call(content, key)
            else:
                function, arguments, keywords = self.function, content, {}
            if self.counts_named_files_as_read:
                recorder.watch_arguments([*arguments, *keywords.values()])
            result = function(*arguments, **keywords)
            if is_plain(result):
                return "plain", result
            return "result", _pickle_result(result)
        except BaseException as error:  # noqa: BLE001  # passed on to the call's future
            self._on_error(error)
            return "raised", _pickle_exception(error)

    def _unpickle_call(self, content: bytes, key: bytes) -> tuple[Any, Any, Any]:
        """Return a call's function and arguments; reseed generators that other calls also got."""
        function_path, arguments, keywords, generator_states = loads(content)
        function = load_saved_pickle(function_path) if function_path else self.function
        if generator_states:
            generators = generators_in((function, arguments, keywords))
            for generator, state in zip(generators, generator_states, strict=True):
                seed_for_call(generator, state, key)
        return function, arguments, keywords

    def _on_error(self, error: BaseException) -> None:
        """Called with each exception that a call raises."""

    def _take_printed(self) -> tuple[str, str]:
        return _take_text(1, sys.stdout), _take_text(2, sys.stderr)


class TrialRunner(LocalRunner):
    """Runs a *trial*: a local test, under a time limit, of calls that are meant for volunteers."""

    counts_named_files_as_read = False

    def run_job(self, job: slave.Instance, view: PrivateView | None) -> int:
        signal.signal(signal.SIGALRM, self._interrupt)
        signal.alarm(MAX_TRIAL_SECONDS)
        plain_function, _, _ = split_callable(self.function)
        write_surroundings(plain_function, self.initializer, job.slot)
        return super().run_job(job, view)

    def _interrupt(self, *_: object) -> None:
        self.was_interrupted = True
        raise _TrialTimeout


class _TrialTimeout(BaseException):
    """Interrupts a call that exceeds the time limit of a trial."""


def _take_text(descriptor: int, stream: Any) -> str:
    stream.flush()
    size = os.fstat(descriptor).st_size
    if not size:
        return ""
    with open(f"/proc/self/fd/{descriptor}", "rb") as file:  # *descriptor* is write-only
        text = file.read(_MAX_PRINTED_BYTES).decode("utf-8", "replace")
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
        append_advice(error, "a result is copied: return plain values, such as a list")
        raise


def _pickle_exception(error: BaseException) -> bytes:
    """Pickle *error* with its traceback text, falling back to simpler forms if that fails."""
    if error.__traceback__ is not None:
        error.__traceback__ = error.__traceback__.tb_next  # hide the frame of `_execute_call`
    traceback_text = "".join(traceback.format_exception(error))
    if isinstance(error, Exception):  # SystemExit would end the program silently
        for candidate in (error, _ExceptionFields(error, traceback_text)):
            try:
                data = dumps((candidate, traceback_text))
                loads(data)  # some exceptions can be pickled, but not rebuilt
                return data
            except Exception:  # noqa: BLE001  # the user's class may raise anything
                continue
    return dumps((error_from_traceback(traceback_text), traceback_text))


class _ExceptionFields:
    """Pickled in place of an exception whose constructor does not accept its own ``args``."""

    def __init__(self, error: Exception, traceback_text: str) -> None:
        cls = type(error)
        self._fields = cls.__module__, cls.__qualname__, error.args, vars(error), traceback_text

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuild_exception, (self._fields,)
