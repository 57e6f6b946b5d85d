"""Keeps the job directory for a program's pools: its lock, its settings and its list of jobs.

For a pool, a phase is one busy period: it begins when the master locks the job directory, and ends
when it runs out of calls and releases the lock.  ``MasterBatch``, which ordinary masters use too,
writes the spool and the journal so that they survive a crash.  It treats each job as a single call,
so ``batch.calls`` and the journal count jobs, not the pool's calls.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from subprocess import CompletedProcess
from typing import TYPE_CHECKING, Any

from pyboinc.backends.finding import find_backend
from pyboinc.errors import ConfigurationError, DirectoryBusy, PyboincError
from pyboinc.jobs.backend_api import Backend
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.archive_store import write_if_changed
from pyboinc.jobs.jobdir.compact import CallJobMap
from pyboinc.jobs.jobdir.run_record import EXECUTOR_ORIGIN
from pyboinc.master.batch import BatchOwner, MasterBatch
from pyboinc.master.caller import Caller, arguments_if_running
from pyboinc.master.calls import CallRegistrar
from pyboinc.master.outdated_results import mention_outdated_results
from pyboinc.master.reporting.notes import notes_on_hosts
from pyboinc.master.resuming.program_variables import ProgramVariables
from pyboinc.pools.cache.earlier_results import EarlierResults
from pyboinc.pools.cache.result_matcher import ReusePolicy
from pyboinc.pools.cache.run_outputs import RunOutputs
from pyboinc.pools.cache.stored_jobs import StoredArchive
from pyboinc.pools.ctrl_c import CTRL_C
from pyboinc.pools.dispatch.pending_jobs import PendingJobs
from pyboinc.pools.dispatch.questions import note_after_crash, note_on_unused_results
from pyboinc.pools.job_output import JobOutput, unpack_output
from pyboinc.pools.signatures import create_secret_key
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports
from pyboinc.utils.filesystem import disk
from pyboinc.utils.messages.log import say
from pyboinc.worker import copy_socket

if TYPE_CHECKING:
    from pyboinc.pools.remote.results.host_pickles import HostPickles

_WORKER_COUNTS_FILE = "worker_counts"


class PoolBatch(MasterBatch):
    """The batch of the pools in the job directory *path*, with the settings in *arguments*.

    If something else, such as a ``pyboinc_master`` call, has changed the batch while the pools were
    idle, they get a new object of this class.  *previous* is then the old one.
    """

    def __init__(
        self,
        path: Path,
        arguments: Mapping[str, Any],
        caller: Caller,
        owner: BatchOwner,
        previous: PoolBatch | None = None,
    ) -> None:
        super().__init__(path, arguments, caller, owner, is_pool=True)
        self.arguments = arguments
        self.worker_counts: dict[str, int] = (
            previous.worker_counts if previous else self._load_worker_counts()
        )
        """The number of workers reported to the program, by a call's cores and GPUs.  The program
        may split its work by that number, so a resumed run must get the same one."""
        self._jobs: PendingJobs | None = previous._jobs if previous else None
        self.is_open = False
        """Whether the backend has been opened with the current settings."""
        self._must_cancel_uncalled = True
        self.runs_in_place: bool | None = None
        """Whether calls may run in place; None until :meth:`decide_on_place`."""
        self._has_mentioned_reseeding: bool = bool(previous and previous._has_mentioned_reseeding)

    def _load_worker_counts(self) -> dict[str, int]:
        if not self.settings.fresh:
            with suppress(OSError, ValueError):
                return dict(json.loads((self.directory.state / _WORKER_COUNTS_FILE).read_bytes()))
        return {}

    def save_worker_counts(self) -> None:
        if self.worker_counts and self.is_open:
            data = json.dumps(self.worker_counts).encode()
            write_if_changed(self.directory.state / _WORKER_COUNTS_FILE, data)

    @property
    def jobs(self) -> PendingJobs:
        assert self._jobs is not None, "the batch is not open"
        return self._jobs

    def decide_on_place(self) -> bool:
        """Return whether calls may run in place.  The first call asks the hosts."""
        if self.runs_in_place is None:
            self.runs_in_place = self._do_hosts_share_disk() and self._has_no_quorum()
            if self.runs_in_place:  # a backup instance would only wait for the first one to end
                self.settings = self.settings.with_values({"max_backups": 0}, "argument")
        return self.runs_in_place

    def _do_hosts_share_disk(self) -> bool:
        if not self.settings.lends_computers:
            return False
        # The answer is needed to prepare a function's first call, before the batch is open.
        with self._temporary_backend() as backend:
            return backend.hosts_share_disk()

    def backend_for_query(self) -> AbstractContextManager[Backend]:
        """Return a backend that can be asked about its hosts, even before the batch is open."""
        if self.is_open and self.settings.lends_computers and self.directory.master_lock.is_held:
            return nullcontext(self.backend)  # closing a second one would release the computers
        return self._temporary_backend()

    @contextmanager
    def _temporary_backend(self) -> Iterator[Backend]:
        """Open a separate backend for a query, with the directory's lock if it needs that."""
        settings = self.settings
        path = self.directory.path
        read_only = not settings.lends_computers  # a read-only backend never waits for its server
        with closing(JobDirectory(path, read_only=read_only)) as directory, _advising_on_busy():
            if not (read_only or self.directory.master_lock.is_held):
                directory.lock(create_new_and_old=False)
                with suppress(PyboincError):  # opening the batch reports it, or starts afresh
                    directory.load()
            with closing(find_backend(settings.backend)(directory, settings)) as backend:
                yield backend

    def _has_no_quorum(self) -> bool:
        """Whether each job runs only once.  If not, tell the user that files are copied."""
        if self.settings.limits.quorum > 1:
            say("pyboinc: with a quorum, each instance gets its own copy of a call's files")
        return self.settings.limits.quorum == 1

    def end_run_in_place(self) -> None:
        """Revoke all permits, so that no host keeps running, and delete the saved program state."""
        if self.runs_in_place and self._jobs is not None:
            from pyboinc.pools.in_place.permits import Permits  # see host_route.py

            with suppress(PyboincError), closing(JobDirectory(self.directory.path)) as directory:
                if directory.state.is_dir():
                    directory.master_lock.acquire()  # without it, the permits may be another run's
                    permits = Permits(directory.path)
                    permits.revoke(permits.sequences())
                    disk.remove_tree(directory.paths.private_lab.programs)

    def unpack(self, raw_output: Any) -> JobOutput:
        return unpack_output(self.directory, self.calls.classes.decode, raw_output)

    def _allow_classes(self, archive: StoredArchive) -> None:
        self.calls.classes.add_installed(archive.import_classes())

    def adopt_settings(self, other: PoolBatch) -> None:
        """Run the next phases with the settings of *other*, which has not been opened.

        The numbering of phases continues, so that the journal lists the jobs of all pools.
        """
        backend = self.directory.run_record.backend
        if other.settings.backend != backend:
            in_notebook = "" if self.caller.program else " (in a notebook also: fresh=True)"
            raise ConfigurationError(
                f"the jobs in {self.directory.path} belong to the backend {backend!r}; give this "
                f"pool that backend, or a directory of its own: directory=...{in_notebook}"
            )
        self.close()
        self.arguments = other.arguments
        self.settings = other.settings
        self.runs_in_place = None
        self.display = other.display
        self.calls = CallRegistrar(self.directory, other.settings.include, other.calls.guard)
        self.is_open = False

    def lock_directory(self) -> None:
        """Lock the job directory for the phase that has just begun."""
        with _advising_on_busy():
            if self.is_open:
                self.directory.master_lock.resume()
            else:
                self._open_directory()

    def _open_directory(self) -> None:
        directory = self.directory
        previous = self._jobs
        # Setting the batch aside would also discard the results of this run's earlier pools.
        is_fresh_from_now = previous is not None and self.settings.fresh
        if is_fresh_from_now:
            self.settings = self.settings.with_values({"fresh": False}, "argument")
        directory.close()  # it is open if only the settings are new
        self.open()
        if previous is None:
            self._stop_earlier_run_in_place()
        pickles = self._check_hosts_for_pickles()
        self.is_open = True
        self.save_worker_counts()

        self.calls.classes.add_installed([CompletedProcess])  # see `Definitions.classes`
        previous_results = None if previous is None else previous.earlier
        earlier = EarlierResults(directory, self.unpack, previous_results)
        if pickles is not None:
            earlier.stored.load_pickles = pickles.load_if_trusted
        earlier.stored.allow_classes = self._allow_classes
        outputs = RunOutputs(self.run) if previous is None else previous.policy.outputs
        trusts_unchanged = self.settings.reuse == "trust" and not self.settings.fresh
        policy = ReusePolicy(earlier, self.run, outputs, self.trusts_old_results, trusts_unchanged)
        if not (policy.may_reuse or self.run.record or self.settings.fresh):
            self.show_notes(note_on_unused_results(self))

        if self.phase == 1:
            create_secret_key(directory.state)
            copy_socket.forget_addresses(str(directory.state))
            self._jobs = PendingJobs(self, policy)
            self._jobs.jobs_of_earlier_masters = (
                set() if previous is None else previous.jobs_of_run()
            )
        else:
            self.jobs.policy = policy
        if is_fresh_from_now:
            self._discard_unused_results()
        self.outcomes.unpack = self.unpack
        self.outcomes.check = self.jobs.check_output

    def _stop_earlier_run_in_place(self) -> None:
        """Wait for the in-place jobs of an earlier run to stop, if it has left traces of any."""
        paths = self.directory.paths.private_lab
        if any(path.exists() for path in (paths.jobs, paths.programs, paths.checkpoints)):
            with unshadowed_imports():  # a local pool loads no code for hosts
                from pyboinc.pools.dispatch.in_place_queue import stop_earlier_run

            stop_earlier_run(self)

    def _check_hosts_for_pickles(self) -> HostPickles | None:
        """Return the loader of hosts' pickles; None if it would have nothing to load or refuse."""
        hosts = self.hosts()
        if hosts.are_private and not self.settings.trust_results:
            return None
        with unshadowed_imports():  # a local pool loads no code for hosts
            from pyboinc.pools.remote.results.host_pickles import HostPickles

        pickles = HostPickles(self.directory, self.settings)
        pickles.check_hosts(hosts)
        return pickles

    def _discard_unused_results(self) -> None:
        """Stop reusing results in this run, and reject for good those that it has not used."""
        history = self.jobs.earlier.history
        earlier_jobs = set(range(self.jobs.earlier.job_count))
        history.reject(earlier_jobs - self.jobs.jobs_of_run())
        history.rejected |= earlier_jobs
        self._must_cancel_uncalled = True

    @contextmanager
    def recording_first_jobs(self) -> Iterator[None]:
        """Commit the jobs that are recorded in this context, the phase's first, to the journal."""
        journal = self.directory.journal
        # If the journal already has this phase, its list of jobs is that of an earlier run.  This
        # run then replaces the list with its own, and counts that as the journal's next edition.
        replaces_journal = self.phase in journal.phases
        if replaces_journal:
            journal.program = CallJobMap()
        self.calls.continue_at(self.phase, len(journal.program))
        yield

        self.take_turn(resumes=True)
        self.run.unfinished.add(PoolBatch)
        quorum = self.settings.limits.quorum
        for note in notes_on_hosts(self.backend, self.calls, self.directory, quorum):
            self.show_note_once(note)
        if quorum > 1 and self.settings.trust_results and self.sends_jobs():
            self.show_note_once(
                "results that need trust_results agree only if their pickles are the same to the "
                "last byte; if their jobs fail for that, give the pool quorum=1"
            )

        if replaces_journal:
            self.directory.run_record.slaves = []
            self.directory.run_record.preload = []
        self._record_origin(journal.edition + 1 if replaces_journal else journal.edition)
        self.calls.archives.save_to_run_record()
        self.calls.commit(replace=replaces_journal)
        if replaces_journal:
            self.uncalled.reconcile_outcomes()

    def _record_origin(self, edition: int) -> None:
        """Store the program's name and arguments, its *origin*, in the run record."""
        record = self.directory.run_record
        previous_edition = str(self.directory.journal.edition)
        # Keep the origin of the journal's current edition too.  If this process crashes before it
        # commits the new edition, the next run still has that one.
        previous_origin = {
            name: origin for name, origin in record.origins.items() if name == previous_edition
        }
        origin = {"program": record.program, "arguments": arguments_if_running(record.program)}
        record.origins = {**previous_origin, EXECUTOR_ORIGIN: origin}
        record.files = {}
        ProgramVariables(self.directory).record_changes(edition, self.phase)

    def has_ctrl_c(self) -> bool:
        """Whether jobs go to hosts, and Ctrl-C was pressed since the program submitted calls."""
        return CTRL_C.was_pressed() and self.sends_jobs()

    def stop_if_requested(self) -> None:
        # Python waits for the master's thread at exit, even if no pool has been shut down.
        if not threading.main_thread().is_alive() and self.has_ctrl_c():
            handled, total = self._owner.handled_and_total()
            self.must_stop |= handled < total
        super().stop_if_requested()

    def cancel_uncalled_once(self) -> None:
        """Cancel the jobs of earlier runs that this run has not asked for, unless that was done."""
        if self._must_cancel_uncalled and self.uncalled:
            if self.has_ctrl_c():  # the program may have been about to ask for them
                return
            self.uncalled.withdraw_unfinished(self.phase)
        self._must_cancel_uncalled = False

    def list_outputs(self, is_due: bool = False) -> None:
        """Update the run's list of output files, if its calls use the user's own files."""
        if self._jobs is not None and (self.is_emulated() or self.runs_in_place):
            self._jobs.policy.outputs.update(is_due)

    def record_finished_run(self, has_crashed: bool) -> None:
        """Record that the program has ended by itself; it resumes only if it has failed calls.

        An exception that a call has raised is a failure only if the program *has_crashed*.
        """
        jobs = self._jobs
        if jobs is None or jobs.has_failed_call:
            return
        if has_crashed and jobs.delivery.has_delivered_exception:
            return
        self.run.unfinished.discard(PoolBatch)
        self.run.end()
        if self.worker_counts:
            self.worker_counts = {}
            with suppress(PyboincError):  # `pyboinc clean` may have removed the batch
                disk.remove(self.directory.state / _WORKER_COUNTS_FILE)

    def record_exit(self, has_failed: bool) -> None:
        """Record whether an exception has ended the program, for ``pyboinc status``."""
        if self._jobs is not None:
            with suppress(OSError, PyboincError):  # `pyboinc clean` may have removed the batch
                self._jobs.earlier.history.record_exit(has_failed)

    def mention_kept_results(self) -> None:
        if self._jobs is not None and self._jobs.delivery.has_delivered_result:
            self.show_notes(note_after_crash(self))

    def mention_reseeding(self, function: str) -> None:
        """Say, once per run, that *function* gets other random numbers than in Python's pools."""
        if not self._has_mentioned_reseeding:
            self._has_mentioned_reseeding = True
            self.show_notes(
                f"calls of {function}() share a random generator in their arguments or "
                "closure, so it is reseeded to give each call other numbers (to leave generators "
                "as Python's pools do: keep_generators=True or PYBOINC_KEEP_GENERATORS=1)"
            )

    def mention_outdated_results(self) -> None:
        """Tell the user how to remove outdated results, if they take much space."""
        if self._jobs is not None and not self.settings.quiet:
            mention_outdated_results(self.directory.path)


@contextmanager
def _advising_on_busy() -> Iterator[None]:
    try:
        yield
    except DirectoryBusy as error:
        raise DirectoryBusy(
            f"{error}; to run two programs at once, give each pool its own directory=..."
        ) from None
