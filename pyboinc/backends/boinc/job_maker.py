"""Creates exactly one workunit per job, even if the user's program is killed and restarted.

The job directory's *spool* stores a *call* for each job: its input, its limits and its *slave* (the
code to run).  A job's *sequence* is its index in the spool.  Only workunits that are missing from
the project's database are created.  Jobs are processed in pages to bound memory use, and a page's
files are synced to disk before its workunits are created.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from hashlib import md5

from pyboinc import disk
from pyboinc.backends.boinc.archives import Archives, NotSigned
from pyboinc.backends.boinc.create_work import CreateWork, StagedJob
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.queries import Batch, Workunit, split_into_pages
from pyboinc.backends.boinc.quorum_check import QuorumCheck
from pyboinc.backends.boinc.staging import is_staged, stage_file, unstage_file, write_shared_file
from pyboinc.backends.boinc.watch import has_outcome
from pyboinc.backends.boinc.workunit_names import workunit_name
from pyboinc.config.limits import Limits
from pyboinc.errors import BackendError, CheckpointMismatch, RejectedResult
from pyboinc.jobdir import OUTPUT, JobDirectory
from pyboinc.jobdir.spool import SpooledCall

_MAX_ROUNDS = 5
"""How many times to try creating the jobs that are still missing."""

_MAX_OUTPUT_BYTES = 1 << 32

_PURGED_ID = 0
"""The ID of a placeholder for a workunit whose row the project has deleted."""


class JobMaker:
    """Creates the workunits of one batch."""

    def __init__(
        self, directory: JobDirectory, project: Project, batch: Batch, archives: Archives
    ) -> None:
        self._directory = directory
        self._project = project
        self._batch = batch
        self._archives = archives
        self._create_work = CreateWork(project, batch.number, directory.state)
        self.quorum_check = QuorumCheck(project, directory.path, batch)
        self.refusals_file = project.pyboinc_folder / "failed" / f"{batch.number}.replaced"
        """Lists the workunits whose outputs the assimilator must discard."""

    # Jobs that were made before.

    def check_existing_jobs(
        self, start: int, stop: int, jobs_made: int
    ) -> tuple[Sequence[int], list[Workunit]]:
        """Return the missing jobs in ``range(start, stop)``, and the workunits with an old slave.

        Jobs below *jobs_made* never count as missing: if they have no rows, the project purged
        them. Inputs lost in a power cut are staged again.  Raises :class:`CheckpointMismatch` if a
        workunit was created for a different input.
        """
        refused = self._read_refused_names()
        exists = bytearray(stop - start)  # a flag for each job; a set would be far larger
        outdated: list[Workunit] = []
        for workunit in self._read_workunits(start, stop):
            exists[workunit.sequence - start] = 1
            call = self._directory.spool.call(workunit.sequence)
            self._check_input(workunit, call)
            if workunit.finished:
                # An output in the job directory arrived before the refusal, so it is kept.
                is_refused = self._workunit_name(workunit) in refused
                is_outdated = is_refused and not has_outcome(self._directory, workunit.sequence)
            else:
                self._restore_input(workunit, call)
                is_outdated = not self._has_current_archive(workunit, call)
            if is_outdated and self._batch.is_latest(workunit):
                outdated.append(workunit)
        missing: Sequence[int] = range(max(start, jobs_made), stop)
        if any(exists):
            missing = [sequence for sequence in missing if not exists[sequence - start]]
        return missing, outdated

    def refuse_outputs(self, outdated: Sequence[Workunit]) -> None:
        """Tell the assimilator to discard the outputs of workunits whose slave has changed.

        Call this before creating the replacements, which fails if the new slave is not signed yet.
        Earlier refusals remain only for workunits that were replaced.  The others may be valid
        again, because the user may have reverted the edit.
        """
        refused = self._read_refused_names()
        if outdated or refused:
            names = self._batch.latest_names(workunit.sequence for workunit in outdated)
            names += refused.intersection(self._batch.superseded_names())
            with disk.wrap_os_errors("write", self.refusals_file):
                text = "".join(f"{name}\n" for name in names)
                write_shared_file(self.refusals_file, text.encode())

    def _read_refused_names(self) -> set[str]:
        with disk.wrap_os_errors("read", self.refusals_file):
            text = self.refusals_file.read_text() if self.refusals_file.exists() else ""
        return set(text.split())

    def _workunit_name(self, workunit: Workunit) -> str:
        return workunit_name(self._batch.number, workunit.sequence, workunit.reissue_number)

    def _read_workunits(self, start: int, stop: int) -> Iterator[Workunit]:
        """Yield the workunits of the jobs in ``range(start, stop)``."""
        if start == 0:
            for workunits in self._batch.read_pages():
                yield from (workunit for workunit in workunits if workunit.sequence < stop)
            return
        for page in split_into_pages(range(start, stop)):
            names = [workunit_name(self._batch.number, sequence) for sequence in page]
            yield from self._batch.find_by_name(names)

    def _check_input(self, workunit: Workunit, call: SpooledCall) -> None:
        """Raise if the workunit's input differs from the input of *call*."""
        checksum = md5(self._directory.spool.data(call), usedforsecurity=False).hexdigest()
        if checksum != workunit.input_md5:
            raise CheckpointMismatch(
                f"job {self._batch.number}_{workunit.sequence} was made before, with another input "
                "than is called for now: this job directory, or a part of it, is older than the "
                "project's state. Restore all of it from one backup, or start anew with --fresh"
            )

    def _has_current_archive(self, workunit: Workunit, call: SpooledCall) -> bool:
        """Return whether the workunit uses the slave archive that *call* now requires."""
        try:
            return self._stage_archive(call) == workunit.archive
        except NotSigned:
            return False  # an unsigned archive can't be in use by any workunit

    def _restore_input(self, workunit: Workunit, call: SpooledCall) -> None:
        """Stage the workunit's input again if it was lost, as in a power cut."""
        name = f"{self._workunit_name(workunit)}.in"
        if is_staged(self._project, name, call.size):
            return
        stage_file(self._project, name, self._directory.spool.data(call))
        disk.sync_file_system(self._project.download_folder)
        # If the job finished meanwhile, BOINC's file deleter may have run already, so clean up.
        if any(row.finished for row in self._batch.find_by_id([workunit.id])):
            unstage_file(self._project, name)

    # Making jobs.

    def make_jobs(self, sequences: Sequence[int]) -> None:
        """Create a workunit for each job; raise :class:`BackendError` if any is still missing."""
        if not sequences:
            return
        expected_count = self._batch.count_workunits() + len(sequences)
        errors: list[str] = []
        for _ in range(_MAX_ROUNDS):
            errors += self._create_jobs(sequences)
            if self._batch.count_workunits() >= expected_count:
                return
            missing = self._find_missing(sequences)
            if not missing:
                return
            if len(missing) == len(sequences) and len(errors) > 1:  # no progress, repeated errors
                break
            sequences = missing
        last_error = f" (it said: {errors[-1]})" if errors else ""
        raise BackendError(
            f"{self._project.program_path('create_work')} did not make {len(sequences)} of the "
            f"jobs that it was told to make{last_error}; mend that, and run the same command: what "
            "is made stays"
        )

    def _find_missing(self, sequences: Sequence[int]) -> list[int]:
        """Return the *sequences* that have no workunit in the database."""
        missing: list[int] = []
        for page in split_into_pages(sequences):
            workunits = self._batch.find_by_name(self._batch.latest_names(page))
            existing = {workunit.sequence for workunit in workunits}
            missing += [sequence for sequence in page if sequence not in existing]
        return missing

    def _create_jobs(self, sequences: Sequence[int]) -> list[str]:
        """Stage the files of these jobs and run create_work; return its error messages."""
        errors = []
        for page in split_into_pages(sequences):
            jobs_by_limits = self._stage_jobs(page)
            disk.sync_file_system(self._project.download_folder)
            for limits, jobs in jobs_by_limits.items():
                if error := self._create_work.run(jobs, limits):
                    errors.append(error)
        return errors

    def _stage_jobs(self, sequences: Sequence[int]) -> dict[Limits, list[StagedJob]]:
        """Stage the files of these jobs, and return the jobs grouped by their limits."""
        spool = self._directory.spool
        batch_limits = Limits(**self._directory.run_record.limits)
        jobs = defaultdict(list)
        for sequence, name in zip(sequences, self._batch.latest_names(sequences), strict=True):
            call = spool.call(sequence)
            limits = batch_limits.replace(**call.limits) if call.limits else batch_limits
            self.quorum_check.check(limits.quorum)
            jobs[limits].append(StagedJob(name, self._stage_archive(call)))
            stage_file(self._project, f"{name}.in", spool.data(call))
        return jobs

    def _stage_archive(self, call: SpooledCall) -> str:
        return self._archives.stage(self._batch.number, call.slave, call.bundle)

    # Jobs that are done again.

    def make_jobs_again(self, workunits: Sequence[Workunit]) -> None:
        """Create a replacement for each of the *workunits*."""
        sequences = sorted(workunit.sequence for workunit in workunits)
        for sequence in sequences:
            self._batch.reissue_counts[sequence] = self._batch.reissue_counts.get(sequence, 0) + 1
        self.make_jobs(sequences)

    def find_finished(self, sequences: Sequence[int]) -> list[Workunit]:
        """Return the latest workunit of each job in *sequences* that has finished.

        A workunit that the project has purged is represented by a placeholder.
        """
        workunits = self._batch.find_by_name(self._batch.latest_names(sequences))
        existing = {workunit.sequence: workunit for workunit in workunits}
        finished = []
        for sequence in sequences:
            if sequence not in existing:
                finished.append(Workunit(_PURGED_ID, sequence, 0, succeeded=True, error_mask=0))
            elif existing[sequence].finished:
                finished.append(existing[sequence])
        return finished

    def deliver_output_again(self, workunit: Workunit) -> bool:
        """Copy a workunit's uploaded output into the job directory's new/ again.

        Return False if the project has deleted the output, or if it was already rejected and
        quarantined.
        """
        if workunit.id == _PURGED_ID or not workunit.succeeded:
            return False
        name = self._batch.output_file_name(workunit)
        if name is None or "/" in name:
            return False
        path = self._project.upload_path(name)
        outcome = self._directory.outcome(workunit.sequence, OUTPUT).file
        try:
            data = disk.read_bounded(path, _MAX_OUTPUT_BYTES)
        except (FileNotFoundError, RejectedResult):
            return False
        if data in self._quarantined_outputs(outcome):
            return False
        disk.publish(self._directory.new / outcome, data)
        return True

    def _quarantined_outputs(self, outcome: str) -> Iterator[bytes]:
        """Yield the contents of earlier, rejected files with the name *outcome*."""
        for path in (self._directory.state / "quarantine").glob(f"{outcome}*"):
            if path.suffix != ".reason":
                yield path.read_bytes()
