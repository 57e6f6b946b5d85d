"""Undoes a local trial's writes to those of the user's files that no overlay protects.

A trial must leave the user's files as they were.  An overlay ensures that by diverting writes, but
only in the directories that the program names, and some systems have none.  Elsewhere, this module
notes what Python code is about to overwrite, remove or create, and restores it when the trial ends.
An append to an existing file goes to a copy instead, because the program may append to it
meanwhile.  Writes by C code or a subprocess cannot be seen in time, and are not undone.

If the trial has moved or removed a file that has no backup, nothing is restored: one of the new
files may hold the only remaining copy of that data.

Changes also stay in files of 64 MiB or more, in those of other users, and in SQLite databases whose
``-wal`` file is not empty.
"""

from __future__ import annotations

import builtins
import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from typing import Any, NamedTuple

from pyboinc import file_events, process_hooks
from pyboinc.executor.own_files import Basis, Change, hash_start
from pyboinc.jobs.jobdir.paths import is_in_state_directory
from pyboinc.system import overlays
from pyboinc.utils.introspection.user_code import is_users_file

MAX_COPIED_BYTES = 64 << 20
"""The size limit for a backup.  A larger file is slow to copy, and hosts cannot change one."""

ANYWHERE = -1
"""The ``root`` of these changes: the index of a trial's last root directory, which is "/"."""


class _Original(NamedTuple):
    """What was at a path before the trial: the *backup* of a file, or None if there was nothing."""

    backup: str | None
    basis: Basis
    """What the trial knew about the file before changing it, such as its content."""


