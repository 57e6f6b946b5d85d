"""Runs and compares *trials*: test jobs that show whether a function will work on hosts.

The same calls run twice on this computer.  The *local* trial runs in a fork of the user's program.
The *remote* trial runs in a sandbox that has only what a host would receive.  Messages for the
user call the former "here" and the latter "there".

A trial is *cut short* if its time limit interrupts it.  A simulation *keeps* slots, so that it need
not repeat the same run (``simulated_trials.py``).
"""

from __future__ import annotations

import json
import math
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence, Set
from contextlib import AbstractContextManager, closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Any, NamedTuple

from pyboinc import codec
from pyboinc.config import Settings
from pyboinc.config.limits import limit_message
from pyboinc.config.soft_limits import is_soft, local_disk, local_memory
from pyboinc.errors import ConfigurationError, EncodeError, PyboincError, RejectedResult, SlaveError
from pyboinc.executor import simulation_hooks
from pyboinc.executor.job_output import JobOutput, Unpack, unseal_output
from pyboinc.executor.local.dependency_hashes import (
    PACKAGE_SEPARATOR,
    TYPE_OF,
    has_dependency_hashes,
    read_dependency_hashes,
)
from pyboinc.executor.local.job_server import SCRATCH_DIRECTORY
from pyboinc.executor.local.local_runner import MAX_TRIAL_SECONDS
from pyboinc.executor.local.trial_options import (
    BESIDE_LOCAL,
    READABLE_PATHS,
    VISIBLE_PATHS,
    TrialOptions,
)
from pyboinc.executor.local.trial_symptoms import read_symptoms
from pyboinc.executor.program_calls import PoolCall, encode_job_input
from pyboinc.executor.remote.program.definition_registry import LoadedClassRegistry
from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.executor.remote.results.host_pickles import load_pickles
from pyboinc.executor.remote.trials.background import suspend
from pyboinc.executor.remote.trials.sandbox_records import (
    COMMAND_PATHS,
    FOUND_BY_IMPORTS,
    FOUND_PROGRAMS,
    HIDDEN_PATHS,
    HOSTS_VIEW,
    STARTED_PROGRAMS,
    has_exited_early,
    read_imported_variables,
)
from pyboinc.executor.remote.trials.simulated_trials import (
    KeptRuns,
    is_up_to_date,
    keep_run,
    read_ending,
)
from pyboinc.jobs.jobdir.paths import ARCHIVES_DIRECTORY
from pyboinc.reuse.keys.object_keys import key_of
from pyboinc.shipping.analysis.send_policy import SendRules
from pyboinc.shipping.archive.packing import PackedArchive
from pyboinc.slave import OUTPUT
from pyboinc.slave.call_format import results_budget
from pyboinc.slave.gpus import NO_DEVICE
from pyboinc.slave.host_paths import restore
from pyboinc.slave.large_files import LARGE_FILES_DIRECTORY
from pyboinc.utils.credentials import hide_environment, redact
from pyboinc.utils.filesystem import disk
from pyboinc.utils.messages.formatting import excerpt, excerpt_line, shorten_list
from pyboinc.worker.local_gpus import device_for
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.slots import read_stderr
from pyboinc.worker.worker import EndedInstance, Worker, choose_isolation

SAMPLE_SECONDS = 2.0
"""The time budget for trying further calls after the first."""

_MAX_SHOWN_LENGTH = 10_000
_MAX_REDACTED_LENGTH = 100_000
"""Only this much of a result is searched for secrets, which takes minutes for megabytes."""

_ADDRESS_PATTERN = re.compile(r"0x[0-9a-fA-F]+")

_POLL_SECONDS = 0.05
_BRIEF_SECONDS = 0.3  # nothing is started beside a job until it has run for this long
_UNLIMITED_BUDGET = results_budget(sys.maxsize)
"""A decoding budget without a size limit.  Trials run here, so their outputs are trusted."""


