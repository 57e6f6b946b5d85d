"""Gives each job a private view of the program's folders, and collects what it writes there.

    job server:  own = isolate_folders(folders, [".pyboinc"], scratch)  # once; None if unsupported
    job:         own.begin()  # before the calls
                 changes = own.changes()  # sent with the result
    job server:  own.reset()  # when that job has ended
    master:      FilesInPlace(folders, record).put(job, changes)  # see files_in_place.py

The *job server* is the process that forks the jobs of an ``Executor``, one at a time.  The private
view is an overlay file system, which all its jobs reuse: emptying one is far faster than mounting
one.  In this module, *own* refers to the overlay's upper layer, and *real* to the folder below it.

Files that are modified in place (databases, ``np.memmap``), locks and sockets stay shared: an audit
hook sees Python open them, and substitutes a link to the real file.  The hook can't see C libraries
or subprocesses.  Files that they modify or append to count as rewritten, so if two jobs do so
concurrently, only one change survives.
"""

from __future__ import annotations

import os
import secrets
import shutil
import stat
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from hashlib import blake2b, file_digest
from typing import Any, NamedTuple
from urllib.parse import unquote

from pyboinc.removal import remove
from pyboinc.worker import overlays
from pyboinc.worker.folder_watcher import FolderWatcher
from pyboinc.worker.inherited_files import LogCapture, replace_descriptor
from pyboinc.worker.overlays import Overlay

REMOVED, FOLDER, LINK, FILE, SHARED = "removed", "folder", "link", "file", "shared"

MAX_INLINE_BYTES = 1 << 20
"""How much file content a job's changes may hold inline; the rest is passed in files."""

WHOLE = -1
"""The ``start`` of a change that replaces the whole file."""

content_hash = partial(blake2b, digest_size=16)


class Change(NamedTuple):
    """One change that a job made to a file or folder."""

    kind: str
    folder: int
    """The index of the top-level folder that *name* is relative to."""
    name: str
    mode: int = 0
    start: int = WHOLE
    """The offset at which *content* was appended (0 for a new file), or :data:`WHOLE`."""
    content: bytes | str = b""
    """The data; a ``str`` is the path of a file that holds the data, or the target of a link."""
    before: str = ""
    """For an append that was inferred, not observed: the digest of the file up to *start*.

    With :data:`WHOLE`, a digest means that the file was rewritten with identical content.
    """

    def content_or_digest(self) -> bytes | str:
        """Return the content, or, if it is stored in a file, the digest in that file's name."""
        if self.kind == FILE and isinstance(self.content, str):
            return os.path.basename(self.content).partition("-")[0]
        return self.content


class _Paths(NamedTuple):
    """The paths of a file: as the job sees it, in the upper layer, and in the real folder."""

    visible: str
    own: str
    real: str


def isolate_folders(folders: Iterable[str], shared: Iterable[str], scratch: str) -> OwnFiles | None:
    """Give each job that this process forks a private view of *folders*.

    If the system does not allow this, change nothing and return None.  Otherwise the working
    directory becomes ``/``.  *shared* paths, absolute or relative to the folders, stay shared.
    *scratch* holds what jobs write, ideally on the same disk; it may be removed once all changes
    are applied and no job server is left.
    """
    if not sys.platform.startswith("linux"):
        return None
    folders, shared = list(folders), list(shared)
    watcher = FolderWatcher(folders)  # before mounting: overlays must stay untouched between jobs
    child = os.fork()
    if child == 0:  # try it in a child first: a failed setup can't be undone
        try:
            OwnFiles(folders, shared, scratch, watcher).check_kernel()
            os._exit(0)
        finally:
            os._exit(1)
    _, status = os.waitpid(child, 0)
    if status != 0:
        return None
    return OwnFiles(folders, shared, scratch, watcher)