class TrialWrites:
    """Backs up the files that this process changes to the directory *scratch*, for :meth:`undo`.

    Inside ``paused()``, this object's own use of files is not recorded as the call's.
    """

    def __init__(self, scratch: str, paused: Callable[[], AbstractContextManager[None]]) -> None:
        self._scratch = scratch
        self._paused = paused
        self._originals: dict[str, _Original] = {}
        self._new_directories: list[str] = []
        self._append_copies: dict[str, tuple[str, int]] = {}  # each with its original size
        self._read: set[str] = set()
        self._inodes: dict[str, int] = {}  # of the user's files that the trial has used
        self._own_work = process_hooks.ThreadPause()  # entered while this object uses files
        self._is_active = True
        self._began_at = time.time_ns()
        self._open = builtins.open
        self._caches = os.path.join(os.path.expanduser("~"), ".")  # such as ~/.cache

    def install(self) -> None:
        operations = (
            file_events.OPEN,
            file_events.TRUNCATE,
            file_events.RENAME,
            file_events.REMOVE,
            file_events.MAKE_DIRECTORY,
        )
        file_events.add_hook(self._on_file_event, *operations)
        process_hooks.wrap(builtins, "open", self._open_redirected)

    def _open_redirected(
        self, real_open: Callable[..., Any], file: Any, mode: str = "r", *args: Any, **kwargs: Any
    ) -> Any:
        return real_open(self._file_to_open(file, mode), mode, *args, **kwargs)

    def has_written(self) -> bool:
        return bool(self._append_copies) or any(map(os.path.isfile, self._originals))

    def _is_exposed(self, path: str) -> bool:
        """Whether *path* is a file of the user's that no overlay protects."""
        is_ours = is_in_state_directory(path) or path.startswith(os.path.dirname(self._scratch))
        if is_ours or path.startswith(self._caches) or not is_users_file(path):
            return False
        is_special = os.path.exists(path) and not os.path.isfile(path)
        return not is_special and overlays.locate(path) is None

    def _file_to_open(self, file: Any, mode: str) -> Any:
        """Return what ``open`` should really open: *file*, or the copy that takes its appends."""
        path = None if isinstance(file, int) else file_events.path_of(file)
        if path is None or not self._is_active or self._own_work.depth:
            return file
        if "a" in mode and path not in self._append_copies and path not in self._originals:
            self._run_unobserved(self._copy_for_appends, path)
        if path in self._append_copies:
            copy, _ = self._append_copies[path]
            return copy
        return file

    def _copy_for_appends(self, path: str) -> None:
        if not (os.path.isfile(path) and self._is_exposed(path)):
            return
        copy = self._new_scratch_path()
        size = os.path.getsize(path)
        if size < MAX_COPIED_BYTES:
            shutil.copyfile(path, copy)
        else:  # too large to copy; a file of zeros at least has the same size
            with self._open(copy, "wb") as file:
                file.truncate(size)
        self._append_copies[path] = copy, os.path.getsize(copy)

    def _new_scratch_path(self) -> str:
        os.makedirs(self._scratch, exist_ok=True)
        return os.path.join(self._scratch, str(len(self._originals) + len(self._append_copies)))

    def _on_file_event(self, event: file_events.FileEvent) -> None:
        if not self._is_active or self._own_work.depth:
            return
        if event.operation == file_events.OPEN and not event.writes:
            self._read.add(event.path)
            self._run_unobserved(self._note_inode, event.path)
        elif event.operation == file_events.MAKE_DIRECTORY:
            self._run_unobserved(self._note_directory, event.path)
        else:
            if event.writes and not event.flags & (os.O_TRUNC | os.O_WRONLY):
                self._read.add(event.path)
            for path in filter(None, (event.path, event.target)):
                self._run_unobserved(self._keep_original, path)

    def _run_unobserved(self, action: Callable[[str], None], path: str) -> None:
        # Ignore errors: the call's own operation is about to raise the same one.
        with self._own_work, self._paused(), suppress(OSError):
            action(path)

    def _note_directory(self, path: str) -> None:
        if not os.path.lexists(path) and self._is_exposed(path):
            self._new_directories.append(path)

    def _note_inode(self, path: str) -> None:
        if path not in self._inodes and path not in self._originals and self._is_exposed(path):
            status = os.stat(path)
            if status.st_mtime_ns <= self._began_at:  # otherwise, a subprocess has just written it
                self._inodes[path] = status.st_ino

    def _has_lost_a_file(self) -> bool:
        """Whether a file that has no backup was removed or replaced."""
        return any(
            not os.path.exists(path) or os.stat(path).st_ino != inode
            for path, inode in self._inodes.items()
            if path not in self._originals
        )

    def _keep_original(self, path: str) -> None:
        if path in self._originals or not self._is_exposed(path):
            return
        if not os.path.lexists(path):
            self._originals[path] = _Original(backup=None, basis="none")
        elif os.path.getsize(path) < MAX_COPIED_BYTES:
            backup = shutil.copy2(path, self._new_scratch_path())
            self._originals[path] = _Original(backup, "read" if path in self._read else "none")
        else:
            self._note_inode(path)

    def undo(self) -> list[Change]:
        """Restore the user's files, and return the changes that the trial had made to them."""
        self._is_active = False
        if self._has_lost_a_file():
            return list(self._appends())
        changes = [
            Change("folder", ANYWHERE, path.lstrip("/"))
            for path in dict.fromkeys(self._new_directories)
            if os.path.isdir(path)
        ]
        changes += self._appends()
        for path, original in self._originals.items():
            with suppress(OSError):  # the call has removed its directory
                changes += self._restore(path, original)
        for path in sorted(self._new_directories, reverse=True):
            with suppress(OSError):  # it has a file that could not be observed
                os.rmdir(path)
        return changes

    def _appends(self) -> Iterator[Change]:
        for path, (copy, size) in self._append_copies.items():
            with self._open(copy, "rb") as file:
                file.seek(size)
                yield Change("file", ANYWHERE, path.lstrip("/"), offset=size, content=file.read())

    def _restore(self, path: str, original: _Original) -> list[Change]:
        """Put the *original* back at *path*, and return the trial's change to it, if any."""
        name = path.lstrip("/")
        digest = _digest_of(path)
        original_digest = original.backup and _digest_of(original.backup)
        is_same = digest == original_digest
        if is_same and (digest is None or original.basis == "read"):
            return []
        if original.backup is None:
            os.unlink(path)
        else:
            os.makedirs(os.path.dirname(path), exist_ok=True)
            shutil.copy2(original.backup, path)
        if digest is None:
            return [Change("removed", ANYWHERE, name)]
        # Only the content's digest is needed.  It is given as the name of a file with the content.
        return [Change("file", ANYWHERE, name, content=f"{digest}-trial", basis=original.basis)]


def _digest_of(path: str) -> str | None:
    return hash_start(path, os.path.getsize(path)) if os.path.isfile(path) else None