class Trial(NamedTuple):
    """What one trial job did; its *output* is empty if it could not be completed here."""

    output: JobOutput
    dependency_hashes: dict[str, str]
    """Hashes of the variables and settings that the function may depend on, by name."""
    seconds: float
    stderr: str
    was_cut_short: bool = False
    roots: Sequence[str] = ()
    """The directories to which the ``root`` of a local trial's changes refers."""
    hidden_paths: Sequence[str] = ()
    """The user's absolute paths that a sandbox has blocked."""
    command_paths: Sequence[str] = ()
    """The absolute paths outside a sandbox that its calls have put into command lines."""
    started_programs: Sequence[str] = ()
    """The programs that Python code has started in a sandbox."""
    found_programs: Sequence[str] = ()
    """The programs that the calls have found with ``shutil.which``."""
    found_by_imports: Sequence[str] = ()
    """The programs that the script's import has found in that way."""
    imported_variables: Sequence[str] = ()
    """The variables to which the import in a GPU job's sandbox has given the program's value."""
    had_hosts_view: bool = False
    """Whether the kernel has hidden the user's files from a sandbox."""
    symptoms: Set[str] = frozenset()
    """The ``identity`` of each sign of trouble, such as a logged error, in a local trial."""

    @classmethod
    def empty(cls) -> Trial:
        return cls(JobOutput(), dependency_hashes={}, seconds=0.0, stderr="")

    @property
    def has_only_results(self) -> bool:
        return bool(self.output.results) and not self.output.exceptions

    @property
    def first_error(self) -> str:
        """The error of a call or of the whole job, in one line; empty if there was none."""
        if error := next(iter(self.output.exceptions.values()), None):
            return excerpt_line(redact(f"{type(error).__name__}: {error}"))
        return "" if self.output.results else excerpt_line(self.stderr.rpartition("\n")[2])


class TrialPair(NamedTuple):
    """Two trials of the same calls of the function *name*."""

    name: str
    local: Trial
    remote: Trial

    def describe_difference(self, only_at: Container[int] | None = None) -> str | None:
        """Describe the first call whose outcomes differ; return None if all agree.

        If *only_at* is given, only the calls at these positions in the job are compared.
        """
        local = self.local.output
        remote = self.remote.output
        if only_at is None and self.local.was_cut_short:
            # An interrupted call has no result to compare, so look only at remote failures.
            only_at = remote.exceptions
        # The local trial may have fewer results: its job ends after a call that writes files.
        for position in range(min(len(local.results), len(remote.results))):
            if only_at is not None and position not in only_at:
                continue
            if not _are_equal(local.result_or_error(position), remote.result_or_error(position)):
                return self._describe_call(position)
        return None

    def describe_refusal(self) -> str | None:
        """Say why a result could not be returned from the sandbox, if that is so."""
        local = self.local.output
        for position, error in self.remote.output.exceptions.items():
            has_result_here = position < len(local.results) and position not in local.exceptions
            if isinstance(error, EncodeError) and has_result_here:
                return str(error)
        return None

    def describe_visible_difference(self) -> str | None:
        """Like :meth:`describe_difference`, but ignore the internals of pickled objects."""
        local = self.local.output
        remote = self.remote.output
        positions = range(min(len(local.results), len(remote.results)))
        alike = {
            position
            for position in remote.pickles.keys() & positions
            if _look_alike(local.result_or_error(position), remote.result_or_error(position))
        }
        return self.describe_difference(set(positions) - alike if alike else None)

    def are_alike(self, job_directory: str) -> bool:
        """Whether the calls are known to return, raise and print the same in both trials."""
        local = self.local.output
        remote = self.remote.output
        are_complete = local.results and remote.results and not self.local.was_cut_short
        if not are_complete or local.exceptions.keys() != remote.exceptions.keys():
            return False
        return self.describe_difference() is None and all(
            record.printed[0] == restore(remote.report(position).stdout, job_directory)
            for position, record in enumerate(local.records[: len(remote.results)])
        )

    def differing_package_settings(self) -> list[tuple[str, str]]:
        """Return the module and name of each package variable that differs between the trials."""
        names = (name.partition(PACKAGE_SEPARATOR) for name in self._differing_dependencies())
        return [(module, variable) for module, separator, variable in names if separator]

    def portable_package_settings(self) -> list[tuple[str, str]]:
        """Return the differing settings that are safe to send untested: no paths, no stdlib."""
        return [
            (module, variable)
            for module, variable in self.differing_package_settings()
            if module.partition(".")[0] not in sys.stdlib_module_names
            and os.sep not in str(getattr(sys.modules.get(module), variable, os.sep))
        ]

    def differing_process_settings(self) -> list[str]:
        """Return the differing settings that cannot be sent, such as a numerical precision."""
        names = self._differing_dependencies()
        return [
            name for name in names if not (name.startswith(TYPE_OF) or PACKAGE_SEPARATOR in name)
        ]

    def has_same_type(self, variable: str) -> bool:
        """Whether a *variable*, such as ``__main__.RATE``, has one type in both trials."""
        local, remote = (trial.dependency_hashes for trial in (self.local, self.remote))
        return local.get(TYPE_OF + variable) == remote.get(TYPE_OF + variable)

    def _describe_call(self, position: int) -> str:
        error = self.remote.output.exceptions.get(position)
        if isinstance(error, EncodeError):
            return str(error)
        cause = error.__cause__ if error else None
        traceback = redact(cause.args[0].rstrip()) if cause else ""
        if isinstance(error, SlaveError):  # it names the cause itself
            return f"{self.name}() fails there: {error}\n{traceback}"
        if isinstance(error, OSError):  # no variable is to blame for a missing file
            return f"{self.name}() fails there: {excerpt_line(redact(str(error)))}\n{traceback}"
        if traceback:
            summary = excerpt_line(redact(f"{type(error).__name__}: {error}"))
            return f"{self.name}() fails there ({summary}){self._likely_cause()}\n{traceback}"
        here = _result_text(self.local.output, position)
        there = _result_text(self.remote.output, position)
        return f"{self.name}() gives {here} here, and {there} there{self._likely_cause()}"

    def _differing_dependencies(self) -> list[str]:
        local = self.local.dependency_hashes
        remote = self.remote.dependency_hashes
        return [name for name in local if name in remote and local[name] != remote[name]]

    def _likely_cause(self) -> str:
        names = [name for name in self._differing_dependencies() if not name.startswith(TYPE_OF)]
        if not names:
            return ""
        return (
            f", where {shorten_list(names)} has another value: set it outside "
            "the `if __name__` block, or pass it as an argument"
        )


