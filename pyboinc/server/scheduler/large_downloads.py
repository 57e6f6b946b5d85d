"""Describes the large files of a batch's jobs (:mod:`pyboinc.slave.large_files`) to BOINC clients.

A client keeps a *sticky* file after its task has ended.  A file of the program is sticky.  A file
that a call has named is sticky only once a second job needs it, so that the files of single jobs do
not pile up on hosts.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from pyboinc.jobdir.archive_store import ArchiveStore, ListedFiles
from pyboinc.jobdir.large_file_store import STORED_NAME_PATTERN, LargeFileStore
from pyboinc.jobdir.paths import JobPaths
from pyboinc.project.policy import STICKY_SECONDS
from pyboinc.server.batch.jobs import BatchJobs
from pyboinc.server.batch.records import StoredJob
from pyboinc.server.scheduler.scheduler_reply import DownloadFile
from pyboinc.slave.large_files import LargeFile


class LargeDownloads:
    """The large files of the *jobs* in the job *directory*."""

    def __init__(self, jobs: BatchJobs, directory: Path) -> None:
        paths = JobPaths(directory)
        self.store = LargeFileStore(paths.large_files)
        self._archives = ArchiveStore(paths.archives)
        self._jobs = jobs
        self._first_job: dict[str, int | None] = {}  # by digest; None once several jobs need it

    def listed_for(self, job: StoredJob) -> ListedFiles:
        return self._archives.listed_files(self._jobs.archive_digest(job))

    def downloads_for(self, job: StoredJob) -> list[DownloadFile]:
        """Return the downloads of *job*; raise ``RejectedArchive`` if one is not stored."""
        by_content = {file.digest: file for file in self.listed_for(job).large}
        return [self._download(file, job.workunit.id) for file in by_content.values()]

    def _download(self, file: LargeFile, job_id: int) -> DownloadFile:
        if self._first_job.setdefault(file.digest, job_id) != job_id:
            self._first_job[file.digest] = None
        is_sticky = not file.is_of_call or self._first_job[file.digest] is None
        return DownloadFile(
            file.stored_name,
            f"download/{file.stored_name}",
            file.size,
            self.store.md5_of(file),
            sticky=is_sticky,
            sticky_lifetime=STICKY_SECONDS if is_sticky else 0,
        )

    def sizes_for(self, jobs: Iterable[StoredJob]) -> dict[str, int]:
        """Return the size of each file that the *jobs* need, by the name that clients know."""
        return {file.stored_name: file.size for job in jobs for file in self.listed_for(job).large}

    def unneeded(self, names: Iterable[str]) -> list[str]:
        """Return the large files among a client's *names* that the batch no longer has."""
        large = filter(STORED_NAME_PATTERN.fullmatch, names)
        return [name for name in large if self.store.find(name) is None]
