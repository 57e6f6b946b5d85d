"""Detects changes to the files that local slaves have read, listed or looked for.

A slave that runs on this computer can open any of the user's files, and its results then depend on
them.  Slaves run concurrently, so they store their record as one small *entry* for each read.  A
file can have several *valid* states there, each of which counts as unchanged.

Only the user's changes count, so a file is exempt if the program or a slave was seen to write it.

Listings, patterns and queries about a file are *lookups*.  Programs often write into the
directories that their slaves list, and writes by C libraries and subprocesses are not seen.  So for
lookups, any change between the start and the end of a run is attributed to the program too.  A run
that was killed has no recorded end.  The next run cannot tell who made a change, so it warns about
it and resumes.

These dependencies are not tracked:

* A listing of a shared directory, such as ``/tmp`` or the home directory.
* The results of ``readlink``, ``os.access``, ``os.lstat``, ``os.path.lexists`` and a directory
  entry's ``stat()``, and the hidden or ``.py`` files that a pattern matches.
* A file that is read by absolute path from a notebook's slave, or only by C code while no input
  names it.  The search of an input ends if its first 1,000 values contain no path.
"""

from __future__ import annotations

import atexit
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from pyboinc.errors import PyboincError
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.reuse.listener import LISTENER
from pyboinc.reuse.program_files import PROGRAM_FILES
from pyboinc.reuse.record import DependencyChange, ReadKind, State, StateReader
from pyboinc.reuse.recorder import may_be_data
from pyboinc.reuse.runs.current import files_written_by_program
from pyboinc.reuse.runs.write_log import WriteKind
from pyboinc.shipping.analysis.file_digests import file_fingerprint, load_digests
from pyboinc.slave.files import READ_BY_SLAVES
from pyboinc.utils.filesystem import disk
from pyboinc.utils.introspection.user_code import is_shared_folder
from pyboinc.utils.messages.formatting import printable_line
from pyboinc.utils.messages.log import say
from pyboinc.worker.reads.read_entries import LOOKUPS_DIRECTORY, WRITTEN_SUFFIX, ReadEntry, look_up

_MIXED = "mixed"
"""The state of a file whose contents differ between the results that are in use."""

_directories_in_use: set[Path] = set()
"""The job directories in which this process has begun a run."""


class _FileChange(NamedTuple):
    """A *change* that gives a file of *entry*, which is stored at *location*, another *state*."""

    location: Path
    entry: ReadEntry
    change: DependencyChange
    state: State


