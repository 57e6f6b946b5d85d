"""Exempts files from a job's private view when a private copy would break them.

A job writes to the *upper* layer of an overlay; the real files are the *lower* layer.  An audit
hook sees what Python is about to do, and *shares* a file by putting a link to it in the view:

    opened to modify in place (``np.memmap``)    shared
    a database, a socket, an empty lock file     shared
    opened after the job has taken a lock        shared, since jobs then take turns
    opened to append                             private; its size is recorded
    created or truncated                         private

The hook can't see C libraries or subprocesses.  Files that they modify count as rewritten, so if
two jobs do so concurrently, only one change survives.
"""

from __future__ import annotations

import os
import secrets
import shutil
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from pyboinc.removal import remove
from pyboinc.worker.inherited_files import LogCapture, replace_descriptor
from pyboinc.worker.overlays import LayerPaths, can_copy_up, locate


class SharingHook:
    """The audit hook of one job; *logs* captures the job's writes to inherited files."""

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
        """Handle an event, unless one of the handlers has caused it."""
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
        paths = locate(path)
        if paths is None:
            return
        is_private, is_real = os.path.lexists(paths.upper), os.path.lexists(paths.lower)
        is_in_place = not flags & (os.O_TRUNC | os.O_APPEND)
        if self._has_locked:
            if not is_private and (is_real or writes):
                _share(paths)
        elif is_real and not is_private and (is_in_place or not can_copy_up(paths.lower)):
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
        paths = None if path in ("", ":memory:") else locate(path)
        if paths and not os.path.lexists(paths.upper):
            _share(paths)

    def _on_lock(self, descriptor: int, *_: Any) -> None:
        self._logs.restore(descriptor)
        self._has_locked = True
        paths = locate(os.readlink(f"/proc/self/fd/{descriptor}"))
        if paths and paths.visible not in self.append_offsets and not os.fstat(descriptor).st_size:
            _share(paths)
            replace_descriptor(descriptor, os.open(paths.lower, os.O_RDWR | os.O_CREAT, 0o666))

    def _on_rename(self, source: Any, *_: Any) -> None:
        """Copy a directory before a rename: an overlay can only rename those in its upper layer."""
        paths = locate(source)
        if paths and not os.path.islink(source) and os.path.isdir(paths.lower):
            copy = f"{paths.visible}.{secrets.token_hex(4)}"
            shutil.copytree(paths.visible, copy, symlinks=True)
            remove(paths.visible)
            os.rename(copy, paths.visible)


def _share(paths: LayerPaths) -> None:
    """Put a link to the real file in the job's view; unlike a mount, it can be replaced."""
    os.makedirs(os.path.dirname(paths.lower), exist_ok=True)
    with suppress(FileNotFoundError):
        os.unlink(paths.visible)
    os.symlink(paths.lower, paths.visible)
