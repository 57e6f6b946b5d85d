"""Observes whether a job with private files read the old content of the files that it changes.

That distinguishes a scratch file, which calls may overwrite in any order, from a table that they
read and update.  The job's first use of a file decides.  The answer is stored as the *basis* of the
change, which decides whether it conflicts with another job's.  ``conflicts.py`` lists the possible
values.

For a file that the job appends to, a later read counts too: it shows the old content as well.

An audit hook reports the uses by Python code.  Linux's inotify reports the uses by C libraries and
subprocesses; see inotify(7).
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from types import FrameType

from pyboinc.executor.own_files import Basis, Change
from pyboinc.system.inotify import InotifyEvent
from pyboinc.system.overlays import LayerPaths, Overlay, locate
from pyboinc.worker.reads.directory_watcher import DirectoryWatcher

_BASIS_BY_EVENT: dict[int, Basis] = {
    InotifyEvent.ACCESS: "read",
    InotifyEvent.MOVED_FROM: "read",
    InotifyEvent.MODIFY: "unobserved",
    InotifyEvent.CREATE: "unobserved",
    InotifyEvent.MOVED_TO: "unobserved",
    InotifyEvent.DELETE: "none",
}
_EVENTS = sum(_BASIS_BY_EVENT) | InotifyEvent.CLOSE_NOWRITE
_MAX_ENTRIES = 1000


class FileUses:
    """Records how one job first uses each file in the directories *roots*.

    The job server, the process that forks the jobs, creates this object.  Each job then works on
    its own forked copy.
    """

    def __init__(self, roots: Sequence[str]) -> None:
        # Use a separate watcher from the one that records a call's reads.  The many events that are
        # needed here could overflow the queue of that one.
        self.watcher = DirectoryWatcher(roots)
        self.lookups: Counter[str] = Counter()
        """How often the job has checked whether each file exists."""
        self.claims: set[str] = set()
        """The directories that the job has created with a ``mkdir`` that fails if they exist."""
        self._working_directories: set[str] = set()
        self._basis_by_path: dict[str, Basis] = {}
        self._read_files: set[str] = set()
        self._found_missing: set[str] = set()
        # Files that PyBOINC has open in order to hash them.  That must not count as a read by the
        # job.
        self._being_hashed: set[str] = set()
        # Directories that the job has created, so they held no files that it could have read.
        self._new_directories: list[str] = []

    def start(self) -> None:
        self.watcher.start(events=_EVENTS)

    def watch(self, directory: str) -> None:
        """Also watch *directory*, which may have been created after the job server started."""
        # Only watch directories in the job's private view.  Elsewhere, the events of other
        # processes would fill the queue.
        if locate(f"{directory}/any"):  # whether a file in it, of any name, would be in the view
            self.watcher.watch(directory, events=_EVENTS)

    def on_subprocess(self, directory: str) -> None:
        """Watch the working *directory* of a subprocess, and the directories in it.

        Only the first ``_MAX_ENTRIES`` entries are examined.  For a changed file in an unwatched
        directory, :meth:`with_basis` assumes that it was read first.
        """
        if directory not in self._working_directories:
            self._working_directories.add(directory)
            self.watch(directory)
            with os.scandir(directory) as entries:
                for entry in islice(entries, _MAX_ENTRIES):
                    if entry.is_dir():
                        self.watch(os.path.realpath(entry))

    def on_open(self, paths: LayerPaths, flags: int) -> None:
        """Record that Python code opens a file with the ``os.open`` *flags*."""
        path = paths.visible
        if not flags & (os.O_TRUNC | os.O_EXCL) and is_called_by_recorder():
            # PyBOINC is only hashing the file.  Ignore its events until it is closed again.
            self.read_events()
            if os.path.exists(path):
                self._being_hashed.add(path)
            return
        if flags & os.O_ACCMODE == os.O_RDONLY:
            self._read_files.add(path)
        elif flags & os.O_RDWR:  # only inotify shows whether the job reads it
            self.watch(os.path.dirname(path))
        if path not in self._basis_by_path:
            self._on_first_open(path, flags)

    def _on_first_open(self, path: str, flags: int) -> None:
        if flags & os.O_EXCL:
            self.lookups[path] += 1
        if flags & (os.O_TRUNC | os.O_EXCL):
            self.watch(os.path.dirname(path))
            self.record(path, "none")
        elif os.path.exists(path):
            self.record(path, "read")
        else:
            self.lookups[path] += 1

    def on_lookup(self, path: str) -> None:
        self.lookups[path] += 1
        if not os.path.lexists(path):
            self._found_missing.add(path)

    def on_mkdir(self, path: str) -> None:
        """Add a new directory *path* to ``claims``, unless the job has tested for it."""
        if path not in self.lookups and not os.path.lexists(path):
            self.claims.add(path)

    def is_in_new_directory(self, path: str) -> bool:
        """Whether the job has created one of the directories that contain *path*."""
        self.read_events()
        return path.startswith(tuple(self._new_directories))

    def record(self, path: str, basis: Basis) -> None:
        """Set the basis of *path*, unless an earlier use has already decided it."""
        self.read_events()  # pending events describe earlier uses
        self._basis_by_path.setdefault(path, basis)

    def read_events(self) -> None:
        for path, event in self.watcher.read_raw_events(of_directories=True):
            if event == InotifyEvent.CREATE | InotifyEvent.ISDIR:
                self._new_directories.append(f"{path}/")
            elif path in self._being_hashed:
                if event == InotifyEvent.CLOSE_NOWRITE:
                    self._being_hashed.remove(path)
            else:
                if event in (InotifyEvent.ACCESS, InotifyEvent.CLOSE_NOWRITE):
                    self._read_files.add(path)
                if event in _BASIS_BY_EVENT:
                    self._basis_by_path.setdefault(path, _BASIS_BY_EVENT[event])

    def with_basis(self, overlay: Overlay, changes: Iterable[Change]) -> Iterator[Change]:
        """Yield the *changes* that the job has made in *overlay*, each with its ``basis`` set.

        A change inside a directory that the job has removed does not depend on the old content, so
        its basis is "none".
        """
        removed_directories: tuple[str, ...] = ()
        new_directories = tuple(self._new_directories)
        for change in changes:
            path = f"{overlay.path}/{change.name}"
            basis = self._basis_by_path.get(path)
            if change.kind == "removed":
                if os.path.isdir(path):
                    removed_directories += (f"{change.name}/",)
            elif change.kind == "folder" and not f"{change.name}/".startswith(removed_directories):
                basis = "existence" if path in self.claims else None
            elif change.kind != "file" or change.name.startswith(removed_directories):
                basis = None
            # The file was written through a memory mapping, or its events were missed.
            elif basis is None:
                is_real = os.path.exists(f"{overlay.lower}/{change.name}")
                basis = "read" if is_real and not path.startswith(new_directories) else "unobserved"
            elif basis == "none" and path in self.lookups:
                basis = "existence"
            if basis and change.is_append and (append_basis := self._basis_of_append(path)):
                yield change._replace(basis=append_basis, is_dependent_append=True)
            else:
                yield change._replace(basis=basis or "none")

    def _basis_of_append(self, path: str) -> Basis | None:
        """Return what the job learned about a file that it appended to; None if nothing."""
        # With the basis "none", the job can have read only what it wrote itself.
        if path in self._read_files and self._basis_by_path.get(path) != "none":
            return "read"
        return "existence" if path in self._found_missing else None


def is_called_with_exist_ok() -> bool:
    """Whether the current ``mkdir`` comes from a function called with ``exist_ok=True``."""
    frame: FrameType | None = sys._getframe()
    while frame and frame.f_globals.get("__name__", "").startswith("pyboinc."):
        frame = frame.f_back
    return frame is not None and bool(frame.f_locals.get("exist_ok"))


def is_called_by_recorder() -> bool:
    """Whether a file is being opened by ``pyboinc.reuse``, which hashes what a call reads."""
    frame: FrameType | None = sys._getframe()
    while frame and not str(frame.f_globals.get("__name__")).startswith("pyboinc.reuse."):
        frame = frame.f_back
    return frame is not None
