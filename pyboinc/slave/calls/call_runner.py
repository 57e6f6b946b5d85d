"""Runs the function calls that an ``Executor`` packed into one job, on a host.

It imports the user's script from the signed archive, and runs the calls in order.  If the job takes
too long, its output grows too large or the program asks for it, it ends early.  The remaining calls
then go into new jobs.
"""

from __future__ import annotations

import errno
import os
import pickle
import sys
from contextlib import closing
from typing import Any, Callable, Mapping, Sequence

from pyboinc import slave
from pyboinc.errors import SlaveError
from pyboinc.slave import job_environment
from pyboinc.slave.call_format import Call, calls_and_attachments, split_keys
from pyboinc.slave.calls import (
    CALL_RAISED_EVENT,
    DEFINITIONS_FILE,
    IMPORTED_EVENT,
    STATE_FILE,
    VARIABLES_FILE,
    UnsuitableHost,
    update_file,
)
from pyboinc.slave.calls.by_value import VariableReader
from pyboinc.slave.calls.call_decoder import CallDecoder, CheckpointDecoder
from pyboinc.slave.calls.call_instance import CallInstance
from pyboinc.slave.calls.files.call_files import DeclaredFiles, attached_directories, attached_limit
from pyboinc.slave.calls.files.input_files import (
    make_directories,
    require_signed_code,
    write_files,
)
from pyboinc.slave.calls.files.written_files import AllWrittenFiles
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.job_values import JobValues, UnsignedInput
from pyboinc.slave.calls.observers.call_observer import CallObserver
from pyboinc.slave.calls.observers.missed_programs import HostLacksPrograms
from pyboinc.slave.calls.observers.shims import Shims
from pyboinc.slave.calls.observers.symptoms import CallSymptoms
from pyboinc.slave.calls.overrun_watch import OverrunWatch
from pyboinc.slave.calls.recovery import Recovery, SavedCall, prepare_slot
from pyboinc.slave.calls.results.call_messages import CallMessages
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.calls.results.call_results import CallResults
from pyboinc.slave.calls.results.calls_output import CallsOutput
from pyboinc.slave.calls.script import ImportedProgram, as_import_error
from pyboinc.slave.calls.state_checks import StateChecker
from pyboinc.slave.calls.worker_name import name_as_worker
from pyboinc.slave.current_call import CurrentCall
from pyboinc.slave.files import read_bytes
from pyboinc.slave.files_left import describe_files_left
from pyboinc.slave.needed_programs import exit_for_missing
from pyboinc.slave.raised_calls import IMPORT_FAILED, report_raised_calls
from pyboinc.slave.random_streams import move_into_closure, restore_states
from pyboinc.slave.system_libraries import libraries_behind
from pyboinc.slave.users_programs import require_programs

_HOST_ERRORS = (ImportError, MemoryError, UnsuitableHost, UnsignedInput)
"""Errors that are not the call's fault: they fail the job, so that another host retries it."""

_DISK_FULL_ERRORS = (errno.ENOSPC, errno.EDQUOT)
_FULL_DISK_BYTES = 1 << 20


def run_calls(job: slave.Instance, job_input: tuple[bytes, Any], archive: str) -> Any:
    """Run the calls in *job_input*, and return the job's output.

    This module is sent in the archive.  *job* is created by the PyBOINC in the host's app version,
    which may be years older, so it may lack recently added methods.
    *archive* is the directory of the unpacked archive.
    """
    slot = os.path.abspath(job.slot)
    if not job_environment.is_set_up():  # the app version is from an earlier release
        job_environment.set_up(slot)
    program = ImportedProgram(archive, os.path.abspath(f"{job.slot}/{slave.FILES_DIRECTORY}"))
    Shims(slot).remove()  # an interrupted attempt may have left these scripts on PATH
    if sent_path := program.manifest["environment"].get("PATH"):
        job_environment.add_variables({"PATH": sent_path}, requested=())
    require_programs(archive, slot, program.manifest.get("other_pythons", ()))
    try:
        return _run_program(job, job_input, program, slot)
    except HostLacksPrograms as error:  # only now is stderr no longer captured
        exit_for_missing(error.args)
    except ImportError as error:
        os.write(2, f"\n{IMPORT_FAILED}{type(error).__name__}\n".encode())
        raise