def _are_equal(first: Any, second: Any) -> bool:
    """Whether two results are equal, by hash or, as equal tables may hash unequally, by value."""
    if isinstance(first, str) != isinstance(second, str):  # an error's text, and a large result
        return False
    if key_of(first) == key_of(second):
        return True
    classes = LoadedClassRegistry({})
    try:
        first_data = codec.encode(first, "a result", classes, _UNLIMITED_BUDGET)
        second_data = codec.encode(second, "a result", classes, _UNLIMITED_BUDGET)
        return codec.same_value(first_data, second_data, classes, _UNLIMITED_BUDGET)
    except (EncodeError, RejectedResult):
        return False


def _look_alike(first: Any, second: Any) -> bool:
    """Whether two results have equal data, and objects that are printed alike.

    Equal objects of a library may differ inside, in caches, counters and addresses.
    """
    try:
        if type(first) is not type(second):
            return False
        if isinstance(first, list | tuple):
            return len(first) == len(second) and all(map(_look_alike, first, second))
        if isinstance(first, dict) and first.keys() == second.keys():
            return all(_look_alike(first[key], second[key]) for key in first)
        if _are_equal(first, second):
            return True
        if codec.try_encode(first, codec.Registry({}), _UNLIMITED_BUDGET):
            return False
        return _ADDRESS_PATTERN.sub("", repr(first)) == _ADDRESS_PATTERN.sub("", repr(second))
    except Exception:  # noqa: BLE001  # a __repr__ failed, or a list contains itself
        return True


def _result_text(output: JobOutput, position: int) -> str:
    value = output.result_or_error(position)
    try:
        text = value if position in output.exceptions else repr(value)
        text = text[:_MAX_REDACTED_LENGTH]
        hidden = hide_environment(text)
        legend = "" if hidden == redact(text) else " (with $NAME for a variable's value)"
        return excerpt(hidden[:_MAX_SHOWN_LENGTH]) + legend
    except Exception:  # noqa: BLE001  # the user's __repr__ failed, or an int is too long to print
        return f"another {type(value).__name__}"


class OutOfMemory(PyboincError):
    """A trial has run out of memory on this computer.  The calls may still work on hosts."""


_time_limit: ContextVar[float] = ContextVar("time limit")


@contextmanager
def time_limit(seconds: float, may_exceed_trial: bool = False) -> Iterator[None]:
    """Give the current task's runs a time limit of *seconds*.

    The limit is at most ``MAX_TRIAL_SECONDS``, unless it *may_exceed_trial*.
    """
    token = _time_limit.set(seconds if may_exceed_trial else min(seconds, MAX_TRIAL_SECONDS))
    try:
        yield
    finally:
        _time_limit.reset(token)


def _seconds_allowed() -> float:
    return _time_limit.get(MAX_TRIAL_SECONDS)


