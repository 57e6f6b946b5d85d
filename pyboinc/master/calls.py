"""Records the calls that a program makes, and checks that a restarted program repeats them.

A *call* is one ``pyboinc_call``.  Calls are numbered in order, and each is normally appended to the
*spool*, the on-disk log of job inputs.  When a restarted master replays its results,
``handle_result`` repeats its calls.  Each must match a recorded call in slave, limits and input,
but the calls for one result may come in a different order, as when iterating over a set.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from typing import Any

from pyboinc import codec
from pyboinc.app.bundle import FUNCTION_SUFFIX, Bundle, pack
from pyboinc.app.output_rules import load_user_rules
from pyboinc.app.user_classes import UserClasses
from pyboinc.config.limits import read_limits
from pyboinc.errors import RejectedResult, ReplayMismatch
from pyboinc.jobdir import OUTPUT, JobDirectory
from pyboinc.jobdir.compact import CallJobMap
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.reuse.known_jobs import KnownJobs
from pyboinc.reuse.package_versions import installed_versions
from pyboinc.reuse.slave_versions import Versions

MODULES_OF_INPUTS = {
    b"numpy": ("numpy",),
    b"pyboinc.codec.tables": ("pandas", "pyboinc.codec.tables"),
}
"""Maps a marker in an encoded input to the modules that a slave needs to decode it."""

_recording: list[Calls] = []
"""The stack of active recorders; the top one receives the program's calls."""


def current_calls() -> Calls | None:
    """Return the active recorder, or None if the program may not make calls right now."""
    return _recording[-1] if _recording else None


