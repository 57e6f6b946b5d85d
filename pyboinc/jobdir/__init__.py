"""The job directory: its files, who may change them, and how outcomes move from new/ to old/.

    pyboinc_checkpoint     text: the batch ID, then `key: value` lines
    new/                   outcomes that are to be handled: <batch>_<sequence>.out or .error
    old/                   outcomes that were handled
    .pyboinc/lock          held by the one master that runs here
    .pyboinc/made          which of new/ and old/ PyBOINC has made
    .pyboinc/run.json      what this batch was begun with: seed, program, limits
    .pyboinc/spool         the calls, with their inputs
    .pyboinc/journal       what is committed, and the order in which results were handled
    .pyboinc/changed_by_handlers  users' files that handlers have written
    .pyboinc/read_by_slaves/  digests of users' files that slaves have read outside their slots
    .pyboinc/variables/    the variables that make_calls has set in each phase
    .pyboinc/bundles/      the slaves' files, an archive for each version of a slave
    .pyboinc/quarantine/   files that were refused, each with its reason
    .pyboinc/previous/     what --fresh and rerun have set aside
    .pyboinc/<backend>/    belongs to the backend

All other files are the user's, in new/ and old/ too (:mod:`pyboinc.jobdir.ownership`).
M0 to M13 are the steps of a master in tests/steps.md.  That page says what a crash in each step
leaves behind, and how the next run repairs it.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from pyboinc import disk
from pyboinc.errors import DirectoryDamaged, JobDirectoryError, PyboincError, RejectedResult
from pyboinc.jobdir import ownership, previous
from pyboinc.jobdir.compact import KINDS, JobSet, ProgramCalls
from pyboinc.jobdir.kept_files import MAX_KEPT_BYTES, check_archive, write_if_changed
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
from pyboinc.jobdir.spool_and_journal import Journal, Spool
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


class JobDirectory(OutcomeFolders):
    """The directory of one master program, and the batch in it.

    :meth:`lock` keeps other masters out until :meth:`close`.  With *read_only* nothing is changed:
    a master may be running there.
    """

    def __init__(self, path: Path, read_only: bool = False) -> None:
        super().__init__(path)
        self.read_only = read_only
        self.checkpoint = path / "pyboinc_checkpoint"
        self.jobs_made = 0
        self._open_logs: tuple[Spool, Journal] | None = None

    @property
    def spool(self) -> Spool:
        """Every call ever made here, with its input; call number n is job number n."""
        return self._logs()[0]

    @property
    def journal(self) -> Journal:
        """What is committed: which calls count, and which results were handled in which order."""
        return self._logs()[1]

    @property
    def program(self) -> ProgramCalls:
        """The calls of the program, and which jobs they are."""
        return self.journal.program

    def is_handled(self, phase: int) -> bool:
        """Return whether all results of the program's phases up to *phase* were handled."""
        handled = JobSet(self.journal.handled.jobs)
        return all(job in handled for job in self.program.jobs_up_to(phase))

    def _logs(self) -> tuple[Spool, Journal]:
        if self._open_logs is None:
            # If a log is opened to write, its torn end is cut off.  Only the holder of the lock
            # may do that.
            read_only = self.read_only or not self.is_locked
            # A master appends a call to the spool before the journal counts it.  So the journal is
            # read first, and the spool that is read later has all calls that the journal counts.
            journal = Journal(self.state / "journal", read_only)
            self._check_journal(journal)
            spool = Spool(self.state / "spool", read_only)
            spool.load(journal.jobs)
            self._open_logs = spool, journal
        return self._open_logs

    def _check_journal(self, journal: Journal) -> None:
        """Raise if the journal counts fewer jobs than ``pyboinc_checkpoint`` does.

        Spooled calls that the journal does not count are removed, because a killed master may have
        left them.  But if the journal itself has lost lines, these calls may have jobs.
        """
        spool = self.state / "spool"
        has_batch = self.record is not None and self.record.batch is not None
        has_calls = spool.exists() and spool.stat().st_size > 0
        is_empty = has_batch and has_calls and not journal.phases
        if is_empty or journal.jobs < self.jobs_made:
            raise DirectoryDamaged(
                f"{self.state / 'journal'} counts {journal.jobs} calls, and more were committed; "
                "restore it from a backup, or start a new batch with --fresh"
            )

    # Opening: M0 and M1 of the protocol.

    def lock(self, make_folders: bool = True) -> None:
        """Lock the directory for this process; raises :class:`DirectoryBusy` if another has it.

        With *make_folders*, check new/ and old/ first, and make them if they are missing.
        """
        if make_folders:
            ownership.check_outcome_folders(self.path)
        super().lock()
        if make_folders:
            ownership.make_outcome_folders(self.path)
        self._remove_temporaries()

    def _remove_temporaries(self) -> None:
        """Remove temporary files of killed masters: we hold the lock, so none of them is in use."""
        disk.remove_temporaries(self.path, self.checkpoint.name)
        for name in ("", "bundles", "quarantine", "variables"):
            disk.remove_temporaries(self.state / name)
        for batch in self.batches:
            disk.remove_temporaries(self.new, f"{batch}_*")

    def load(self) -> None:
        """Read what an earlier run recorded; :attr:`record` stays None if there was none."""
        batch = self._read_checkpoint()
        try:
            text = _read_state_file(self.state / "run.json")
        except FileNotFoundError:
            journal = self.state / "journal"
            if batch is not None or (journal.exists() and self.journal.calls):
                raise DirectoryDamaged(
                    f"{self.checkpoint if batch is not None else journal} tells of a batch, but "
                    f"{self.state / 'run.json'} is gone; restore it, or start a new batch with "
                    "--fresh"
                ) from None
            return
        self.record = parse_record(self.state / "run.json", text)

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
        """Begin a new batch with *record*.

        An earlier batch must have no calls, or must have been set aside.
        """
        self._close_logs()
        # The old logs are removed before the new record is written.  After a crash between these
        # steps they would be taken for logs of the new batch.
        for log in ("spool", "journal"):
            disk.remove(self.state / log)
        self.save(record)

    def name_batch(self, batch: str) -> None:
        """Record the ID that the backend has given to this batch (M5).

        Raises if new/ or old/ already have files with the names of its outcomes.  They must be the
        user's, because the batch has no outcomes yet, and they would be taken for results.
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
        """Make *record* durable."""
        self.check_place()
        self.record = record
        if record.batch is not None:
            self.batches.add(record.batch)
        text = json.dumps(asdict(record), indent=1, sort_keys=True) + "\n"
        disk.publish(self.state / "run.json", text.encode())

    def write_checkpoint(self) -> None:
        """Write ``pyboinc_checkpoint``, which says that every call made so far has its job."""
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
        """Record that --fresh gives up this batch, before it is cancelled and moved.

        If this process is killed meanwhile, the next master finishes that, and does not resume what
        is left of the batch.
        """
        if self.record is not None:
            self.record.abandoned = True
            self.save(self.record)

    def set_batch_aside(self) -> Path | None:
        """Move everything of an earlier batch to ``.pyboinc/previous/N``, and return that folder.

        Return None if there is nothing to move.  After a crash this can be called again.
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

    # Outcomes: M2 and M8 to M12 of the protocol.

    def sort_outcomes(self) -> list[OutcomeFile]:
        """Move outcomes so that new/ has those that are to be handled, and old/ all others (M2).

        An outcome may lie in the wrong folder after a master was killed, if logs or outcomes came
        from a backup, or if the program makes its calls anew.  Return the outcomes in old/ whose
        jobs the program does not call for.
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
                # An outcome of a job that the spool does not have must not stay, because the next
                # call gets that job's number.  collect_arrivals() sets it aside.
                to_handle.append(outcome)
        self.move_to_new(to_handle)
        arrivals = self.collect_arrivals()
        self.move_to_old([file for file in arrivals if file.sequence in handled[file.kind]])
        return uncalled

    def collect_arrivals(self) -> list[OutcomeFile]:
        """Return the outcomes in new/ (M8), ordered by job.

        Set outcomes aside that belong to an earlier batch, or to no job of this one.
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
        """Return where the slave archive of this sha256 lies."""
        return self.state / "bundles" / f"{digest}.zip"

    def bundle(self, digest: str) -> bytes:
        """Return the slave archive of this sha256."""
        return disk.read_bounded(self.bundle_path(digest), MAX_KEPT_BYTES)

    def make(self, path: Path) -> Path:
        """Make a directory if it is not there, and return it; third parties' backends call this."""
        disk.make_directory(path)
        return path

    def keep_bundle(self, digest: str, data: bytes, imports: Collection[str] = ()) -> None:
        """Store a slave's archive if it is new; *imports* are the packages' modules that it needs.

        The folder is private, because the archive of a pool has variables of the program.
        """
        disk.make_private_directory(self.bundle_path(digest).parent)
        if imports:
            write_if_changed(
                self._imports_path(digest), "".join(f"{name}\n" for name in imports).encode()
            )
        write_if_changed(self.bundle_path(digest), data)

    def imports_of(self, digest: str) -> list[str]:
        """Return the modules of packages that the slave archive of this sha256 imports."""
        try:
            return disk.read_bounded(self._imports_path(digest), MAX_KEPT_BYTES).decode().split()
        except FileNotFoundError:
            return []

    def _imports_path(self, digest: str) -> Path:
        return self.bundle_path(digest).with_suffix(".imports")

    def remove_all(self) -> list[Path]:
        """Remove all that PyBOINC has made; return those of new/ and old/ that have other files.

        ``run.json`` is removed first, and the checkpoint nearly last.  If this process is killed
        between them, a master finds a checkpoint without a record, and so reports damage and
        changes nothing.  The checkpoint still tells a second `clean` which outcomes to remove.
        """
        ownership.move_users_files_back(self.path)
        disk.remove(self.state / "run.json")
        for path in self.outcome_files():
            disk.remove(path)
        made = ownership.folders_made_here(self.path)
        places = [place for place in (self.new, self.old) if place.is_dir()]
        for place in places:
            if place.name in made and not place.is_symlink():
                disk.remove_empty(place)
        for name in sorted(disk.listing(self.state)):
            if name != "lock":
                disk.remove_tree(self.state / name)
        disk.remove(self.checkpoint)
        # The lock is removed last, so that a master that gets a new one finds an empty directory.
        disk.remove(self.state / "lock")
        disk.remove_empty(self.state)
        disk.sync_directory(self.path)
        return [place for place in places if place.is_dir() and disk.listing(place)]

    def remove_if_unused(self) -> None:
        """Remove ``.pyboinc`` again if this process made it and no call was committed."""
        with suppress(PyboincError):  # another error is on its way to the user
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
        """Close the files and let another master in."""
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
