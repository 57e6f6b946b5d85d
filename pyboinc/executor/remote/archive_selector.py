"""Picks the archive for each job of a function.

An archive holds the program's code and data.  Building one is slow, so it is used for many jobs,
even in later runs.  A new one is built when calls refer to a function or class that the archive
lacks.  Changes to the user's files may need a new archive too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence, Set

from pyboinc.errors import ConfigurationError, EncodeError
from pyboinc.executor.cache.earlier_results import EarlierResults
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.archive_builder import ArchiveBuilder
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.requirements import TrialState
from pyboinc.executor.remote.packing.value_packer import is_for_values
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.trials.coordinator import TrialCoordinator
from pyboinc.jobs.jobdir.archive_store import ListedFiles
from pyboinc.slave.large_files import LargeFile


class ArchiveSelector:
    """Picks or builds one function's archives.  New ones are tried on the *waiting_calls*."""

    def __init__(
        self,
        builder: ArchiveBuilder,
        trials: TrialCoordinator,
        earlier: EarlierResults,
        waiting_calls: Collection[RemoteCall],
    ) -> None:
        self._builder = builder
        self._updates = builder.updates
        self._trials = trials
        self._searches = earlier.searches
        self._waiting_calls = waiting_calls
        # An archive without a manifest (the description of the program) was made for local jobs,
        # and lacks the program's code.  One with the large files of a call suits only that call.
        self._earlier_archives = [
            archive
            for archive in earlier.stored.archives()
            if archive.version == builder.function.version
            and archive.manifest
            and not any(map(_is_named_by_call, ListedFiles.of(archive.path).large))
        ]
        self._archives: list[FunctionArchive] = []
        self._build_error: ConfigurationError | EncodeError | None = None
        self._follows_files = True

    @property
    def latest_files(self) -> Set[str]:
        return self._archives[-1].files if self._archives else set()

    def advance_trial(self, warn: Callable[[str], None]) -> bool:
        """Continue the trial in the background; return whether it has just ended.

        The tested archive replaces all others, and its messages are passed to *warn*.
        """
        try:
            tested = self._trials.advance()
        except (ConfigurationError, EncodeError) as error:
            self._build_error = error
            return True
        if tested:
            self._archives.clear()
            self._store(tested)
            for note in tested.packed.notes:
                warn(note)
        return tested is not None

    def refuse(self, error: ConfigurationError) -> None:
        """Raise *error* for all further calls."""
        self._build_error = error

    def cancel_trial(self) -> None:
        self._trials.cancel()
        self._archives = [
            archive
            for archive in self._archives
            if archive.requirements.trial is not TrialState.RUNNING
        ]

    def archive_for(
        self, calls: Sequence[RemoteCall], others: Sequence[RemoteCall] = ()
    ) -> FunctionArchive:
        """Return an archive that can run *calls*; build one if necessary.

        A new archive is tried on a sample of the waiting calls, or of *others* if none wait.
        """
        if self._build_error:
            raise self._build_error
        self._builder.check_arguments()
        lacks_files = self._updates.lacks_returned_files
        outdated = [archive for archive in self._archives if lacks_files(archive, calls)]
        self._archives = [archive for archive in self._archives if archive not in outdated]

        for archive in self._archives:
            if archive.has_all_definitions():
                current = self._with_current_files(archive, calls)
                return self._with_current_needs(current)
        try:
            added = self._add_archive(calls, outdated[0] if outdated else None, others)
            return self._with_current_needs(added)
        except ConfigurationError as error:
            self._build_error = error
            raise

    def _with_current_needs(self, archive: FunctionArchive) -> FunctionArchive:
        """Return *archive*, or its replacement if calls have missed programs or variables."""
        if archive.meets_needs():
            return archive
        replacement = self._builder.repack(archive, archive.requirements)
        replacement.inherited = archive.inherited
        replacement.returned_count = archive.returned_count
        self._archives.remove(archive)
        self._store(replacement)
        return replacement

    def _with_current_files(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall]
    ) -> FunctionArchive:
        """Return *archive*, or its replacement if the program has added or removed files."""
        if not self._follows_files or self._updates.follow_files(archive, calls):
            return archive
        try:
            replacement = self._add_archive(calls, replaced=archive)
        except ConfigurationError as error:
            # The calls may not need those files, in which case the program is correct.
            self._follows_files = False
            archive.add_notes([notes.outdated_files(self._builder.function.name, error)])
            return archive
        self._archives.remove(archive)
        return replacement

    def _add_archive(
        self,
        calls: Sequence[RemoteCall],
        replaced: FunctionArchive | None,
        others: Sequence[RemoteCall] = (),
    ) -> FunctionArchive:
        """Reload or build an archive for *calls*, and store it.

        The successor of a *replaced* archive inherits the requirements of the first in their line.
        """
        inherited = (replaced.inherited or replaced.requirements) if replaced else None
        archive = self._reload_archive()
        if archive is None:
            candidates = list(self._waiting_calls or others)
            archive = self._trials.new_archive(calls, candidates, inherited)
        archive.inherited = inherited
        archive.returned_count = max(call.returned_before for call in calls)
        self._store(archive)
        return archive

    def _store(self, archive: FunctionArchive) -> None:
        self._builder.store(archive)
        self._archives.append(archive)

    def _reload_archive(self) -> FunctionArchive | None:
        """Return an earlier run's last archive if it is still valid.  This is tried only once."""
        # A host notices that a call misses a file only if the archive lists it.
        stored = [] if self._searches.has_found_new_file else self._earlier_archives
        self._earlier_archives = []
        archive = self._builder.reload(stored[-1]) if stored else None
        return archive if archive and archive.has_all_definitions() else None


def _is_named_by_call(file: LargeFile) -> bool:
    return file.is_of_call and not is_for_values(file.name)
