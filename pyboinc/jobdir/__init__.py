"""The job directory: its files, who may change them, and how outcomes move from new/ to old/.

An *outcome* is a job's output or failure report.  A job's number is also called its *sequence*.

    pyboinc_checkpoint     text: the batch ID, then `key: value` lines
    new/                   outcomes waiting to be handled: <batch>_<sequence>.out or .error
    old/                   outcomes that were handled
    .pyboinc/lock          held by the one master that runs here
    .pyboinc/made          which of new/ and old/ PyBOINC created
    .pyboinc/run.json      the settings of this batch: seed, program, limits
    .pyboinc/spool         the calls, with their inputs
    .pyboinc/journal       what is committed, and the order in which results were handled
    .pyboinc/changed_by_handlers  users' files that handlers wrote
    .pyboinc/read_by_slaves/  digests of users' files that slaves read outside their directories
    .pyboinc/variables/    the variables that make_calls set in each phase (pyboinc_master)
    .pyboinc/bundles/      the slaves' files, an archive for each version of a slave
    .pyboinc/quarantine/   files that were refused, each with its reason
    .pyboinc/previous/     what --fresh and rerun have set aside
    .pyboinc/<backend>/    belongs to the backend

All other files are the user's, in new/ and old/ too (:mod:`pyboinc.jobdir.ownership`).
M0 to M13 are the steps of a master in tests/steps.md.  That page describes what a crash in each
step leaves behind, and how the next run repairs it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from pyboinc import disk
from pyboinc.errors import DirectoryDamaged, JobDirectoryError, PyboincError, RejectedResult
from pyboinc.jobdir import ownership, previous
from pyboinc.jobdir.compact import KINDS, CallJobMap, JobSet
from pyboinc.jobdir.journal import Journal
from pyboinc.jobdir.outcomes import (
    ERROR,
    OUTPUT,
    OutcomeFile,
    OutcomeFolders,
    output_of,
    read_outcome,
)
from pyboinc.jobdir.quarantine import Quarantine
from pyboinc.jobdir.run_record import FORMAT, RunRecord, check_format, parse_record
from pyboinc.jobdir.spool import Spool
from pyboinc.jobdir.stored_files import MAX_STORED_BYTES, check_archive, write_if_changed
from pyboinc.printed import printable

__all__ = [
    "ERROR",
    "OUTPUT",
    "JobDirectory",
    "OutcomeFile",
    "RunRecord",
    "check_archive",
    "output_of",
    "read_outcome",
]


class _Logs(NamedTuple):
    spool: Spool
    journal: Journal


class JobDirectory(OutcomeFolders):
    """The directory of one master program, and the batch of jobs in it.

    :meth:`lock` keeps other masters out until :meth:`close`.  With *read_only* nothing is modified,
    so it is safe to use while a master is running.
    """

    def __init__(self, path: Path, read_only: bool = False) -> None:
        super().__init__(path)
        self.read_only = read_only
        self.checkpoint = path / "pyboinc_checkpoint"
        self.jobs_made = 0
        self._open_logs: _Logs | None = None

    @property
    def spool(self) -> Spool:
        """The log of every call ever made here, with its input; entry n is job number n."""
        return self._logs().spool

    @property
    def journal(self) -> Journal:
        """The log of which calls are committed, and of the order in which results were handled."""
        return self._logs().journal

    @property
    def program(self) -> CallJobMap:
        """The mapping between the program's calls and their jobs."""
        return self.journal.program

    def is_handled(self, phase: int) -> bool:
        """Return whether all results of the phases up to *phase* were handled."""
        handled = JobSet(self.journal.handled.jobs)
        return all(job in handled for job in self.program.jobs_up_to(phase))

    def _logs(self) -> _Logs:
        if self._open_logs is None:
            # Opening a log for writing truncates an incomplete tail, which only the lock holder may
            # do.
            read_only = self.read_only or not self.is_locked
            # A master appends a call to the spool before the journal counts it.  Reading the
            # journal first therefore guarantees that the spool has every call that it counts.
            journal = Journal(self.state / "journal", read_only)
            self._check_journal(journal)
            spool = Spool(self.state / "spool", read_only)
            spool.load(journal.job_count)
            self._open_logs = _Logs(spool, journal)
        return self._open_logs

    def _check_journal(self, journal: Journal) -> None:
        """Raise if the journal counts fewer jobs than ``pyboinc_checkpoint`` does.

        Loading drops the spooled calls that the journal does not count, as leftovers of a killed
        master.  If the journal itself has lost lines, that would drop calls that have jobs.
        """
        spool = self.state / "spool"
        has_batch = self.record is not None and self.record.batch is not None
        has_calls = spool.exists() and spool.stat().st_size > 0
        lost_all_lines = has_batch and has_calls and not journal.phases
        if lost_all_lines or journal.job_count < self.jobs_made:
            raise DirectoryDamaged(
                f"{self.state / 'journal'} counts {journal.job_count} jobs, but more were "
                "committed; restore it from a backup, or start a new batch with --fresh"
            )

    # Opening the directory (M0 and M1).

    def lock(self, make_folders: bool = True) -> None:
        """Lock the directory; raise :class:`DirectoryBusy` if another process holds the lock.

        With *make_folders*, also check new/ and old/, and create them if they are missing.
        """
        if make_folders:
            ownership.check_outcome_folders(self.path)
        super().lock()
        if make_folders:
            ownership.make_outcome_folders(self.path)
        self._remove_temporaries()

    def _remove_temporaries(self) -> None:
        """Remove the temporary files of killed masters, which is safe while we hold the lock."""
        disk.remove_temporaries(self.path, self.checkpoint.name)
        for name in ("", "bundles", "quarantine", "variables"):
            disk.remove_temporaries(self.state / name)
        for batch in self.batches:
            disk.remove_temporaries(self.new, f"{batch}_*")

    def load(self) -> None:
        """Read what an earlier run recorded; :attr:`record` stays None if there was none."""
        batch = self._read_checkpoint()
        record_path = self.state / "run.json"
        try:
            text = _read_state_file(record_path)
        except FileNotFoundError:
            journal = self.state / "journal"
            if batch is not None or (journal.exists() and self.journal.call_count):
                evidence = journal if batch is None else self.checkpoint
                raise DirectoryDamaged(
                    f"{evidence} tells of a batch, but {record_path} is gone; restore it, or start "
                    "a new batch with --fresh"
                ) from None
            return
        self.record = parse_record(record_path, text)

    def _read_checkpoint(self) -> str | None:
        """Return the batch ID of the checkpoint, or None if there is none."""
        try:
            text = _read_state_file(self.checkpoint).decode("utf-8", "replace")
        except FileNotFoundError:
            return None
        lines = text.splitlines()
        fields = dict(line.split(": ", 1) for line in lines[1:] if ": " in line)
        check_format(self.checkpoint, fields.get("format", "damaged"))
        jobs = fields.get("jobs", "0")
        self.jobs_made = int(jobs) if jobs.isdecimal() else 0
        return lines[0]

    def begin(self, record: RunRecord) -> None:
        """Start a new batch with *record*.

        Any earlier batch must be empty or must already have been set aside.
        """
        self._close_logs()
        # Remove the old logs before writing the new record.  In the reverse order, a crash would
        # leave them looking like logs of the new batch.
        for log in ("spool", "journal"):
            disk.remove(self.state / log)
        self.save(record)

    def name_batch(self, batch: str) -> None:
        """Record the ID that the backend assigned to this batch (M5).

        Raises if new/ or old/ already contains files named like this batch's outcomes.  The batch
        has none yet, so they must be the user's, and would be mistaken for results.
        """
        for place in (self.new, self.old):
            if names := ownership.names_of_outcomes(place, {batch}):
                raise JobDirectoryError(
                    f"{place / names[0]} was there before batch {batch}, whose results will be "
                    "called so: move all files of such names elsewhere and run the same command"
                )
        self.run_record.batch = batch
        self.save(self.run_record)

    def save(self, record: RunRecord) -> None:
        """Adopt *record* as the run record, and write it durably to ``run.json``."""
        self.check_place()
        self.record = record
        if record.batch is not None:
            self.batches.add(record.batch)
        disk.publish(self.state / "run.json", record.to_json().encode())

    def write_checkpoint(self) -> None:
        """Write ``pyboinc_checkpoint``, which states that every call so far has a job."""
        record = self.run_record
        assert record.batch is not None
        self.check_place()
        lines = [
            record.batch,
            f"format: {FORMAT}",
            f"backend: {record.backend}",
            f"jobs: {len(self.spool)}",
            f"seed: {record.seed}",
            f"program: {printable(record.program)}",
        ]
        disk.publish(self.checkpoint, ("\n".join(lines) + "\n").encode())

    def abandon(self) -> None:
        """Mark this batch as abandoned by --fresh, before it is cancelled and moved.

        If this process is killed in between, the next master completes the clean-up instead of
        resuming what is left of the batch.
        """
        if self.record is not None:
            self.record.abandoned = True
            self.save(self.record)

    def set_batch_aside(self) -> Path | None:
        """Move all files of the earlier batch to ``.pyboinc/previous/N``, and return that path.

        Return None if there is nothing to move.  It is safe to call this again after a crash.
        """
        self._close_logs()
        outcomes = {folder: self.outcome_names_in(folder) for folder in (self.new, self.old)}
        target = previous.set_batch_aside(self.path, outcomes)
        if target is not None:
            self._quarantine = Quarantine(self.state / "quarantine")
            self.record = None
            self.jobs_made = 0
        return target

    def set_outcomes_aside(self, outcomes: Mapping[OutcomeFile, Path]) -> Path:
        """Move *outcomes* from their folders to ``.pyboinc/previous/N``, for ``pyboinc rerun``."""
        target = previous.make_numbered_folder(self.state)
        for folder in dict.fromkeys(outcomes.values()):
            names = [outcome.file for outcome, place in outcomes.items() if place == folder]
            disk.move_all("set aside", names, folder, target)
        return target

    # Outcomes (M2 and M8 to M12).

    def reconcile_outcomes(self) -> list[OutcomeFile]:
        """Move the outcomes that need handling to new/, and all others to old/ (M2).

        An outcome can be in the wrong place after a crash, after a restore from backup, or when the
        program has replaced its calls.  Return the outcomes in old/ whose jobs the program no
        longer requests.
        """
        handled = {kind: JobSet() for kind in KINDS}
        for job, kind, _, _ in self.journal.handled:
            handled[kind].add(job)
        in_new = self.outcomes_in(self.new)
        if duplicates := sorted(outcome.file for outcome in in_new if self._has_duplicate(outcome)):
            self.quarantine("a second outcome of a job already handled", *duplicates)
        to_handle, uncalled = [], []
        for outcome in self.outcomes_in(self.old):
            is_spooled = outcome.sequence < len(self.spool)
            if is_spooled and self.program.call_of(outcome.sequence) is None:
                uncalled.append(outcome)
            elif outcome.sequence not in handled[outcome.kind]:
                # This includes outcomes of jobs missing from the spool, whose numbers the next
                # calls will reuse.  collect_arrivals() quarantines those.
                to_handle.append(outcome)
        self.move_to_new(to_handle)
        arrivals = self.collect_arrivals()
        self.move_to_old([file for file in arrivals if file.sequence in handled[file.kind]])
        return uncalled

    def collect_arrivals(self) -> list[OutcomeFile]:
        """Return the outcomes in new/ (M8), ordered by job.

        Outcomes that belong to an earlier batch, or to no job of this one, are quarantined.
        """
        self.check_place()
        names = self.outcome_names_in(self.new)
        jobs = len(self.spool)
        outcomes = [outcome for outcome in self.of_this_batch(names) if outcome.sequence < jobs]
        if foreign := {*names}.difference(outcome.file for outcome in outcomes):
            reason = "no job of this batch has an outcome of this name"
            self.quarantine(reason, *sorted(foreign))
        return sorted(outcomes, key=lambda outcome: (outcome.sequence, outcome.kind))

    # Archives of slave programs.

    def bundle_path(self, digest: str) -> Path:
        """Return the path of the slave archive with the SHA-256 *digest*."""
        return self.state / "bundles" / f"{digest}.zip"

    def bundle(self, digest: str) -> bytes:
        """Return the content of the slave archive with the SHA-256 *digest*."""
        return disk.read_bounded(self.bundle_path(digest), MAX_STORED_BYTES)

    def make(self, path: Path) -> Path:
        """Create the directory *path* if needed, and return it.  Used by third-party backends."""
        disk.make_directory(path)
        return path

    def keep_bundle(self, digest: str, data: bytes, imports: Collection[str] = ()) -> None:
        """Store a slave's archive if it is new; *imports* are the external modules it needs.

        The directory is private, because an executor's archive contains the program's variables.
        """
        disk.make_private_directory(self.bundle_path(digest).parent)
        if imports:
            text = "".join(f"{name}\n" for name in imports)
            write_if_changed(self._imports_path(digest), text.encode())
        write_if_changed(self.bundle_path(digest), data)

    def imports_of(self, digest: str) -> list[str]:
        """Return the external modules that the slave archive with this *digest* imports."""
        try:
            return disk.read_bounded(self._imports_path(digest), MAX_STORED_BYTES).decode().split()
        except FileNotFoundError:
            return []

    def _imports_path(self, digest: str) -> Path:
        return self.bundle_path(digest).with_suffix(".imports")

    def remove_all(self) -> list[Path]:
        """Remove everything that PyBOINC created; return those of new/ and old/ left non-empty.

        ``run.json`` goes first and the checkpoint almost last.  After a crash in between, a master
        finds a checkpoint without a record, reports damage and changes nothing, while a second
        `clean` can still tell from the checkpoint which outcomes to remove.
        """
        ownership.move_users_files_back(self.path)
        disk.remove(self.state / "run.json")
        for path in self.outcome_files():
            disk.remove(path)
        own_folders = ownership.folders_made_here(self.path)
        places = [place for place in (self.new, self.old) if place.is_dir()]
        for place in places:
            if place.name in own_folders and not place.is_symlink():
                disk.remove_empty(place)
        for name in sorted(disk.listing(self.state)):
            if name != "lock":
                disk.remove_tree(self.state / name)
        disk.remove(self.checkpoint)
        # Remove the lock last, so that the next master to take one finds an empty directory.
        disk.remove(self.state / "lock")
        disk.remove_empty(self.state)
        disk.sync_directory(self.path)
        return [place for place in places if place.is_dir() and disk.listing(place)]

    def remove_if_unused(self) -> None:
        """Remove ``.pyboinc`` if this process created it and no call was committed."""
        with suppress(PyboincError):  # do not mask the error that is already propagating
            if self.is_new and self.is_locked and not self.journal.phases:
                self._close_logs()
                self.remove_all()
                self.close()

    def _close_logs(self) -> None:
        if self._open_logs is not None:
            for log in self._open_logs:
                log.close()
            self._open_logs = None

    def close(self) -> None:
        """Close the logs and release the lock."""
        self._close_logs()
        super().close()


def _read_state_file(path: Path) -> bytes:
    """Read a file that only a master writes; raises ``FileNotFoundError``."""
    try:
        return disk.read_bounded(path, ownership.MAX_RECORD_BYTES)
    except RejectedResult as refusal:
        raise DirectoryDamaged(
            f"{path} is not as PyBOINC left it: {refusal}; restore it, or start a new batch "
            "with --fresh"
        ) from None
