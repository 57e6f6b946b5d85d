"""Gives each job a private view of the program's directories, so that its writes can be undone.

    job server:  view = create_private_view(directories, [".pyboinc"], scratch)
    job:         view.begin_job()
                 changes = view.take_changes()  # sent with the result
    job server:  view.reset()

The *job server* is the process that forks the jobs of an ``Executor``, one at a time.  The view is
an overlay file system, which all its jobs reuse: emptying one is far faster than mounting one.
"""

from __future__ import annotations

import os
import secrets
import shutil
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from pyboinc.executor.inherited_files import LogCapture, replace_descriptor
from pyboinc.executor.private_files import overlays
from pyboinc.executor.private_files.own_files import Change, ChangeCollector
from pyboinc.removal import remove
from pyboinc.worker.directory_watcher import DirectoryWatcher
from pyboinc.worker.processes import LINUX


def create_private_view(
    directories: Sequence[str], shared: Sequence[str], scratch: str
) -> PrivateView | None:
    """Give each job that this process forks a private view of *directories*.

    If the system does not allow this, change nothing and return None.  Otherwise the working
    directory becomes ``/``.  *shared* paths, absolute or relative to the directories, stay shared.
    *scratch* holds what jobs write, ideally on the same disk; it may be removed once all changes
    are applied and no job server is left.
    """
    if not LINUX:
        return None
    watcher = DirectoryWatcher(directories)  # before mounting: overlays must stay untouched
    child = os.fork()
    if child == 0:  # try it in a child first: a failed setup can't be undone
        is_usable = False
        try:
            is_usable = PrivateView(directories, shared, scratch, watcher).run_self_test()
        finally:
            os._exit(0 if is_usable else 1)
    _, status = os.waitpid(child, 0)
    return PrivateView(directories, shared, scratch, watcher) if status == 0 else None


class PrivateView:
    """The private files of one job at a time; raises ``OSError`` if mounting is not allowed."""

    def __init__(
        self, roots: Sequence[str], shared: Sequence[str], scratch: str, watcher: DirectoryWatcher
    ) -> None:
        self._watcher = watcher
        self._working_directory = os.getcwd()
        self._scratch = f"{os.path.realpath(scratch)}/{secrets.token_hex(8)}"
        os.makedirs(self._scratch)
        overlays.enter_namespace()
        self._overlays = overlays.mount_all(roots, shared, self._scratch)
        os.chdir("/")  # an overlay does not refresh a working directory
        # Only jobs use these, each in its own fork, so they start empty for every job.
        self.logs = LogCapture()
        self._hook = SharingHook(self.logs)

    def run_self_test(self) -> bool:
        """Act as a job; return False if new directories look like replaced ones (Linux < 5.15)."""
        self.begin_job()
        self._watcher.stop()
        for overlay in self._overlays:
            with suppress(PermissionError):
                os.mkdir(f"{overlay.path}/.pyboinc-new")
                if overlays.is_opaque(f"{overlay.upper}/.pyboinc-new"):
                    return False
        return bool(self._overlays)

    def begin_job(self) -> None:
        """Start a job in this process: it sees the current files, and its writes are private."""
        os.chdir(self._working_directory)
        overlays.drop_capabilities()
        self.logs.start()
        self._watcher.start()
        sys.addaudithook(self._hook.on_audit_event)

    def has_written(self) -> bool:
        return any(os.listdir(overlay.upper) for overlay in self._overlays)

    def has_private_copy(self, path: str) -> bool:
        paths = overlays.locate(path)
        return paths is not None and os.path.exists(paths.upper) and not os.path.islink(paths.upper)

    def is_untouched(self, path: str) -> bool:
        """Whether *path* refers to a real file that the job has neither changed nor shared."""
        paths = overlays.locate(path)
        return paths is not None and not os.path.lexists(paths.upper)

    def opened_files(self) -> set[str]:
        """Return the untouched files that were opened since the last call."""
        return {path for path, _ in self._watcher.read_events() if self.is_untouched(path)}

    def take_changes(self) -> list[Change]:
        """Return and discard what the job wrote; call this when the job ends."""
        collector = ChangeCollector(self._scratch, self._hook.append_offsets)
        changes = [change for overlay in self._overlays for change in collector.changes_in(overlay)]
        self._empty_upper_layers()
        return changes

    def reset(self) -> None:
        """In the job server: discard whatever the last job left.

        Nothing accesses the overlays between jobs, so the next job still sees up-to-date files.
        Refreshing them at its start instead would take longer than many calls do.
        """
        self._watcher.stop()
        self._empty_upper_layers()
        for overlay in self._overlays:
            overlays.refresh(overlay)

    def _empty_upper_layers(self) -> None:
        for overlay in self._overlays:
            for name in os.listdir(overlay.upper):
                remove(f"{overlay.upper}/{name}")