@dataclass
class RunningTrial:
    """A trial job that *launcher* has started on *worker*."""

    launcher: TrialLauncher
    worker: Worker
    request: RunRequest
    is_sandboxed: bool
    _calls_began_at: float = field(default=math.inf, init=False)
    _ended: list[EndedInstance] = field(default_factory=list, init=False)

    def has_ended(self) -> bool:
        self._ended = self._ended or self.worker.reports()
        if not self._ended:
            self._check_time()
        return bool(self._ended)

    def _check_time(self) -> None:
        """Note that a local run is slow, or stop a sandbox that has reached its time limit."""
        now = time.monotonic()
        # A job writes these hashes just before its first call.
        if self._calls_began_at > now and has_dependency_hashes(self.request.slot):
            self._calls_began_at = now
        seconds = now - self._calls_began_at
        if not self.is_sandboxed:
            self.launcher.has_slow_calls |= seconds >= SAMPLE_SECONDS
            if self.launcher.on_slow_run and seconds >= SAMPLE_SECONDS:
                self.launcher.on_slow_run(seconds)
        elif self.launcher.stops_sandbox and seconds >= MAX_TRIAL_SECONDS:
            self.worker.close()
            self._ended = [
                EndedInstance(
                    "try", signal.SIGKILL, signal=True, reason="time limit", elapsed=seconds
                )
            ]

    def wait(
        self, meanwhile: Callable[[], object] = lambda: None, keep_at: Path | None = None
    ) -> Trial:
        """Return the trial; raise ``ConfigurationError`` if its job has failed.

        *meanwhile* is called from time to time, unless the job ends almost at once.  *keep_at* is
        the directory in which a simulation keeps this run.
        """
        quiet_until = time.monotonic() + _BRIEF_SECONDS
        while not self.has_ended():
            self.launcher.stop_if_requested()
            if time.monotonic() >= quiet_until:
                meanwhile()
            # Another task could overwrite a local run's TrialOptions before it has read them.
            may_suspend = self.is_sandboxed or self._calls_began_at < math.inf
            if not (may_suspend and suspend()):
                self.worker.wait(_POLL_SECONDS)

        launcher = self.launcher
        slot = self.request.slot
        trial = launcher.read_trial(slot, self._ended[0], self.is_sandboxed, launcher.unpack)
        if keep_at is not None:
            keep_run(keep_at, Path(slot), self._ended[0], launcher.function.state_directory)
        return trial