def _run_program(
    job: slave.Instance, job_input: tuple[bytes, Any], program: ImportedProgram, slot: str
) -> Any:
    keys, packed_calls = job_input
    calls, attachments = calls_and_attachments(packed_calls)
    options = JobOptions.of(attachments)
    values = JobValues(program.archive, attachments)
    require_signed_code(attachments, program, values)

    resumed = prepare_slot(job, len(calls), program.root)
    program.is_resumed = resumed is not None

    current = CurrentCall(slot, len(calls))
    observer = CallObserver(slot, program, attachments)
    observer.install()
    has_checkpoint = resumed is not None and resumed.has_checkpoint
    messages = CallMessages(job.slot, options, program.paths, has_checkpoint)

    with closing(messages), closing(values), closing(observer), closing(current):
        program.import_modules()  # first, because the pickles refer to these modules
        name_as_worker()  # after the import, which the program has run as MainProcess
        runner = _CallRunner(job, program, attachments, values, options, observer, messages)
        runner.run_initializer()
        last_index = runner.run(calls, keys, resumed, current)
    return runner.finish(last_index)


class _CallRunner:
    """Loads the function of an imported *program*, and runs one job's calls with it."""

    def __init__(
        self,
        job: slave.Instance,
        program: ImportedProgram,
        attachments: Mapping[str, bytes],
        values: JobValues,
        options: JobOptions,
        observer: CallObserver,
        messages: CallMessages,
    ) -> None:
        self._job = job
        self._program = program
        self._attachments = attachments
        self._values = values
        self._options = options
        self._observer = observer
        self._messages = messages
        # Calls that have lacked something are sent again, so the server must not count them.
        self._to_be_resent: set[int] = set()

        load_plain_data = CallDecoder(program, (), {}, values).persistent_load
        self._reader = VariableReader(program.directory, load_value=load_plain_data)
        expected = self._reader.load(self._read(STATE_FILE))
        self._state = StateChecker(expected, {*program.module_names, "__mp_main__"})
        self._state.replace_differences(self._reader)
        self._function, self._initializer = self._load(VARIABLES_FILE)
        for number in range(expected.update_count):
            self._load(update_file(number), needs_owners=False)
        definitions, installed_classes = self._load(DEFINITIONS_FILE)
        self._state.finish(self._reader)
        self._random_streams = self._reader.streams(program.manifest["generator_states"])
        # Under the setting `keep_generators`, these states are restored, and nothing is reseeded.
        self._kept_states = program.manifest.get("kept_states")
        restore_states(self._kept_states or {})
        messages.configure_logging()

        write_files(attachments, options.executable, program)
        make_directories(attached_directories(attachments), program)

        self._decoder = CallDecoder(program, installed_classes, definitions, values)
        self._checkpoint_classes = CheckpointDecoder(
            program, installed_classes, definitions, values
        )

        collector = AllWrittenFiles if options.returns_any_file else DeclaredFiles
        self._files = collector(program, observer.writes, attachments)
        max_output = min(job.max_output, attached_limit(attachments))
        self._results = CallResults(program, installed_classes, max_output)
        self._output = CallsOutput(self._results, self._files)

        self._symptoms = CallSymptoms(program.module_names, program.root)
        if options.reports:
            self._symptoms.install()

    def _load(self, member: str, needs_owners: bool = True) -> Any:
        """Unpickle an archive *member*, and assign the global variables that it contains."""
        imported = self._program.manifest.get("imported_variables")
        return self._reader.load_and_assign(self._read(member), imported, needs_owners)

    def _read(self, member: str) -> bytes:
        data = read_bytes(f"{self._program.archive}/{member}")
        if data.startswith(pickle.PROTO):
            return data
        with self._values.open(data.decode()) as file:  # it is large, so the member only names it
            return file.read()

    def run_initializer(self) -> None:
        """Run the pool's initializer, if there is one."""
        sys.audit(IMPORTED_EVENT)
        with self._observer.watching_initializer(), self._state.watching():
            if self._initializer is not None:
                self._random_streams.run_initializer(self._initializer, self._program.module_names)

    def run(
        self, calls: Sequence[Call], keys: bytes, resumed: SavedCall | None, current: CurrentCall
    ) -> int:
        """Run *calls* until all are done or the job must end; return the index of the last one."""
        job = self._job
        observer = self._observer
        self._files.begin_calls()
        watch = OverrunWatch(self._attachments)
        recovery = Recovery(job.slot, self._program.root, self._output, observer.writes)
        first = recovery.restore(resumed, len(calls) == 1 or self._options.is_untimed)

        has_raised = False
        directory = os.getcwd()
        for index, key in enumerate(split_keys(keys)[first:], first):
            os.chdir(directory)  # a call that lacked a file was stopped before it could return here
            current.begin(index, has_raised)
            instance = CallInstance(
                job, index, len(calls), self._checkpoint_classes, recovery.on_checkpoint
            )
            self._begin_call(instance, key)
            try:
                own_function, args, kwargs = self._decoder.decode_call(calls[index], key)
                function = own_function or self._function or _call_first_argument
                move_into_closure(function, kwargs)
                with recovery.running(index), observer.watching_call(), self._state.watching():
                    result = function(*args, **kwargs)
                is_added = self._output.add_result(index, result)
            except BaseException as error:  # sent back to the caller, as in any pool
                if self._is_fault_of_host(error):
                    raise
                self._add_exception(index, error)
                is_added = has_raised = True
            finally:
                report = self._messages.end_call()

            observer.writes.require_valid_names()
            if not is_added:
                break  # the submitting program puts this call into a new job
            self._add_report(index, report)
            if len(calls) > 1:
                job.fraction_done((index + 1) / len(calls))
                must_stop = watch.end_call(len(calls) - index - 1) or current.must_stop()
                if must_stop or self._output.must_end_job() or observer.has_read_placeholder:
                    break  # the submitting program puts the remaining calls into new jobs
        return index

    def _is_fault_of_host(self, error: BaseException) -> bool:
        """Whether *error* must fail the job.  A missing system library is reported instead."""
        is_reported = self._options.reports and bool(libraries_behind(error))
        return isinstance(error, _HOST_ERRORS) and not is_reported

    def _begin_call(self, instance: CallInstance, key: bytes) -> None:
        slave.set_current(instance)
        if self._kept_states is None:
            self._random_streams.begin(key)  # reseeds the program's random generators
        self._observer.writes.begin_call()
        self._messages.begin_call()
        self._symptoms.begin_call()

    def _add_exception(self, index: int, error: BaseException) -> None:
        """Record *error* as the outcome of the call *index*, unless a full disk has caused it."""
        _fail_if_disk_is_full(error, self._job.slot)
        if self._options.reports:
            error = as_import_error(error)
        sys.audit(CALL_RAISED_EVENT, error)
        self._symptoms.on_exception(error)
        self._output.add_exception(index, error)
        if isinstance(error, SlaveError) and self._options.stops_at_miss:
            self._to_be_resent.add(index)

    def _add_report(self, index: int, report: CallReport) -> None:
        report = self._observer.add_to(report)
        if self._options.reports:
            report = report._replace(symptoms=self._symptoms.end_call())
        self._output.add_report(index, report)
        if report.missing_programs:
            self._to_be_resent.add(index)

    def finish(self, last_index: int) -> Any:
        """Write the job's reports to stderr, and return its output."""
        self._files.end_calls(last_index)
        value = self._output.finish()
        report_raised_calls(self._results.describe_exceptions(self._to_be_resent))
        files = self._files
        left = files.names_left()
        undeclared = [] if self._options.returns_any_file else left
        sys.audit("pyboinc.uses", "outputs", undeclared)  # for the simulator
        warning = describe_files_left(left, is_slave=False, reason=files.reason_left)
        report = self._observer.unsent.report()._replace(undeclared=undeclared)
        report._replace(with_host_paths=files.names_with_host_paths(), left_warning=warning).write()
        return value


def _fail_if_disk_is_full(error: BaseException, slot: str) -> None:
    """Fail the whole job, so that another host retries it, if a full disk caused *error*.

    A library or a subprocess may report a full disk by any exception, so the disk is examined too.
    """
    from shutil import disk_usage

    if isinstance(error, OSError) and error.errno in _DISK_FULL_ERRORS:
        raise error
    usage = disk_usage(slot)
    if usage.total and usage.free < _FULL_DISK_BYTES:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)) from error


def _call_first_argument(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Serve as the job's function if each call brings a callable object as its first argument."""
    return function(*args, **kwargs)
