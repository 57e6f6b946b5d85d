"""Decides, as a job uses its files, which of them stay private and which are the real ones.

A *private* file is in the job's own *view* of the directories, which other jobs do not see.  A
*shared* file is the real one.  For example, concurrent jobs need their own ``input.dat``, but the
same SQLite database.  An audit hook in each job tells the two apart, and also reports what the job
reads and which locks it takes.

``fcntl.flock`` and ``fcntl.lockf`` lock the real file.  From its first lock on, a call shares each
file that it opens and has not written yet.  While it holds a lock, it also renames and removes the
real files.  While it holds none, a file that it opens with "w" is private unless already shared.
These limits remain:

* What a subprocess or C code writes stays private, even under a lock.
* A lock excludes nobody if the call has already written to that private file, or has opened it with
  "a" and it is not named like a lock.
* ``fcntl.fcntl``, ``os.lockf``, and locks that C code or a subprocess takes on a private file
  exclude nobody.
* If a call empties a file, opens it again and then locks it, the real file keeps its content.
* Other calls see a directory that was renamed under a lock only when the call has finished.  The
  same holds for a private file that was renamed between two locks.
* A call that is repeated, after a conflict or a kill, writes to shared files again.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import shutil
import stat
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from pyboinc import file_events, process_events, process_hooks
from pyboinc.executor.inherited_files import LogCapture
from pyboinc.executor.local.private_files import shared_files, unfinished_jobs
from pyboinc.executor.local.private_files.file_use import (
    FileUses,
    is_called_by_recorder,
    is_called_with_exist_ok,
)
from pyboinc.executor.local.private_files.lock_files import (
    LockFiles,
    LockIsHeld,
    is_named_like_lock,
)
from pyboinc.file_events import FileEvent
from pyboinc.jobs.jobdir.paths import is_in_state_directory
from pyboinc.system import overlays
from pyboinc.system.descriptors import is_locked
from pyboinc.utils.filesystem.rmtree import remove

_PRIVATE_LOG_WARNING = (
    "lock {}, but each appends to a private copy, so the lock excludes no other call; if it guards "
    'more than these rows, open the file with "a+" and lock it before you write'
)
_PRIVATE_OUTPUT_WARNING = (
    "run a subprocess under a lock, but its files stay private until the call ends; if the lock's "
    "next holder needs them, use ProcessPoolExecutor"
)


class SharingHook:
    """Exempts files from a job's view when a private copy would break them.

    This audit hook sees what Python is about to do, and *shares* a file by putting a link to the
    real one (the overlay's *lower* layer) in the view (its *upper* layer)::

        opened to modify in place (``np.memmap``)    shared
        a database, a socket                         shared
        locked with ``flock`` or ``lockf``           shared, unless it is only appended to
        opened after the job has taken such a lock   shared, since jobs then take turns
        opened to write, of another user or group    shared, since the overlay can't copy it
        opened to append                             private; its size is recorded
        created or truncated                         private, unless the job holds such a lock

    It can't see C libraries or subprocesses.  Files that they modify count as rewritten, so if two
    jobs do so concurrently, one is redone.
    """

    def __init__(self, logs: LogCapture, uses: FileUses, lock_files: LockFiles) -> None:
        self.append_offsets: dict[str, int] = {}
        """The original size of each file that was opened for appending."""
        self.lock_warning = ""
        """A warning that a lock may not work as usual.  It completes "calls of f() ..."."""
        self.pause = process_hooks.ThreadPause()
        """A context manager inside which the current thread's events are ignored."""
        self._logs = logs
        self._uses = uses
        self._lock_files = lock_files
        self._locked_descriptors: set[int] = set()
        self._truncated_by_last_open: set[str] = set()
        self._written_between_locks: set[overlays.LayerPaths] = set()
        self._really_removed: set[str] = set()  # paths whose real file is gone
        # The private files before the job started a subprocess under its lock; None if it has not.
        self._files_before_subprocess: set[tuple[str, int]] | None = None
        self._file_handlers: dict[str, Callable[[FileEvent], None]] = {
            file_events.OPEN: self._on_open,
            file_events.DATABASE: lambda event: self._on_connect(event.name),
            file_events.RENAME: self._on_rename,
            file_events.MAKE_DIRECTORY: self._on_mkdir,
            file_events.REMOVE: self._on_remove,
            file_events.REMOVE_DIRECTORY: self._on_remove,
        }
        self._handlers: dict[str, Callable[..., None]] = {
            **{
                name: partial(self._on_file_event, name)
                for name in file_events.events_of(*self._file_handlers)
            },
            **{name: partial(self._on_subprocess, name) for name in process_events.START_EVENTS},
            "socket.connect": lambda _socket, address: self._on_connect(os.fsdecode(address)),
            "fcntl.flock": self._on_lock,
            "fcntl.lockf": self._on_lock,
            "os.symlink": self._on_link,
            "os.link": self._on_link,
            "os.chdir": self._on_directory,
        }

    @property
    def has_locked(self) -> bool:
        """Whether the job has ever used ``flock`` or ``lockf``."""
        return bool(self._locked_descriptors)

    def _holds_lock(self) -> bool:
        # The kernel is asked, because closing a file releases its lock without an audit event.
        return any(map(is_locked, tuple(self._locked_descriptors)))

    def install(self) -> None:
        process_hooks.subscribe(self._on_audit_event, *self._handlers)

    def _on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if self.pause.depth:
            return
        try:
            with self.pause:
                self._handlers[event](*arguments)
        except LockIsHeld:
            raise
        except OSError, ValueError, TypeError:
            pass  # an unusable path, such as a TCP address, is left to the operation itself

    def is_private(self, paths: overlays.LayerPaths) -> bool:
        """Whether the view has its own entry for a file, which hides the real one."""
        if paths.visible in self._really_removed and not os.path.lexists(paths.visible):
            return False  # the upper layer has only the overlay's marker for the removed link
        return os.path.lexists(paths.upper)

    def share_removed_files(self) -> None:
        """Mark the real files that are gone as shared, so that their removal is not applied again.

        Another job may have created a new file of the same name by then.
        """
        for paths in filter(None, map(overlays.locate_entry, self._really_removed)):
            if not self.is_private(paths):
                with suppress(OSError):  # the job may have made its directory read-only
                    shared_files.share(paths)

    def _on_file_event(self, name: str, *arguments: Any) -> None:
        if event := file_events.decode(name, arguments):
            self._file_handlers[event.operation](event)

    def _on_directory(self, directory: Any, *_: Any) -> None:
        self._uses.watch(os.path.realpath(os.fsdecode(directory)))

    def _on_mkdir(self, event: FileEvent) -> None:
        path = os.path.realpath(event.name)
        if not is_called_with_exist_ok():
            self._on_exclusive_creation(event.name)
            self._uses.on_mkdir(path)
        self._uses.watch(path)

    def _on_link(self, _source: Any, link: Any, *directories: int) -> None:
        """Handle the creation of a *link*; the last of the *directories* is its ``dir_fd``."""
        self._on_exclusive_creation(file_events.path_of(link, directories[-1]) or "")

    def _on_exclusive_creation(self, name: str) -> None:
        """Handle an operation that creates *name*, but fails if it exists."""
        paths = overlays.locate_entry(name)
        if paths is None:
            return
        is_gone = not (os.path.lexists(paths.upper) or os.path.lexists(paths.lower))
        if is_gone and os.path.lexists(paths.visible) and not os.path.isdir(paths.visible):
            # The overlay has cached a lock file of the program's, and would show it forever.
            overlays.unlink_unobserved(paths.visible)
            self._really_removed.add(paths.visible)
        if is_named_like_lock(paths.visible) and not os.path.lexists(paths.visible):
            # No other job sees a directory that this one has made, so a lock in it is not for them.
            is_directory_real = os.path.isdir(os.path.dirname(paths.lower))
            if is_directory_real and not self._uses.is_in_new_directory(paths.visible):
                self._lock_files.acquire(paths.visible)

    def _on_subprocess(self, event: str, *arguments: Any) -> None:
        """Watch a subprocess's directory; under a lock, note the private files before it runs."""
        if not (start := process_events.decode(event, arguments)):
            return
        self._uses.on_subprocess(os.path.realpath(start.directory or os.curdir))
        if not self._holds_lock():
            self._files_before_subprocess = None
        elif self._files_before_subprocess is None:
            self._files_before_subprocess = overlays.list_private_files()

    def _on_open(self, event: FileEvent) -> None:
        flags = event.flags
        if flags & os.O_EXCL and flags & os.O_CREAT:
            self._on_exclusive_creation(event.name)
        if paths := overlays.locate(event.name):
            self._uses.on_open(paths, flags)
            if flags & os.O_TRUNC:
                self._truncated_by_last_open.add(paths.visible)
            else:
                self._truncated_by_last_open.discard(paths.visible)
            may_be_shared = event.writes or (self.has_locked and not is_called_by_recorder())
            if may_be_shared and not flags & os.O_EXCL:
                self._share_or_keep_private(paths, event)
        if event.writes and self._files_before_subprocess is not None:
            self._warn_of_private_outputs(event)

    def _share_or_keep_private(self, paths: overlays.LayerPaths, event: FileEvent) -> None:
        """Apply the table in the class's docstring to a file that is about to be opened."""
        flags = event.flags
        is_private = self.is_private(paths)
        is_real = os.path.lexists(paths.lower)
        may_share = not self.is_private(paths)
        modifies_in_place = may_share and not flags & (os.O_TRUNC | os.O_APPEND)
        # A job that has used a lock must see what others wrote under theirs, even while it holds
        # none.  The exception is a file that it overwrites then, which may be a scratch file.
        is_guarded = self._holds_lock() if flags & os.O_TRUNC else self.has_locked
        if is_guarded:
            if may_share and (is_real or event.writes) and not os.path.isdir(paths.lower):
                shared_files.share(paths)
        elif (
            is_real
            and not is_private
            and (modifies_in_place or not overlays.can_copy_up(paths.lower))
        ):
            shared_files.share(paths)
        elif self.has_locked:
            self._written_between_locks.add(paths)
        elif flags & os.O_APPEND and paths.visible not in self.append_offsets:
            if not is_real:
                self._record_append(paths.visible, 0)
            elif not is_private:
                # Opening copies the file to the upper layer, where others cannot change its size.
                with open(paths.visible, "ab") as file:
                    self._record_append(paths.visible, file.tell())

    def _warn_of_private_outputs(self, event: FileEvent) -> None:
        """Warn if the job shares a file like ``done`` while its subprocess's files stay private."""
        is_further_append = event.flags & os.O_APPEND and os.path.exists(event.name)  # as to a log
        if is_further_append or not shared_files.is_shared(overlays.locate_entry(event.name)):
            return
        before = self._files_before_subprocess
        self._files_before_subprocess = None
        if before is not None and self._holds_lock():
            changed = {path for path, _ in overlays.list_private_files() - before}
            if changed - self.append_offsets.keys():
                self.lock_warning = _PRIVATE_OUTPUT_WARNING

    def _record_append(self, path: str, size: int) -> None:
        self.append_offsets[path] = size
        unfinished_jobs.record_append(path, size)

    def _on_connect(self, path: str) -> None:
        """Share the database or the Unix socket at *path*."""
        paths = overlays.locate(path) if path else None
        if paths and not self.is_private(paths):
            shared_files.share(paths)

    def _on_lock(self, descriptor: int, *_: Any) -> None:
        """Share a file that the job locks: a lock in the view would exclude nobody."""
        path = shared_files.path_of_descriptor(descriptor)
        if is_in_state_directory(path):
            return  # PyBOINC's own lock says nothing about how the calls use their files
        # Keep a log private: its rows then never interleave, and a resumed run cannot repeat them.
        if self._is_private_log(path, descriptor):
            self.lock_warning = _PRIVATE_LOG_WARNING.format(os.path.basename(path))
            return
        # Writes to files that the program had open are normally captured, and written later.  A
        # locked file must be the real one.
        self._logs.restore(descriptor)
        self._locked_descriptors.add(descriptor)

        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            if inside := overlays.locate(f"{path}/any"):  # a file of any name in the directory
                shared_files.reopen(descriptor, os.path.dirname(inside.lower))
        elif (paths := overlays.locate_entry(path)) and not self._must_stay_private(paths):
            was_private = not shared_files.is_shared(paths)
            shared_files.share_open_file(paths)
            # An older truncation is not repeated: others may have written to the file since.
            if was_private and path in self._truncated_by_last_open:
                os.truncate(paths.lower, 0)
            # The file outlasts this lock, so having created it must not keep other jobs out.
            self._lock_files.release(path)
        self._publish_files_written_between_locks()

    def _is_private_log(self, path: str, descriptor: int) -> bool:
        """Whether *descriptor* is open only for appending to *path*, or the job has done that."""
        paths = overlays.locate_entry(path) if path in self.append_offsets else None
        if paths is None or shared_files.is_shared(paths) or is_named_like_lock(path):
            return False
        mode = fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND)
        return mode == os.O_WRONLY | os.O_APPEND or self._must_stay_private(paths)

    def _publish_files_written_between_locks(self) -> None:
        """Copy the files that the job wrote while it held no lock to the real directory.

        The next holder of the lock may expect them.  The job keeps its private copies too, as they
        may be scratch files.
        """
        while self._written_between_locks:
            paths = self._written_between_locks.pop()
            # An empty file may be another lock file, which must not be replaced.
            is_private = os.path.isfile(paths.upper) and not shared_files.is_shared(paths)
            if is_private and os.path.getsize(paths.upper):
                shared_files.copy_to_real_file(paths.upper, paths.lower)

    def _must_stay_private(self, paths: overlays.LayerPaths) -> bool:
        """Whether the job has removed a file that it locks, or has already written data to it."""
        if not os.path.lexists(paths.visible):
            return True
        if not os.path.isfile(paths.upper) or shared_files.is_shared(paths):
            return False
        return os.path.getsize(paths.upper) not in (0, self.append_offsets.get(paths.visible))

    def _on_remove(self, event: FileEvent) -> None:
        if paths := overlays.locate_entry(event.name):
            self._lock_files.release(paths.visible)
            if self._holds_lock() and self._is_real_file(paths):
                shared_files.remove_real_file(paths)
                self._really_removed.add(paths.visible)

    def _is_real_file(self, paths: overlays.LayerPaths) -> bool:
        """Whether the view shows the real regular file, directly or because it is shared."""
        is_hidden = self.is_private(paths) and not shared_files.is_shared(paths)
        return not is_hidden and os.path.isfile(paths.lower) and not os.path.islink(paths.lower)

    def _on_rename(self, event: FileEvent) -> None:
        source = overlays.locate_entry(event.name)
        target = overlays.locate_entry(event.target_name)
        if source:
            self._lock_files.release(source.visible)
        if source and target and self._must_rename_real_file(source, target):
            is_real = self._is_real_file(source)
            shared_files.rename_real_file(source, target)
            if is_real:
                self._really_removed.add(source.visible)
        else:
            self._prepare_private_rename(event.name, event.target_name)

    def _must_rename_real_file(
        self, source: overlays.LayerPaths, target: overlays.LayerPaths
    ) -> bool:
        """Whether the file is shared, or is renamed under a lock, so that others must see it."""
        if os.path.isdir(target.visible):
            return False
        if not self._holds_lock():
            return shared_files.is_shared(source) and self._is_real_file(source)
        is_private_file = os.path.isfile(source.upper) and not os.path.islink(source.upper)
        is_target_real = shared_files.is_shared(target) or not self.is_private(target)
        return self._is_real_file(source) or (is_private_file and is_target_real)

    def _prepare_private_rename(self, source: str, target: str) -> None:
        """Copy a directory before a rename: an overlay can only rename those in its upper layer."""
        if not os.path.islink(target) and (replaced := overlays.locate(target)):
            # The rename replaces the target, so the new file is based on nothing in the old one.
            self._uses.record(replaced.visible, basis="none")
        paths = overlays.locate(source)
        if paths and not os.path.islink(source) and os.path.isdir(paths.lower):
            copy = f"{paths.visible}.{secrets.token_hex(4)}"
            shutil.copytree(paths.visible, copy, symlinks=True)
            shared_files.replace_links_with_copies(copy)
            remove(paths.visible)
            os.rename(copy, paths.visible)