class SlaveReads:
    """What the slaves of *directory* have read, compared with the files as they are now."""

    def __init__(self, directory: JobDirectory) -> None:
        self._directory = directory
        self._reader = StateReader(directory.path)
        # This file exists only if the last run has recorded the final states of its lookups.
        self._end_marker = directory.state / LOOKUPS_DIRECTORY / ".ended"

    def changes(self) -> list[DependencyChange]:
        """Return the changes that the user has made."""
        differences = self._changed_contents()
        if self._directory.path not in _directories_in_use and self._end_marker.exists():
            differences += self._changed_lookups()
        return [difference.change for difference in differences if self._is_by_user(difference)]

    def update(self, keeps_results: bool) -> None:
        """Store the current states, so that they no longer count as changes.

        If the run *keeps_results* although the user has changed a file, no state of that file fits
        all results, so it counts as changed from now on.
        """
        differences = [self._marked_if_written(changed) for changed in self._changed_contents()]
        is_first_phase = self._directory.path not in _directories_in_use
        has_ended = self._end_marker.exists()
        lookups = self._changed_lookups() if is_first_phase else []
        if has_ended or not self._directory.spool:
            differences += lookups
        else:
            _warn_of_unexplained([changed.change for changed in filter(self._is_by_user, lookups)])
            _store(lookups)
        if keeps_results:
            differences = [
                changed._replace(state=_MIXED) if self._is_by_user(changed) else changed
                for changed in differences
            ]
        _store(differences, replaces=self._is_by_user)
        if is_first_phase:
            if has_ended:
                disk.remove(self._end_marker)
            _directories_in_use.add(self._directory.path)
            atexit.register(SlaveReads(self._directory).end_run)  # with the entries of that time

    def end_run(self) -> None:
        """Make what the lookups find now valid, in addition to what they found before."""
        # If this fails, the next run takes this one for killed, and merely warns about changes.
        # The listener, which records the program's file accesses, must ignore ours.
        with suppress(OSError, PyboincError), LISTENER.paused_in_this_thread():
            if self._lookups:
                _store(filter(_is_not_mixed, self._changed_lookups()))
                disk.publish(self._end_marker, b"")

    # What has changed.

    @cached_property
    def _contents(self) -> dict[Path, ReadEntry]:
        return _load(self._directory.state / READ_BY_SLAVES, ReadEntry.parse_content)

    @cached_property
    def _lookups(self) -> dict[Path, ReadEntry]:
        return _load(self._directory.state / LOOKUPS_DIRECTORY, ReadEntry.parse_lookup)

    def _changed_contents(self) -> list[_FileChange]:
        if self._contents:
            load_digests(self._directory.state)  # so that unchanged files are not hashed again
        differences: list[_FileChange] = []
        for location, entry in self._contents.items():
            is_written = location.suffix or location.with_suffix(WRITTEN_SUFFIX) in self._contents
            if not is_written and may_be_data(self._reader.path_of(entry.name)):
                state = self._reader.state(entry.kind, entry.name)
                differences += _compare(location, entry, {entry.name: state})
        return differences

    def _changed_lookups(self) -> list[_FileChange]:
        differences: list[_FileChange] = []
        for location, entry in self._lookups.items():
            found = look_up(entry.kind, entry.name, str(self._directory.path))
            differences += _compare(location, entry, found)
        return [changed for changed in differences if self._may_be_input(changed.change.subject)]

    def _may_be_input(self, file: str) -> bool:
        path = self._reader.path_of(file)
        folder, name = os.path.split(path)
        if folder in self._listed_shared_folders or not may_be_data(path):
            return False
        return bool(self._reader.without_byproducts(folder, [name]))

    @cached_property
    def _listed_shared_folders(self) -> set[str]:
        """The folders like ``/tmp`` that slaves list; other programs keep changing them."""
        folders = set()
        for entry in self._lookups.values():
            path = os.path.normpath(self._reader.path_of(entry.name))
            if entry.kind is ReadKind.LISTING or path.endswith("/*"):
                folders.add(path.removesuffix("/*"))
        return {folder for folder in folders if os.path.isdir(folder) and is_shared_folder(folder)}

    # Who has changed it.

    @cached_property
    def written(self) -> set[str]:
        """The names of the files that the program or its slaves were seen to change."""
        written = files_written_by_program(self._directory)  # in earlier runs
        written.update(map(self._reader.name_of, PROGRAM_FILES.written))  # in this run
        written.update(entry.name for location, entry in self._contents.items() if location.suffix)
        return written

    @cached_property
    def _removed(self) -> set[str]:
        return files_written_by_program(self._directory, [WriteKind.REMOVAL])

    @cached_property
    def _written_contents(self) -> set[State]:
        return {file_fingerprint(self._reader.path_of(name)) for name in self.written} - {None}

    def _is_by_user(self, difference: _FileChange) -> bool:
        file = difference.change.subject
        path = self._reader.path_of(file)
        if self._reader.is_among(path, self.written):
            return False
        if difference.state is None and self._reader.is_among(path, self._removed):
            return False
        if difference.entry.kind is ReadKind.CONTENT and difference.state is None:
            # The program may have moved the file, for example to a directory for finished inputs.
            return self._written_contents.isdisjoint(difference.entry.states[file])
        return True

    def _marked_if_written(self, difference: _FileChange) -> _FileChange:
        """Return *difference* with the location of a written file, if the program has made it.

        The list of the program's writes is reset for each new edition of calls, but this mark
        stays.  A file that the program has only moved away gets none, because the user may put new
        data in its place.
        """
        if difference.state is None or self._is_by_user(difference):
            return difference
        return difference._replace(location=difference.location.with_suffix(WRITTEN_SUFFIX))


def _is_not_mixed(difference: _FileChange) -> bool:
    return _MIXED not in difference.entry.states.get(difference.change.subject, ())


def _compare(location: Path, entry: ReadEntry, found: dict[str, State]) -> Iterator[_FileChange]:
    for file in sorted({*found, *entry.states}):
        state = found.get(file)
        # A file that the entry does not name was missing when the slave looked.
        if state in entry.states.get(file, (None,)):
            continue
        description = "changed" if file in entry.states else "is new"
        change = DependencyChange(file, "is gone" if state is None else description)
        yield _FileChange(location, entry, change, state)


def _load(directory: Path, parse: Callable[[bytes], ReadEntry]) -> dict[Path, ReadEntry]:
    entries = {}
    for name in disk.listing_if_any(directory):
        if not name.startswith("."):  # temporary files, the lookups and the end marker
            # A running slave may have just removed the file, or a crash has left it incomplete.
            with suppress(FileNotFoundError, ValueError):
                entries[directory / name] = parse((directory / name).read_bytes())
    return entries


def _store(
    differences: Iterable[_FileChange], replaces: Callable[[_FileChange], bool] = lambda _: False
) -> None:
    """Make each new state valid; the only valid one if the difference *replaces* the others."""
    entries = {}
    for difference in differences:
        entry = entries[difference.location] = difference.entry
        entry.add_state(difference.change.subject, difference.state, replaces(difference))
    disk.publish_all({location: entry.to_bytes() for location, entry in entries.items()})


def _warn_of_unexplained(changes: list[DependencyChange]) -> None:
    if changes:
        more = f" (and {len(changes) - 1} more)" if len(changes) > 1 else ""
        say(
            f"pyboinc: where a slave looked, {printable_line(str(changes[0]))}{more}. The last "
            "run was killed, so the program itself may have done that, and its results are "
            "reused; if you did it, run again with --fresh"
        )