class Calls:
    """The calls that the program has made in this run, numbered from 0.

    ``position`` is the number of the next call.  If a call with that number is already recorded,
    the next call must repeat it.  ``include`` names extra files to send with each slave.  A
    *bundle* is the archive of a slave and its files.
    """

    def __init__(self, directory: JobDirectory, include: tuple[str, ...]) -> None:
        self._directory = directory
        self.include = include
        self._bundles_by_slave: dict[str, Bundle] = {}
        self._function_bundles: dict[str, Bundle] = {}
        self._notes: list[str] = []
        self._modules_of_inputs: dict[str, None] = {}
        self.classes = UserClasses(directory.path)
        self.position = 0
        self.phase = 1
        self._show_count: Callable[[int], object] | None = None
        self._known_jobs: KnownJobs | None = None
        self._end_of_repeated = 0
        self._jobs_to_repeat: dict[bytes, list[int]] = {}
        """The current handler's recorded jobs by content hash; built if calls are out of order."""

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
        has_unused_jobs = len(program) < len(spool)
        job = self._find_earlier_job(bundle, data, limits) if has_unused_jobs else None
        if job is None:
            job = spool.append(bundle.slave, bundle.digest, self.phase, limits, data)
        return self.assign_job(job)

    def _repeat_call(self, slave: str, limits: Mapping[str, Any], data: bytes) -> int:
        """Check that a replayed call matches a recorded one; return its number."""
        program = self._directory.program
        recorded = self._directory.spool.call(program.job_of(self.position))
        if difference := self._call_difference(recorded, slave, limits, data):
            matching_call = self._find_repeated(slave, limits, data)
            if matching_call is None:
                raise ReplayMismatch(
                    f"call {recorded.sequence} differs from the recorded one: {difference}. A "
                    "restarted master must make the same calls again: seed random numbers, and do "
                    "not read the clock in handle_result. Mend that, or start anew with --fresh"
                )
            program.swap(self.position, matching_call)
        self.position += 1
        return self.position - 1

    def continue_at(self, phase: int, position: int, repeated: int = 0) -> None:
        """Make the next call number *position* in *phase*.

        The next *repeated* calls replay recorded ones, in any order.  A new phase packs the slaves
        again, because they may have changed.
        """
        if phase != self.phase:
            self._bundles_by_slave.clear()
        self.phase = phase
        self.position = position
        self._end_of_repeated = position + repeated
        self._jobs_to_repeat = {}

    @contextmanager
    def recording(self, show: Callable[[int], object] | None = None) -> Iterator[None]:
        """Record the calls that the program makes inside this context.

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
        """Repack each slave at its next call, since the program may write files until then."""
        self._bundles_by_slave.clear()

    def _find_earlier_job(
        self, bundle: Bundle, data: bytes, limits: Mapping[str, Any]
    ) -> int | None:
        """Return an earlier job that matches this call and is not yet taken, or None."""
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
        """Whether the file of a previously called slave no longer exists under that name."""
        return not (slave.endswith(FUNCTION_SUFFIX) or (self._directory.path / slave).exists())

    def pack_slave(self, slave: str) -> Bundle:
        """Return the bundle of *slave*, packing and storing it on first use."""
        # *slave* may have the wrong type, even an unhashable one; pack() reports that.
        bundle = self._bundles_by_slave.get(slave) if isinstance(slave, str | os.PathLike) else None
        if bundle is None:
            bundle = pack(self._directory.path, slave, self.include)
            if not self._bundles_by_slave:
                # Report faulty validation rules before any job is created.
                load_user_rules(self._directory.path)
            self._directory.archives.add(bundle.digest, bundle.data, bundle.external)
            self._bundles_by_slave[slave] = self._bundles_by_slave[bundle.slave] = bundle
            self._notes += bundle.notes
            self.classes.add(bundle.modules)
        return bundle

    def store_function_bundle(self, bundle: Bundle) -> None:
        """Store the bundle of a function, and allow its classes in inputs and outputs."""
        self._directory.archives.add(bundle.digest, bundle.data, bundle.external)
        self._function_bundles[bundle.slave] = bundle
        self.classes.add([*bundle.modules, "__main__"])

    def record_function_call(self, bundle: Bundle, data: bytes, limits: Mapping[str, float]) -> int:
        """Record a call of a function's bundle with the input *data*; return its number."""
        self._record_modules_of_input(data)
        spool = self._directory.spool
        return self.assign_job(spool.append(bundle.slave, bundle.digest, self.phase, limits, data))

    def assign_job(self, job: int) -> int:
        """Map the program's next call to *job*; return the call's number."""
        self._directory.program.add(job, self.phase)
        self.position += 1
        return self.position - 1

    def take_notes(self) -> list[str]:
        """Return and clear the notes to show the user before jobs are submitted."""
        notes = list(dict.fromkeys(self._notes))
        self._notes.clear()
        return notes if self.position else ["make_calls made no calls: there is nothing to do"]

    def bundles(self) -> list[Bundle]:
        """Return the bundles of all slaves and functions called so far."""
        return [*self._bundles_by_slave.values(), *self._function_bundles.values()]

    def slave_bundles(self) -> list[Bundle]:
        """Return the bundles of slave programs only, without those of functions."""
        return list({bundle.slave: bundle for bundle in self._bundles_by_slave.values()}.values())

    def local_packages(self) -> dict[str, str]:
        """Return the versions of the packages that the slaves import, if they run locally."""
        if self._directory.run_record.backend != "local":
            return {}
        return installed_versions(name for slave in self.slave_bundles() for name in slave.external)

    def record_slaves(self) -> None:
        """Save in the run record which slaves were called and which modules they use."""
        record = self._directory.run_record
        record.slaves = sorted({*record.slaves, *self.slaves})
        record.modules = sorted({*record.modules, *self.modules})
        record.packages = self.local_packages() | record.packages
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
        """The third-party and standard modules that the slaves and their inputs need."""
        imported = dict.fromkeys(name for bundle in self.bundles() for name in bundle.preload)
        return list(imported | self._modules_of_inputs)

    def keep_modules_of_inputs(self, modules: Iterable[str]) -> None:
        """Carry over those of an earlier run's *modules* that decoding inputs may require.

        This run does not read the recorded inputs, so it cannot detect these modules itself.
        """
        of_inputs = {name for names in MODULES_OF_INPUTS.values() for name in names}
        self._modules_of_inputs |= dict.fromkeys(name for name in modules if name in of_inputs)

    def _record_modules_of_input(self, data: bytes) -> None:
        """Record the packages that a slave needs to read an input."""
        for marker, modules in MODULES_OF_INPUTS.items():
            package = modules[0]
            if package in sys.modules and package not in self._modules_of_inputs and marker in data:
                self._modules_of_inputs |= dict.fromkeys(modules)

    def commit(self, anew: bool = False) -> None:
        """Commit all calls made so far (step M4 in tests/steps.md).

        If *anew* is true, they replace the earlier calls once the last journal line is written.
        """
        directory, journal = self._directory, self._directory.journal
        directory.spool.sync()
        if anew:
            journal.begin_edition(directory.program)
        journal.commit_calls(self.phase, self.position)

    def drop_from(self, position: int) -> None:
        """Drop the calls from *position* on, because the function making them did not finish."""
        journal = self._directory.journal
        self.position = position
        self._known_jobs = None  # release the jobs that these calls took
        self._directory.program.truncate(max(position, journal.call_count))
        self._directory.spool.truncate(journal.job_count)

    def input_of(self, call: int) -> Any:
        """Return the decoded input of the call numbered *call*."""
        spool = self._directory.spool
        return self.decode(spool.data(spool.call(self._directory.program.job_of(call))))

    def decode(self, data: bytes, budget: codec.Budget = codec.DEFAULT) -> Any:
        """Load an input or output; raises :class:`RejectedResult`."""
        return self.classes.decode(data, budget)

    def _call_difference(
        self, recorded: SpooledCall, slave: str, limits: Mapping[str, Any], data: bytes
    ) -> str | None:
        """Describe how a call differs from the *recorded* one; return None if they match."""
        if recorded.slave != slave and not self._is_renamed(recorded.slave):
            return f"it called {recorded.slave} then, and {slave} now"
        if recorded.limits != limits:
            return f"its limits were {recorded.limits} then, and are {limits} now"
        recorded_data = self._directory.spool.data(recorded)
        if recorded_data != data and not self.classes.same(recorded_data, data):
            detail = self._input_difference(recorded_data, data)
            return "its input has another value now" + (f": {detail}" if detail else "")
        return None

    def _find_repeated(self, slave: str, limits: Mapping[str, Any], data: bytes) -> int | None:
        """Return the number of a matching call that the handler has yet to repeat, or None."""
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
                return call_number  # a lower number was already repeated
        return None

    def describe_first_difference(self, before: CallJobMap) -> str:
        """Describe how the first call differs from that in *before*, if they compare equal."""
        spool, program = self._directory.spool, self._directory.program
        old, new = spool.call(before.job_of(0)), spool.call(program.job_of(0))
        old_data, new_data = spool.data(old), spool.data(new)
        if old.slave != new.slave:
            return ""
        try:
            is_equal = bool(self.decode(old_data) == self.decode(new_data))
        except Exception:  # noqa: BLE001  # a user's __eq__ may raise anything; arrays do
            return ""
        difference = self._input_difference(old_data, new_data) if is_equal else None
        return f" (the first call's {difference})" if difference else ""

    def _input_difference(self, old: bytes, new: bytes) -> str | None:
        """Describe which part of an input has changed; return None if that is unknown."""
        # Imported here, because most runs never need it.
        from pyboinc.app.differences import describe_difference

        try:
            return describe_difference(self.decode(old), self.decode(new), "input")
        except RejectedResult:  # the classes have changed
            return None


def _content_key(slave: str, limits: Mapping[str, Any], data: bytes) -> bytes:
    """Return a hash that is the same for equal calls."""
    return sha256(f"{slave} {sorted(limits.items())} ".encode() + data).digest()