@dataclass
class TrialLauncher:
    """Runs trial jobs of *function*, calling *stop_if_requested* periodically while it waits.

    *unpack* turns a job's raw output into a :class:`JobOutput`.
    """

    function: RemoteFunction
    rules: SendRules
    settings: Settings
    max_output: int
    unpack: Unpack
    stop_if_requested: Callable[[], object]
    has_slow_calls: bool = field(default=False, init=False)
    """Whether any local run has taken longer than ``SAMPLE_SECONDS``."""
    stops_sandbox: bool = field(default=False, init=False)
    """Whether sandboxes are stopped at the time limit too, as the local run was cut short."""
    visible_paths: Sequence[str] | None = field(default=None, init=False)
    """If set, sandboxes get a host's view of the files, with these exceptions."""
    readable_paths: Set[str] = field(default=frozenset(), init=False)
    """The user's paths that a sandbox may read, as hosts that share the disk would."""
    local_symptoms: set[str] = field(default_factory=set, init=False)
    """The identities of the symptoms that any local run has had."""
    on_slow_run: Callable[[float], None] | None = field(default=None, init=False)
    """A callback that regularly gets the elapsed seconds of a slow local run."""
    kept: KeptRuns = field(default_factory=KeptRuns, init=False)

    @property
    def lacks_gpu(self) -> bool:
        return device_for(self.settings.limits) == NO_DEVICE

    def is_complete(self, local: Trial) -> bool:
        """Whether a *local* run has shown all that its calls do."""
        return not local.was_cut_short and (local.has_only_results or not self.lacks_gpu)

    def run_in_fork(
        self,
        calls: Sequence[PoolCall],
        named_directories: Sequence[str],
        meanwhile: Callable[[], object] = lambda: None,
        awaited_symptom: str = "",
    ) -> Trial:
        """Run *calls* in a fork of the program; it inherits all memory, so that is not limited.

        Their writes are discarded in the job and working directories, and in *named_directories*.
        *meanwhile* is called while waiting.  The run ends early if it shows the *awaited_symptom*.
        """
        overlaid = self.function.live.runner.writable_directories
        overlaid = list(dict.fromkeys([*overlaid, *map(os.path.realpath, named_directories)]))
        seconds = _seconds_allowed()
        limit = 0 if seconds == math.inf else int(seconds)  # 0 means no limit
        options = TrialOptions(overlaid, limit, awaited_symptom)

        place = self.kept.place_of_local_run(calls, options)
        if (trial := self._read_kept(place, is_sandboxed=False)) is None:
            options.save(self.function.state_directory)
            job_input = encode_job_input(self.function.name, calls, {})
            with self._start(self.function.local_archive, job_input, is_sandboxed=False) as running:
                trial = running.wait(meanwhile, keep_at=place)

        self.local_symptoms |= trial.symptoms
        if any(isinstance(error, MemoryError) for error in trial.output.exceptions.values()):
            raise OutOfMemory(self.function.name)
        was_cut_short = trial.seconds >= seconds
        self.has_slow_calls |= was_cut_short or trial.seconds >= SAMPLE_SECONDS
        self.stops_sandbox = was_cut_short and self.rules.grants_requests
        return trial._replace(was_cut_short=was_cut_short, roots=[*overlaid, os.sep])

    def run_in_sandbox(
        self,
        archive: PackedArchive,
        job_input: bytes,
        variables: Mapping[str, str] = {},
        place: Path | None = None,
    ) -> Trial:
        """Run a job as on a host, with these environment *variables*.

        *place* is the directory in which a simulation keeps this run, or has kept it already.
        """
        if kept := self._read_kept(place, is_sandboxed=True):
            return kept
        with self._start(archive, job_input, is_sandboxed=True, variables=variables) as running:
            return running.wait(keep_at=place)

    def _read_kept(self, place: Path | None, is_sandboxed: bool) -> Trial | None:
        """Return the run that a simulation has kept in *place*, if it is still valid."""
        if place is None or (ended := read_ending(place)) is None:
            return None

        def unpack(raw_output: Any) -> JobOutput:
            # A local run's output is signed, with a key that was kept beside it.
            if not is_sandboxed and isinstance(raw_output[0], bytes):
                return unseal_output(str(place), raw_output[0])
            return self.unpack(raw_output)

        try:
            trial = self.read_trial(str(place), ended, is_sandboxed, unpack)
        except RejectedResult:  # large results were stored in the earlier job directory
            return None
        if not is_up_to_date(trial.output, self.function.program.job_directory):
            return None
        self.kept.were_used = True
        return trial

    def start_beside_local_trial(
        self, archive: PackedArchive, job_input: bytes
    ) -> AbstractContextManager[RunningTrial]:
        """Start a sandbox whose job fails before it could disturb the local trial."""
        return self._start(archive, job_input, is_sandboxed=True, variables={BESIDE_LOCAL: "1"})

    def _directory_for(self, archive: PackedArchive) -> TemporaryDirectory[str]:
        parent = None
        # As on a host, large files must be hard links, which cannot lead to another file system.
        state = Path(self.function.state_directory)
        if archive.large and state.stat().st_dev != os.stat(gettempdir()).st_dev:
            parent = state / SCRATCH_DIRECTORY  # the next run removes what a kill leaves there
            disk.make_directory(parent)
        return TemporaryDirectory(prefix="pyboinc-try-", dir=parent, ignore_cleanup_errors=True)

    @contextmanager
    def _start(
        self,
        archive: PackedArchive,
        job_input: bytes,
        is_sandboxed: bool,
        variables: Mapping[str, str] = {},
    ) -> Iterator[RunningTrial]:
        """Start a trial job on a worker of its own, which is stopped when the block ends."""
        if simulation_hooks.on_trial_run:
            simulation_hooks.on_trial_run()
        sandbox = ["pyboinc.executor.remote.trials.trial_sandbox", *simulation_hooks.trial_modules]
        preload = sandbox if is_sandboxed else []
        isolation = choose_isolation(self.settings.isolation)
        variables = {**simulation_hooks.trial_variables, **variables}
        # An early sandbox starts before the comparison for which it is meant.
        if is_sandboxed and (self.visible_paths is not None or BESIDE_LOCAL in variables):
            variables[VISIBLE_PATHS] = json.dumps(list(self.visible_paths or ()))
        if is_sandboxed:
            variables[READABLE_PATHS] = json.dumps(sorted(self.readable_paths))
        memory = self.settings.limits.memory
        if BESIDE_LOCAL not in variables:  # two large calls at once might not fit
            memory = local_memory(memory)

        with (
            self._directory_for(archive) as temporary,
            closing(Worker(isolation, preload, variables=variables)) as worker,
        ):
            directory = os.path.realpath(temporary)  # as the job's own getcwd() will name it
            # For a local trial, the path must be the one in the job directory: by it, the keeper
            # finds the program copy that forks the job.
            path = Path(self.function.state_directory, ARCHIVES_DIRECTORY, f"{archive.digest}.zip")
            if is_sandboxed:
                path = Path(directory, ARCHIVES_DIRECTORY, path.name)
                path.parent.mkdir()
                path.write_bytes(archive.data)
                stored = Path(self.function.state_directory, LARGE_FILES_DIRECTORY)
                Path(directory, LARGE_FILES_DIRECTORY).symlink_to(stored)

            request = RunRequest(
                name="try",
                slot=f"{directory}/slot",
                archive=str(path),
                slave=archive.slave,
                input=job_input,
                time_limit=self._seconds_until_kill(is_sandboxed),
                memory=memory if is_sandboxed else math.inf,
                disk=local_disk(self.settings.limits.disk, os.path.dirname(directory)),
                max_output=self.max_output,
                cores=self.settings.cores,
                gpu=device_for(self.settings.limits),
            )
            worker.start(request)
            yield RunningTrial(self, worker, request, is_sandboxed)

    def _seconds_until_kill(self, is_sandboxed: bool) -> float:
        """Return the hard time limit, which allows for imports and uninterruptible C code."""
        seconds = _seconds_allowed()
        if seconds == math.inf:
            return self.settings.delay_bound
        return 2.0 * (MAX_TRIAL_SECONDS if is_sandboxed else seconds)

    def _limit_reached(self, ended: EndedInstance) -> str | None:
        name = {"memory limit": "memory", "disk limit": "disk"}.get(ended.reason or "")
        if name is None:
            return ended.reason and f"{ended.reason} reached"
        is_in_program = self.settings.origin(name) == "argument"
        return limit_message(name, getattr(self.settings, name), ended.used, is_in_program)

    def read_trial(
        self, slot: str, ended: EndedInstance, is_sandboxed: bool, unpack: Unpack
    ) -> Trial:
        """Read a job that has *ended* from its *slot*.

        Raise ``OutOfMemory`` or ``ConfigurationError`` if the job as a whole has failed.
        """
        trial = Trial(
            output=JobOutput(),
            dependency_hashes=read_dependency_hashes(slot),
            seconds=ended.elapsed,
            stderr=redact(read_stderr(slot).rstrip()),
            hidden_paths=HIDDEN_PATHS.read(slot),
            command_paths=COMMAND_PATHS.read(slot),
            started_programs=STARTED_PROGRAMS.read(slot),
            found_programs=FOUND_PROGRAMS.read(slot),
            found_by_imports=FOUND_BY_IMPORTS.read(slot),
            imported_variables=read_imported_variables(slot),
            had_hosts_view=bool(HOSTS_VIEW.read(slot)),
            symptoms=read_symptoms(slot),
        )

        # The interruption fails the whole job if it comes during the pool's initializer.
        was_interrupted = not is_sandboxed and ended.elapsed >= _seconds_allowed()
        if ended.reason == "time limit" or (ended.exit_status and was_interrupted):
            return trial._replace(stderr="")
        if has_exited_early(slot):
            return trial
        if self._is_out_of_memory(ended):
            raise OutOfMemory(self.function.name)
        # The pool's initializer may fail only because it finds no GPU.
        if ended.exit_status and (ended.reason or not self.lacks_gpu):
            status = f"it ends with {'signal' if ended.signal else 'exit code'} {ended.exit_status}"
            cause = ended.slot_error or self._limit_reached(ended) or trial.stderr or status
            raise ConfigurationError(f"{self.function.name}() fails as a volunteer's job: {cause}")

        output = Path(slot, OUTPUT)
        if ended.exit_status or not output.exists():
            return trial
        raw_output = codec.decode(output.read_bytes(), codec.Registry({}), _UNLIMITED_BUDGET)
        unpacked = unpack(raw_output)
        if self.settings.trust_results:
            unpacked = load_pickles(unpacked, self.function.program.job_directory)
        return trial._replace(output=unpacked)

    def _is_out_of_memory(self, ended: EndedInstance) -> bool:
        if ended.reason is None:  # the kernel ends a process in this way when memory runs out
            return ended.signal and ended.exit_status == signal.SIGKILL
        return ended.reason == "memory limit" and is_soft("memory", self.settings.limits.memory)
