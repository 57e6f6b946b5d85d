"""A call queue for volunteers' computers, which chooses the archive that each job is sent with.

The *archive* is a zip file with the program's code and data.  Building and testing one is slow, so
it serves many jobs, even in later runs.  Another is built only when calls refer to a function or
class that it lacks, or share a large argument that it lacks.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from dataclasses import replace
from typing import cast

from pyboinc.app.bundle import Bundle
from pyboinc.app.job_files import MAX_ARCHIVE_BYTES
from pyboinc.errors import ConfigurationError
from pyboinc.executor.archive_builder import ArchiveBuilder
from pyboinc.executor.archive_for_volunteers import VolunteerArchive
from pyboinc.executor.call_queue import CallQueue
from pyboinc.executor.earlier_results import EarlierResults
from pyboinc.executor.function_for_volunteers import FunctionForVolunteers, VolunteerCall
from pyboinc.executor.program_calls import Call
from pyboinc.master.calls import Calls

_MAX_BYTES_FOR_LATER_JOBS = MAX_ARCHIVE_BYTES // 4
"""How much of an archive may be filled with values that only waiting calls need."""


class VolunteerCallQueue(CallQueue):
    """The waiting calls of *function*.  Its archives are saved through *store*."""

    jobs_need_copy = False

    def __init__(
        self,
        function: FunctionForVolunteers,
        earlier: EarlierResults,
        store: Calls,
        builder: ArchiveBuilder,
    ) -> None:
        super().__init__(function, earlier)
        self._function = function
        self._store = store
        self._builder = builder
        self.call_time = builder.call_time
        self._earlier_archives = [
            archive
            for archive in earlier.archives()
            if archive.edition == function.edition and archive.manifest
        ]
        self._archives: list[VolunteerArchive] = []
        self._refusal: ConfigurationError | None = None

    def input_size(self, call: Call) -> int:
        """Estimate how many bytes *call* adds to the input of its job, including its files."""
        sends_files = self._archives and self._archives[-1].needs.sends_named_files
        file_bytes = cast(VolunteerCall, call).file_bytes() if sends_files else 0
        return super().input_size(call) + file_bytes

    def prepare_job(self, calls: Sequence[Call]) -> tuple[Bundle, bytes]:
        """Return the archive and the input; raise ``ConfigurationError`` if the trial fails."""
        job_calls = cast("Sequence[VolunteerCall]", calls)
        archive = self._archive_for(job_calls)
        return archive.bundle, archive.encode_input(job_calls)

    def time_calls(self) -> None:
        """Time some calls locally, so that jobs can be sized before they are created."""
        self._archive_for([self._waiting_calls[0]])
        if self.call_time.seconds is None:  # the archive was reused, so no trial has run
            self._builder.time_sample(self._waiting_calls)

    @property
    def _waiting_calls(self) -> Sequence[VolunteerCall]:
        return cast("Sequence[VolunteerCall]", self.waiting)

    def _archive_for(self, calls: Sequence[VolunteerCall]) -> VolunteerArchive:
        if self._refusal:
            raise self._refusal
        needed = self._shared_values(calls, MAX_ARCHIVE_BYTES)
        for archive in self._archives:
            if archive.can_serve(needed.keys()):
                return archive
        try:
            archive = self._reload_archive(needed.keys()) or self._builder.build(
                needed | self._shared_values(self._waiting_calls, _MAX_BYTES_FOR_LATER_JOBS),
                calls[0],
                self._waiting_calls,
            )
        except ConfigurationError as refusal:
            self._refusal = refusal
            raise
        self._store.archives.add_function(archive.bundle)
        archive.bundle = replace(archive.bundle, data=b"")  # it is on disk now: free the memory
        self._archives.append(archive)
        return archive

    def _reload_archive(self, needed: Set[str]) -> VolunteerArchive | None:
        """Return the latest archive of an earlier run if it will do; it gets only one chance."""
        stored, self._earlier_archives = self._earlier_archives, []
        archive = self._builder.reload(stored[-1]) if stored else None
        return archive if archive and archive.can_serve(needed) else None

    def _shared_values(self, calls: Iterable[VolunteerCall], max_bytes: int) -> dict[str, bytes]:
        """Return the large values in *calls* that several calls use, up to *max_bytes* in total."""
        use_counts = self._function.encoder.use_counts
        shared: dict[str, bytes] = {}
        for call in calls:
            for name, value in call.large_values.items():
                if use_counts[name] > 1 and name not in shared and len(value.data) <= max_bytes:
                    shared[name] = value.data
                    max_bytes -= len(value.data)
        return shared
