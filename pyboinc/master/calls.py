"""Records the calls that a program makes, and checks that a restarted program repeats them.

Calls are numbered in the order in which the program makes them.  In an ordinary run each call is
appended to the spool.  When a restarted master replays its results, ``handle_result`` makes its
calls again.  Each of them must then be a recorded one: with the same slave, the same limits, and an
input of the same value.  The calls for one result may come in another order, as from a set.
"""

from __future__ import annotations

import operator
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from typing import Any

from pyboinc import codec
from pyboinc.app.bundle import FUNCTION_SUFFIX, Bundle, pack
from pyboinc.app.output_rules import load_app_rules
from pyboinc.app.user_classes import Classes
from pyboinc.config.limits import read_limits
from pyboinc.errors import RejectedResult, ReplayMismatch
from pyboinc.jobdir import OUTPUT, JobDirectory
from pyboinc.jobdir.compact import ProgramCalls
from pyboinc.jobdir.spool_and_journal import SpooledCall
from pyboinc.reuse.known_jobs import KnownJobs
from pyboinc.reuse.slave_versions import Versions

MODULES_OF_INPUTS = {
    b"numpy": ("numpy",),
    b"pyboinc.codec.tables": ("pandas", "pyboinc.codec.tables"),
}
"""What a slave has to import to read an input that has these bytes in it."""

_recording: list[Calls] = []
"""A stack; the last one records the calls that the program makes now."""


def current_calls() -> Calls | None:
    """Return what records the calls that the program makes now; None if it may make none."""
    return _recording[-1] if _recording else None


