"""Makes one workunit for each call, even if the master was killed before and runs again.

Only those workunits are made that the project's database does not have.  The work is done page by
page, so that a million jobs take no more memory than a thousand.  The files of a page are synced
before its workunits are made, so no workunit is ever without its files.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from hashlib import md5

from pyboinc import disk
from pyboinc.backends.boinc.archives import Archives, NotSigned
from pyboinc.backends.boinc.create_work import CreateWork, StagedJob
from pyboinc.backends.boinc.project_config import Project
from pyboinc.backends.boinc.queries import Batch, Workunit, split_into_pages
from pyboinc.backends.boinc.quorum_check import QuorumCheck
from pyboinc.backends.boinc.staging import is_staged, stage_file, unstage_file, write_shared_file
from pyboinc.backends.boinc.watch import has_outcome
from pyboinc.backends.boinc.workunit_names import workunit_name
from pyboinc.config.limits import Limits
from pyboinc.errors import BackendError, CheckpointMismatch, RejectedResult
from pyboinc.jobdir import OUTPUT, JobDirectory
from pyboinc.jobdir.spool_and_journal import SpooledCall

_MAX_ROUNDS = 5
"""How often create_work is told to make the missing jobs, if some of them are made each time."""

_MAX_OUTPUT_BYTES = 1 << 32


class JobMaker:
    """Makes the jobs of one batch."""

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
        """Names the workunits whose outputs the assimilator must drop."""

    # Jobs that were made before.

    def check_existing_jobs(
        self, first: int, last: int, jobs_made: int
    ) -> tuple[Sequence[int], list[Workunit]]:
        """Return which jobs from *first* to *last* are missing, and workunits with an old slave.

        Jobs below *jobs_made* are never missing: if they have no rows, the project has purged them.
        Inputs that a power cut has removed are staged again.  Raises :class:`CheckpointMismatch` if
        a job was made for another input.
        """
        refused = self._read_refused_names()
        exists = bytearray(last - first)
        outdated: list[Workunit] = []
        for workunit in self._read_workunits(first, last):
            exists[workunit.sequence - first] = 1
            call = self._directory.spool.call(workunit.sequence)
            self._check_input(workunit, call)
            if workunit.finished:
                # An output that is here was delivered before its workunit was refused.
                is_refused = self._workunit_name(workunit) in refused
                is_outdated = is_refused and not has_outcome(self._directory, workunit.sequence)
            else:
                self._restore_input(workunit, call)
                is_outdated = not self._has_current_archive(workunit, call)
            if is_outdated and self._batch.is_latest(workunit):
                outdated.append(workunit)
        missing: Sequence[int] = range(max(first, jobs_made), last)
        if any(exists):
            missing = [sequence for sequence in missing if not exists[sequence - first]]
        return missing, outdated

    def refuse_outputs(self, outdated: Sequence[Workunit]) -> None:
        """Let the assimilator drop the outputs of these workunits, whose slave was changed.

        This must be done before new workunits are made, because the changed slave may not be signed
        yet.  Workunits that were refused before stay refused if others were made for their jobs.
        The rest may be up to date again, because the user may have undone an edit.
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
        return {*text.split()}

    def _workunit_name(self, workunit: Workunit) -> str:
        return workunit_name(self._batch.number, workunit.sequence, workunit.reissue_number)

    def _read_workunits(self, first: int, last: int) -> Iterator[Workunit]:
        """Yield the workunits of the jobs from *first* to *last*."""
        if not first:
            for workunits in self._batch.read_pages():
                yield from (workunit for workunit in workunits if workunit.sequence < last)
            return
        for page in split_into_pages(range(first, last)):
            names = [workunit_name(self._batch.number, sequence) for sequence in page]
            yield from self._batch.find_by_name(names)

    def _check_input(self, workunit: Workunit, call: SpooledCall) -> None:
        """Raise if the workunit was made for another input than its *call* has now."""
        checksum = md5(self._directory.spool.data(call), usedforsecurity=False).hexdigest()
        if checksum != workunit.input_md5:
            raise CheckpointMismatch(
                f"job {self._batch.number}_{workunit.sequence} was made before, with another input "
                "than is called for now: this job directory, or a part of it, is older than the "
                "project's state. Restore all of it from one backup, or start anew with --fresh"
            )

    def _has_current_archive(self, workunit: Workunit, call: SpooledCall) -> bool:
        """Return whether the workunit has the slave's archive that its call names now."""
        try:
            return self._stage_archive(call) == workunit.archive
        except NotSigned:
            return False  # no job can have an archive before it is signed

    def _restore_input(self, workunit: Workunit, call: SpooledCall) -> None:
        """Stage the workunit's input again if a power cut has removed it."""
        name = f"{self._workunit_name(workunit)}.in"
        if is_staged(self._project, name, call.size):
            return
        stage_file(self._project, name, self._directory.spool.data(call))
        disk.sync_file_system(self._project.download_folder)
        # If the job is finished by now, the project's file deleter may not remove the file again.
        if any(row.finished for row in self._batch.find_by_id([workunit.id])):
            unstage_file(self._project, name)

    # Making jobs.

    def make_jobs(self, sequences: Sequence[int]) -> None:
        """Make these jobs.  Raise :class:`BackendError` unless all of them exist afterwards."""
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
            if len(missing) == len(sequences) and len(errors) > 1:
                break
            sequences = missing
        last_error = f" (it said: {errors[-1]})" if errors else ""
        raise BackendError(
            f"{self._project.program_path('create_work')} did not make {len(sequences)} of the "
            f"jobs that it was told to make{last_error}; mend that, and run the same command: what "
            "is made stays"
        )

    def _find_missing(self, sequences: Sequence[int]) -> list[int]:
        """Return which of these jobs the project does not have."""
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
        """Make a new workunit for the job of each of these workunits."""
        sequences = sorted(workunit.sequence for workunit in workunits)
        for sequence in sequences:
            self._batch.reissue_counts[sequence] = self._batch.reissue_counts.get(sequence, 0) + 1
        self.make_jobs(sequences)

    def find_finished(self, sequences: Sequence[int]) -> list[Workunit]:
        """Return the latest workunits of those jobs that are finished.

        If the project has purged a workunit, the one that is returned for it has the ID 0.
        """
        workunits = self._batch.find_by_name(self._batch.latest_names(sequences))
        existing = {workunit.sequence: workunit for workunit in workunits}
        return [
            existing.get(sequence) or Workunit(0, sequence, 0, succeeded=True, error_mask=0)
            for sequence in sequences
            if sequence not in existing or existing[sequence].finished
        ]

    def deliver_output_again(self, workunit: Workunit) -> bool:
        """Put the uploaded output of a workunit into new/ again; return whether that was possible.

        It is not if the project has deleted the output, or if the master has refused it before.
        """
        if not workunit.id or not workunit.succeeded:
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
        """Yield the outputs in quarantine for the outcome with this file name."""
        for path in (self._directory.state / "quarantine").glob(f"{outcome}*"):
            if path.suffix != ".reason":
                yield path.read_bytes()