class OwnFiles:
    """The private files of one job at a time; raises ``OSError`` if mounting is not allowed."""

    def __init__(
        self, folders: Iterable[str], shared: Iterable[str], scratch: str, watcher: FolderWatcher
    ) -> None:
        self._watcher = watcher
        self._working_directory = os.getcwd()
        self._append_offsets: dict[str, int] = {}
        self._inline_bytes_left = MAX_INLINE_BYTES
        self._hook_state = threading.local()
        self._scratch = f"{os.path.realpath(scratch)}/{secrets.token_hex(8)}"
        os.makedirs(self._scratch)
        overlays.enter_namespace()
        self._overlays = overlays.mount_all(folders, shared, self._scratch)
        os.chdir("/")  # an overlay does not refresh a folder that is a working directory
        if not self._overlays:
            raise FileNotFoundError

    def check_kernel(self) -> None:
        """Raise an error if the kernel marks every new folder as opaque (before Linux 5.15)."""
        self.begin()
        self._watcher.end()
        for overlay in self._overlays.values():
            with suppress(PermissionError):
                os.mkdir(f"{overlay.path}/.pyboinc-new")
                if overlays.is_opaque(f"{overlay.own}/.pyboinc-new"):
                    raise NotImplementedError

    def begin(self) -> None:
        """Start a job in this process: it sees the current files, and its writes are private."""
        os.chdir(self._working_directory)
        overlays.drop_capabilities()
        self.logs = LogCapture()
        self._has_locked = False
        self._watcher.begin()
        sys.addaudithook(self._audit_hook)

    def reset(self) -> None:
        """Discard the previous job's files; called by the job server.

        Nothing accesses the overlays between jobs, so the next job still sees up-to-date folders.
        Refreshing them at its start instead would take longer than many calls do.
        """
        self._watcher.end()
        self._clear()
        for overlay in self._overlays.values():
            overlays.refresh(overlay)

    def _clear(self) -> None:
        for overlay in self._overlays.values():
            for name in os.listdir(overlay.own):
                remove(f"{overlay.own}/{name}")

    def has_written(self) -> bool:
        """Whether anything was written since the job began."""
        return any(os.listdir(overlay.own) for overlay in self._overlays.values())

    def changes(self) -> list[Change]:
        """Return what the job wrote, and empty the upper layers; call this when the job ends."""
        changes: list[Change] = []
        for overlay in self._overlays.values():
            changes += self._changes_in(overlay, "")
        self._clear()
        return changes

    def _changes_in(self, overlay: Overlay, prefix: str) -> Iterator[Change]:
        for entry in sorted(os.listdir(f"{overlay.own}/{prefix}")):
            name = prefix + entry
            own, real = f"{overlay.own}/{name}", f"{overlay.real}/{name}"
            status = os.lstat(own)
            kind, mode = stat.S_IFMT(status.st_mode), stat.S_IMODE(status.st_mode)
            if kind == stat.S_IFCHR:  # a whiteout: the overlay's marker for a deleted file
                yield Change(REMOVED, overlay.number, name)
            elif kind == stat.S_IFLNK and (target := os.readlink(own)) == real:
                yield Change(SHARED, overlay.number, name)
            elif kind == stat.S_IFLNK:
                yield Change(LINK, overlay.number, name, content=target)
            elif kind == stat.S_IFDIR:
                was_recreated = overlays.is_opaque(own)
                if was_recreated:
                    yield Change(REMOVED, overlay.number, name)
                if was_recreated or mode != _mode(real):
                    yield Change(FOLDER, overlay.number, name, mode)
                _add_permissions(own, mode, stat.S_IRWXU)
                yield from self._changes_in(overlay, f"{name}/")
            elif kind == stat.S_IFREG:
                _add_permissions(own, mode, stat.S_IRUSR)
                start, before = self._find_append_offset(f"{overlay.path}/{name}", own, real)
                if start < status.st_size or mode != _mode(real):
                    content = self._content(own, max(start, 0), status.st_size)
                    yield Change(FILE, overlay.number, name, mode, start, content, before)

    def _find_append_offset(self, path: str, own: str, real: str) -> tuple[int, str]:
        """Return the ``start`` and ``before`` of the change to a file; see :class:`Change`."""
        start = self._append_offsets.get(path, WHOLE)
        was_observed = start != WHOLE
        if not was_observed and os.path.isfile(real):
            start = os.path.getsize(real) or WHOLE
        if start <= 0:
            return start, ""
        prefix_digest = common_prefix_digest(own, real, start)
        if prefix_digest is None:
            return WHOLE, ""
        if was_observed:
            return start, ""
        if os.path.getsize(own) == start:  # rewritten with identical content
            return WHOLE, prefix_digest
        return start, prefix_digest

    def _content(self, own: str, start: int, end: int) -> bytes | str:
        """Return the file's bytes from *start* on; if they are too many, a path to them."""
        with open(own, "rb") as file:
            file.seek(start)
            if end - start <= self._inline_bytes_left:
                self._inline_bytes_left -= end - start
                return file.read()
            name = f"{file_digest(file, content_hash).hexdigest()}-{secrets.token_hex(8)}"
            if start == 0:
                os.rename(own, f"{overlays.LAYERS}/{name}")
            else:
                file.seek(start)
                with open(f"{overlays.LAYERS}/{name}", "xb") as rest:
                    shutil.copyfileobj(file, rest)
        return f"{self._scratch}/{name}"

    def has_private_copy(self, path: str) -> bool:
        """Whether the job has written its own version of *path*."""
        with suppress(OSError):
            if paths := self._resolve(path):
                return os.path.exists(paths.own) and not os.path.islink(paths.own)
        return False

    def is_untouched(self, path: str) -> bool:
        """Whether *path* refers to a real file that the job has neither changed nor shared."""
        with suppress(OSError):
            if paths := self._resolve(path):
                return not os.path.lexists(paths.own)
        return False

    def opened_files(self) -> set[str]:
        """Return the untouched files that were opened since the last call."""
        return {path for path, _ in self._watcher.read_events() if self.is_untouched(path)}

    def _resolve(self, path: Any) -> _Paths | None:
        """Return where *path* is in the layers of its overlay; None if it has no overlay."""
        visible = os.path.realpath(os.fsdecode(path))
        overlay = self._overlays.get(os.stat(os.path.dirname(visible)).st_dev)
        if overlay is None:
            return None
        name = os.path.relpath(visible, overlay.path)
        return _Paths(visible, f"{overlay.own}/{name}", f"{overlay.real}/{name}")

    def _audit_hook(self, event: str, arguments: tuple[Any, ...]) -> None:
        handler = _AUDIT_HANDLERS.get(event)
        if handler is None or getattr(self._hook_state, "is_active", False):
            return
        self._hook_state.is_active = True
        try:
            handler(self, *arguments)
        except (OSError, ValueError, TypeError):
            pass  # the audited operation will fail too, and report the error
        finally:
            self._hook_state.is_active = False

    def _on_open(self, path: Any, _: Any, flags: int) -> None:
        """Share a file opened for in-place changes; record the size of one opened to append."""
        writes = flags & (os.O_WRONLY | os.O_RDWR)
        if not writes and not self._has_locked:
            return
        if flags & os.O_EXCL or isinstance(path, int):  # a new file, or a descriptor
            return
        paths = self._resolve(path)
        if paths is None:
            return
        is_own, exists = os.path.lexists(paths.own), os.path.lexists(paths.real)
        if self._has_locked:
            # Under a lock, calls take turns, and each must see what the previous one wrote.
            if not is_own and (exists or writes):
                _share(paths)
            return
        is_in_place = not flags & (os.O_TRUNC | os.O_APPEND)
        if exists and not is_own and (is_in_place or not overlays.can_copy(paths.real)):
            _share(paths)
        elif flags & os.O_APPEND and not (exists and is_own):
            self._note_append(paths.visible, exists)

    def _note_append(self, path: str, exists: bool) -> None:
        if path not in self._append_offsets:
            self._append_offsets[path] = 0
            if exists:  # opening creates the private copy, whose size only this job changes
                with open(path, "ab") as file:
                    self._append_offsets[path] = file.tell()

    def _on_connect(self, *arguments: Any) -> None:
        """Share a socket, or a database, which may not exist yet."""
        path = os.fsdecode(arguments[-1])
        if path.startswith("file:"):
            path = unquote(path.removeprefix("file:").partition("?")[0])
        paths = None if path in ("", ":memory:") else self._resolve(path)
        if paths and not os.path.lexists(paths.own):
            _share(paths)

    def _on_lock(self, descriptor: int, *_: Any) -> None:
        """Share an empty lock file, and all files opened later: the lock must cover all jobs."""
        self.logs.restore(descriptor)
        self._has_locked = True
        paths = self._resolve(os.readlink(f"/proc/self/fd/{descriptor}"))
        if paths and paths.visible not in self._append_offsets and not os.fstat(descriptor).st_size:
            _share(paths)
            replace_descriptor(descriptor, os.open(paths.real, os.O_RDWR | os.O_CREAT, 0o666))

    def _on_rename(self, source: Any, *_: Any) -> None:
        """Copy a folder before a rename: an overlay can only rename folders in its upper layer."""
        paths = self._resolve(source)
        if paths and not os.path.islink(source) and os.path.isdir(paths.real):
            copy = f"{paths.visible}.{secrets.token_hex(4)}"
            shutil.copytree(paths.visible, copy, symlinks=True)
            remove(paths.visible)
            os.rename(copy, paths.visible)