class SharingHook:
    """Exempts files from a job's view when a private copy would break them.

    This audit hook sees what Python is about to do, and *shares* a file by putting a link to the
    real one (the overlay's *lower* layer) in the view (its *upper* layer)::

        opened to modify in place (``np.memmap``)    shared
        a database, a socket, an empty lock file     shared
        opened after the job has taken a lock        shared, since jobs then take turns
        opened to append                             private; its size is recorded
        created or truncated                         private

    It can't see C libraries or subprocesses.  Files that they modify count as rewritten, so if two
    jobs do so concurrently, only one change survives.
    """

    def __init__(self, logs: LogCapture) -> None:
        self.append_offsets: dict[str, int] = {}
        """The original size of each file that was opened for appending."""
        self._logs = logs
        self._has_locked = False
        self._thread_state = threading.local()
        self._handlers: dict[str, Callable[..., None]] = {
            "open": self._on_open,
            "sqlite3.connect": self._on_connect,
            "socket.connect": self._on_connect,
            "fcntl.flock": self._on_lock,
            "fcntl.lockf": self._on_lock,
            "os.rename": self._on_rename,
        }

    def on_audit_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        handler = self._handlers.get(event)
        if handler is None or getattr(self._thread_state, "is_handling", False):
            return
        self._thread_state.is_handling = True
        try:
            handler(*arguments)
        except (OSError, ValueError, TypeError):
            pass  # not a usable path, such as a TCP address: leave it to the operation itself
        finally:
            self._thread_state.is_handling = False

    def _on_open(self, path: Any, _mode: Any, flags: int) -> None:
        writes = flags & (os.O_WRONLY | os.O_RDWR)
        if not (writes or self._has_locked) or flags & os.O_EXCL or isinstance(path, int):
            return
        paths = overlays.locate(path)
        if paths is None:
            return
        is_private, is_real = os.path.lexists(paths.upper), os.path.lexists(paths.lower)
        is_in_place = not flags & (os.O_TRUNC | os.O_APPEND)
        if self._has_locked:
            if not is_private and (is_real or writes):
                _share(paths)
        elif is_real and not is_private and (is_in_place or not overlays.can_copy_up(paths.lower)):
            _share(paths)
        elif flags & os.O_APPEND and paths.visible not in self.append_offsets:
            if not is_real:
                self.append_offsets[paths.visible] = 0
            elif not is_private:
                with open(paths.visible, "ab") as file:  # copies it up, which fixes its size
                    self.append_offsets[paths.visible] = file.tell()

    def _on_connect(self, *arguments: Any) -> None:
        path = os.fsdecode(arguments[-1])
        if path.startswith("file:"):
            path = unquote(path.removeprefix("file:").partition("?")[0])
        paths = None if path in ("", ":memory:") else overlays.locate(path)
        if paths and not os.path.lexists(paths.upper):
            _share(paths)

    def _on_lock(self, descriptor: int, *_: Any) -> None:
        self._logs.restore(descriptor)
        self._has_locked = True
        paths = overlays.locate(os.readlink(f"/proc/self/fd/{descriptor}"))
        if paths and paths.visible not in self.append_offsets and not os.fstat(descriptor).st_size:
            _share(paths)
            replace_descriptor(descriptor, os.open(paths.lower, os.O_RDWR | os.O_CREAT, 0o666))

    def _on_rename(self, source: Any, *_: Any) -> None:
        """Copy a directory before a rename: an overlay can only rename those in its upper layer."""
        paths = overlays.locate(source)
        if paths and not os.path.islink(source) and os.path.isdir(paths.lower):
            copy = f"{paths.visible}.{secrets.token_hex(4)}"
            shutil.copytree(paths.visible, copy, symlinks=True)
            remove(paths.visible)
            os.rename(copy, paths.visible)


def _share(paths: overlays.LayerPaths) -> None:
    """Put a link to the real file in the job's view; unlike a mount, it can be replaced."""
    os.makedirs(os.path.dirname(paths.lower), exist_ok=True)
    with suppress(FileNotFoundError):
        os.unlink(paths.visible)
    os.symlink(paths.lower, paths.visible)