class Calls:
    """The calls that the program has made in this run, numbered from 0.

    ``position`` is the number that the next call gets.  If there is a recorded call with that
    number, the next call repeats it and must be the same.  ``include`` names files that are sent
    along with each slave.
    """

    def __init__(self, directory: JobDirectory, include: tuple[str, ...]) -> None:
        self._directory = directory
        self.include = include
        self._bundles: dict[str, Bundle] = {}
        self._functions: dict[str, Bundle] = {}
        self._notes: list[str] = []
        self._modules_of_inputs: dict[str, None] = {}
        self.classes = Classes(directory.path)
        self.position = 0
        self.phase = 1
        self._show_count: Callable[[int], object] | None = None
        self._known_jobs: KnownJobs | None = None
        self._end_of_repeated = 0
        self._jobs_to_repeat: dict[bytes, list[int]] = {}
        """The jobs that the present handler has made before, once their order was another one."""

    def record_call(self, slave: str, value: Any, limits: Mapping[str, Any]) -> int:
        """Record a call, or check it if it repeats a recorded one; return its number."""
        bundle = self.pack_slave(slave)
        limits = read_limits(limits) if limits else limits
        if self._show_count is not None:
            self._show_count(self.position)
        data = self.classes.encode(value, f"the input of call {self.position}")
        self._record_modules_of_input(data)
        spool, program = self._directory.spool, self._directory.program
        if self.position < len(program):
            return self._repeat_call(bundle.slave, limits, data)
        has_other_jobs = len(program) < len(spool)
        job = self._find_earlier_job(bundle, data, limits) if has_other_jobs else None
        if job is None:
            job = spool.append(bundle.slave, bundle.digest, self.phase, limits, data)
        return self.assign_job(job)

    def _repeat_call(self, slave: str, limits: Mapping[str, Any], data: bytes) -> int:
        """Check that a call is one that was recorded here; return its number."""
        program = self._directory.program
        recorded = self._directory.spool.call(program.job_of(self.position))
        if difference := self._difference(recorded, slave, limits, data):
            other = self._find_repeated(slave, limits, data)
            if other is None:
                raise ReplayMismatch(
                    f"call {recorded.sequence} differs from the recorded one: {difference}. A "
                    "restarted master must make the same calls again: seed random numbers, and do "
                    "not read the clock in handle_result. Mend that, or start anew with --fresh"
                )
            program.swap(self.position, other)
        self.position += 1
        return self.position - 1

    def continue_at(self, phase: int, position: int, repeated: int = 0) -> None:
        """Let the next call be number *position*, made in *phase*.

        So many calls are *repeated* then, in any order.  In a new phase slaves are packed again,
        because they may have changed.
        """
        if phase != self.phase:
            self._bundles.clear()
        self.phase = phase
        self.position = position
        self._end_of_repeated = position + repeated
        self._jobs_to_repeat = {}

    @contextmanager
    def recording(self, show: Callable[[int], object] | None = None) -> Iterator[None]:
        """Let the program make calls in this context, and record them here.

        *show* is called before each call with the number of calls so far.
        """
        _recording.append(self)
        self._show_count = show
        try:
            yield
        finally:
            self._show_count = None
            _recording.pop()

    def forget_bundles(self) -> None:
        """Pack slaves again at their next call, because the program may write files before it."""
        self._bundles.clear()

    def _find_earlier_job(
        self, bundle: Bundle, data: bytes, limits: Mapping[str, Any]
    ) -> int | None:
        """Return an earlier job that fits this call and no call before; None if there is none."""
        if self._known_jobs is None:
            directory = self._directory
            versions = Versions(directory)
            renamed = [slave for slave in directory.spool.archives if self._is_renamed(slave)]
            done_jobs = {
                outcome.sequence for outcome in directory.outcomes() if outcome.kind == OUTPUT
            }
            self._known_jobs = KnownJobs(
                directory.spool, directory.program, self.classes, versions, done_jobs, renamed
            )
        return self._known_jobs.take(bundle.slave, bundle.digest, data, limits)

    def _is_renamed(self, slave: str) -> bool:
        """Whether a slave that was called before has no file of that name any more."""
        return not (slave.endswith(FUNCTION_SUFFIX) or (self._directory.path / slave).exists())

    def pack_slave(self, slave: str) -> Bundle:
        """Return the archive of the program *slave*, packed and stored once in a run."""
        # If *slave* is no name at all, and perhaps not even hashable, pack() says what is wrong.
        bundle = self._bundles.get(slave) if isinstance(slave, str | os.PathLike) else None
        if bundle is None:
            bundle = pack(self._directory.path, slave, self.include)
            if not self._bundles:  # raises now if the rules are faulty, before any job is made
                load_app_rules(self._directory.path)
            self._directory.keep_bundle(bundle.digest, bundle.data, bundle.external)
            self._bundles[slave] = self._bundles[bundle.slave] = bundle
            self._notes += bundle.notes
            self.classes.add(bundle.modules)
        return bundle

    def store_function_bundle(self, bundle: Bundle) -> None:
        """Store an archive that was packed for a function, and let its classes travel."""
        self._directory.keep_bundle(bundle.digest, bundle.data, bundle.external)
        self._functions[bundle.slave] = bundle
        self.classes.add([*bundle.modules, "__main__"])

    def record_function_call(self, bundle: Bundle, data: bytes, limits: Mapping[str, float]) -> int:
        """Record a call of a function's archive with the input *data*; return its number."""
        self._record_modules_of_input(data)
        spool = self._directory.spool
        return self.assign_job(spool.append(bundle.slave, bundle.digest, self.phase, limits, data))

    def assign_job(self, job: int) -> int:
        """Let the next call of the program be this *job*; return the call's number."""
        self._directory.program.add(job, self.phase)
        self.position += 1
        return self.position - 1

    def take_notes(self) -> list[str]:
        """Return the notes that the user is to read before jobs are made, each only once."""
        notes, self._notes = list(dict.fromkeys(self._notes)), []
        return notes if self.position else ["make_calls made no calls: there is nothing to do"]

    def bundles(self) -> list[Bundle]:
        """Return the archives of all slaves and functions called so far."""
        return [*self._bundles.values(), *self._functions.values()]

    def slave_bundles(self) -> list[Bundle]:
        """Return the archives of the slaves that are files of the user's."""
        return list({bundle.slave: bundle for bundle in self._bundles.values()}.values())

    def record_slaves(self) -> None:
        """Record which slaves the program calls, and which modules have its classes."""
        record = self._directory.run_record
        record.slaves = sorted({*record.slaves, *self.slaves})
        record.modules = sorted({*record.modules, *self.modules})
        record.preload = list(dict.fromkeys([*record.preload, *self.preload]))
        self._directory.save(record)

    @property
    def slaves(self) -> list[str]:
        """The slave programs called so far."""
        return sorted({bundle.slave for bundle in self.bundles()})

    @property
    def modules(self) -> list[str]:
        """The local modules of the slave programs called so far."""
        return sorted({name for bundle in self.bundles() for name in bundle.modules})

    @property
    def preload(self) -> list[str]:
        """The modules of packages and of Python that the slaves and their inputs need."""
        imported = dict.fromkeys(name for bundle in self.bundles() for name in bundle.preload)
        return list(imported | self._modules_of_inputs)

    def keep_modules_of_inputs(self, modules: Iterable[str]) -> None:
        """Remember those of an earlier run's *modules* that inputs may need.

        This run does not read the inputs, and so does not find out by itself.
        """
        of_inputs = {name for names in MODULES_OF_INPUTS.values() for name in names}
        self._modules_of_inputs |= dict.fromkeys(name for name in modules if name in of_inputs)

    def _record_modules_of_input(self, data: bytes) -> None:
        """Record the packages that a slave needs to read an input."""
        for name, modules in MODULES_OF_INPUTS.items():
            package = modules[0]
            if package in sys.modules and package not in self._modules_of_inputs and name in data:
                self._modules_of_inputs |= dict.fromkeys(modules)

    def commit(self, anew: bool = False) -> None:
        """Commit all calls that were made so far (M4); if *anew*, they replace the earlier ones.

        The earlier ones hold until the last line is written.
        """
        directory, journal = self._directory, self._directory.journal
        directory.spool.sync()
        if anew:
            journal.begin_anew(directory.program)
        journal.commit_calls(self.phase, self.position)

    def drop_from(self, position: int) -> None:
        """Drop the calls from number *position* on, because their function did not finish."""
        journal = self._directory.journal
        self.position = position
        self._known_jobs = None  # the jobs that these calls took are free again
        self._directory.program.truncate(max(position, journal.calls))
        self._directory.spool.truncate(journal.jobs)

    def input_of(self, call: int) -> Any:
        """Return the input of call number *call* of the program."""
        spool = self._directory.spool
        return self.decode(spool.data(spool.call(self._directory.program.job_of(call))))

    def decode(self, data: bytes, budget: codec.Budget = codec.DEFAULT) -> Any:
        """Load an input or output; raises :class:`RejectedResult`."""
        return self.classes.decode(data, budget)

    def _difference(
        self, recorded: SpooledCall, slave: str, limits: Mapping[str, Any], data: bytes
    ) -> str | None:
        """Return in what a call differs from the *recorded* one; None if it is the same."""
        if recorded.slave != slave and not self._is_renamed(recorded.slave):
            return f"it called {recorded.slave} then, and {slave} now"
        if recorded.limits != limits:
            return f"its limits were {recorded.limits} then, and are {limits} now"
        recorded_data = self._directory.spool.data(recorded)
        if recorded_data != data and not self.classes.same(recorded_data, data):
            return self._input_difference(recorded_data, data)
        return None

    def _find_repeated(self, slave: str, limits: Mapping[str, Any], data: bytes) -> int | None:
        """Return which of the calls that the present handler still has to repeat is this one."""
        spool, program = self._directory.spool, self._directory.program
        if not self._jobs_to_repeat:
            for job in program.jobs(self.position, self._end_of_repeated):
                call = spool.call(job)
                key = _content_key(call.slave, call.limits, spool.data(call))
                self._jobs_to_repeat.setdefault(key, []).append(job)
        jobs = self._jobs_to_repeat.get(_content_key(slave, limits, data), [])
        while jobs:
            call_number = program.call_of(jobs.pop(0))
            if call_number is not None and call_number >= self.position:
                return call_number  # else it was in its place
        return None

    def describe_first_difference(self, before: ProgramCalls) -> str:
        """Say in what the first call differs from that of *before*, if people can't see it."""
        spool, program = self._directory.spool, self._directory.program
        old, new = spool.call(before.job_of(0)), spool.call(program.job_of(0))
        inputs = spool.data(old), spool.data(new)
        try:
            is_equal = old.slave == new.slave and bool(operator.eq(*map(self.decode, inputs)))
        except Exception:  # noqa: BLE001  # the user's __eq__ may raise anything, and arrays do
            return ""
        difference = self._input_difference(*inputs).partition(": ")[2] if is_equal else ""
        return f" (the first call's {difference})" if difference else ""

    def _input_difference(self, old: bytes, new: bytes) -> str:
        """Return a text that says which part of an input has another value now."""
        from pyboinc.app.differences import describe_difference

        try:
            difference = describe_difference(self.decode(old), self.decode(new), "input")
        except RejectedResult:  # the classes are others now
            difference = None
        return f"its input has another value now{f': {difference}' if difference else ''}"


def _content_key(slave: str, limits: Mapping[str, Any], data: bytes) -> bytes:
    """Return a hash that is the same for equal calls."""
    return sha256(f"{slave} {sorted(limits.items())} ".encode() + data).digest()