_AUDIT_HANDLERS: dict[str, Callable[..., None]] = {
    "open": OwnFiles._on_open,
    "sqlite3.connect": OwnFiles._on_connect,
    "socket.connect": OwnFiles._on_connect,
    "fcntl.flock": OwnFiles._on_lock,
    "fcntl.lockf": OwnFiles._on_lock,
    "os.rename": OwnFiles._on_rename,
}


def _share(paths: _Paths) -> None:
    """Put a link to the real file in the job's view; unlike a mount, it can be replaced."""
    os.makedirs(os.path.dirname(paths.real), exist_ok=True)
    with suppress(FileNotFoundError):
        os.unlink(paths.visible)
    os.symlink(paths.real, paths.visible)


def _mode(path: str) -> int | None:
    return stat.S_IMODE(os.lstat(path).st_mode) if os.path.lexists(path) else None


def _add_permissions(path: str, mode: int, needed: int) -> None:
    """Add the *needed* permissions to *path*; a call may have removed them."""
    if (mode & needed) != needed:
        os.chmod(path, mode | needed)


def common_prefix_digest(path: str, other: str, size: int) -> str | None:
    """Return a digest of the first *size* bytes of two files; None if those bytes differ."""
    digest = content_hash()
    with open(path, "rb") as first, open(other, "rb") as second:
        while size > 0:
            part = first.read(min(size, MAX_INLINE_BYTES))
            if not part or part != second.read(len(part)):
                return None
            digest.update(part)
            size -= len(part)
    return digest.hexdigest()
