"""Gives each job a private view of the program's folders, and collects what it writes there.

    job server:  own = isolate_folders(folders, [".pyboinc"], scratch)  # once; None if unsupported
    job:         own.begin()  # before the calls
                 changes = own.changes()  # sent with the result
    job server:  own.reset()  # when that job has ended
    master:      FilesInPlace(folders, record).put(job, changes)  # see files_in_place.py

A job server does one job at a time, and reuses its overlays: emptying one is far quicker than
mounting one.

Files that are changed in place (databases, ``np.memmap``), locks and sockets stay shared: an audit
hook sees Python open them, and links to the real file.  The hook does not see C libraries and other
programs.  What these change in place or append counts as written anew, so of two concurrent jobs
only one keeps its change.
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
"""How many bytes of content the changes of a job hold; more is left in files."""

WHOLE = -1
"""The ``start`` of a change that replaces the whole file."""

_blake2b = partial(blake2b, digest_size=16)


class Change(NamedTuple):
    """What calls have done to a file or a folder."""

    kind: str
    folder: int
    """Which of the program's folders it is in."""
    name: str
    mode: int = 0
    start: int = WHOLE
    """Where *content* was appended, 0 if there was no file; or :data:`WHOLE`, if it is all."""
    content: bytes | str = b""
    """A ``str`` is the path of a file with the content, or where a link leads."""
    before: str = ""
    """The digest of what the file must have up to *start*, if only that tells what was appended.

    With :data:`WHOLE` it says that the file was there, and has been written as it was.
    """

    def content_or_digest(self) -> bytes | str:
        """Return the content; if that is in a file, the digest by which the file is named."""
        is_in_file = self.kind == FILE and isinstance(self.content, str)
        return os.path.basename(str(self.content)).partition("-")[0] if is_in_file else self.content


class _Paths(NamedTuple):
    """The paths of a file: as the job sees it, in the upper layer, and in the real folder."""

    visible: str
    own: str
    real: str


def isolate_folders(folders: Iterable[str], shared: Iterable[str], scratch: str) -> OwnFiles | None:
    """Give each job that this process forks a private view of *folders*.

    Return None, and change nothing, if the system does not allow it.  Otherwise the working
    directory becomes ``/``.  *shared* paths, absolute or relative to the folders, are not covered.
    *scratch* holds what jobs write, best on the same disk; it may be removed when all of that is in
    place, and no job server is left.
    """
    if not sys.platform.startswith("linux"):
        return None
    folders, shared = list(folders), list(shared)
    watcher = FolderWatcher(folders)  # now: overlays are not touched between jobs
    child = os.fork()
    if child == 0:  # a trial: a step may fail after others that can't be undone
        try:
            OwnFiles(folders, shared, scratch, watcher).check()
            os._exit(0)
        finally:
            os._exit(1)
    if os.waitpid(child, 0)[1]:
        return None
    return OwnFiles(folders, shared, scratch, watcher)


class OwnFiles:
    """The private files of one job at a time; raises ``OSError`` if the system refuses."""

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

    def check(self) -> None:
        """Raise an error if the kernel marks every new folder as opaque (before Linux 5.15)."""
        self.begin()
        self._watcher.end()
        for overlay in self._overlays.values():
            with suppress(PermissionError):
                os.mkdir(f"{overlay.path}/.pyboinc-new")
                if overlays.is_opaque(f"{overlay.own}/.pyboinc-new"):
                    raise NotImplementedError

    def begin(self) -> None:
        """Begin a job in this process: it sees the folders as they are, and writes privately."""
        os.chdir(self._working_directory)
        overlays.drop_capabilities()
        self.logs = LogCapture()
        self._has_locked = False
        self._watcher.begin()
        sys.addaudithook(self._audit_hook)

    def reset(self) -> None:
        """Discard the files of the last job; the job server calls this.

        Nothing accesses the overlays between jobs, so the next one sees the folders as they are
        when it begins.  Refreshing them only then would delay it by more than many calls take.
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
        """Return what the job has written, at its end."""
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
            if kind == stat.S_IFCHR:  # a whiteout
                yield Change(REMOVED, overlay.number, name)
            elif kind == stat.S_IFLNK and (target := os.readlink(own)) == real:
                yield Change(SHARED, overlay.number, name)
            elif kind == stat.S_IFLNK:
                yield Change(LINK, overlay.number, name, content=target)
            elif kind == stat.S_IFDIR:
                if is_new := overlays.is_opaque(own):
                    yield Change(REMOVED, overlay.number, name)
                if is_new or mode != _mode(real):
                    yield Change(FOLDER, overlay.number, name, mode)
                _add_permissions(own, mode, 0o700)
                yield from self._changes_in(overlay, f"{name}/")
            elif kind == stat.S_IFREG:
                _add_permissions(own, mode, 0o400)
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
        return WHOLE if os.path.getsize(own) == start else start, prefix_digest

    def _content(self, own: str, start: int, end: int) -> bytes | str:
        """Return what a file has from *start* on; if that is much, the path of a file with it."""
        with open(own, "rb") as file:
            file.seek(start)
            if end - start <= self._inline_bytes_left:
                self._inline_bytes_left -= end - start
                return file.read()
            name = f"{file_digest(file, _blake2b).hexdigest()}-{secrets.token_hex(8)}"
            if start == 0:
                os.rename(own, f"{overlays.LAYERS}/{name}")
            else:
                file.seek(start)
                with open(f"{overlays.LAYERS}/{name}", "xb") as rest:
                    shutil.copyfileobj(file, rest)
        return f"{self._scratch}/{name}"

    def has_private_copy(self, path: str) -> bool:
        """Whether the job has written a file of its own at *path*."""
        with suppress(OSError):
            if paths := self._resolve(path):
                return os.path.exists(paths.own) and not os.path.islink(paths.own)
        return False

    def is_untouched(self, path: str) -> bool:
        """Whether *path* leads to a real file that the job neither changes nor shares."""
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
            pass  # what the program is about to do fails as well, and says why
        finally:
            self._hook_state.is_active = False

    def _on_open(self, path: Any, _: Any, flags: int) -> None:
        """Share a file that is to be changed in place; note the end of one that is appended to."""
        writes = flags & (os.O_WRONLY | os.O_RDWR)
        if not (writes or self._has_locked) or flags & os.O_EXCL or isinstance(path, int):
            return
        if (paths := self._resolve(path)) is None:
            return
        is_own, exists = os.path.lexists(paths.own), os.path.lexists(paths.real)
        if self._has_locked:
            # Calls take turns, and each goes on with what the last one has written.
            if not is_own and (exists or writes):
                _share(paths)
            return
        truncates_or_appends = flags & (os.O_TRUNC | os.O_APPEND)
        if exists and not is_own and not (truncates_or_appends and overlays.can_copy(paths.real)):
            _share(paths)
        elif flags & os.O_APPEND and not (exists and is_own):
            self._note_append(paths.visible, exists)

    def _note_append(self, path: str, exists: bool) -> None:
        if path not in self._append_offsets:
            self._append_offsets[path] = 0
            if exists:  # opening it makes the private copy, to which nobody else appends
                with open(path, "ab") as file:
                    self._append_offsets[path] = file.tell()

    def _on_connect(self, *arguments: Any) -> None:
        """Share a socket, or a database, which may not exist yet."""
        path = os.fsdecode(arguments[-1])
        if path.startswith("file:"):
            path = unquote(path.removeprefix("file:").partition("?")[0])
        paths = self._resolve(path) if path not in ("", ":memory:") else None
        if paths and not os.path.lexists(paths.own):
            _share(paths)

    def _on_lock(self, descriptor: int, *_: Any) -> None:
        """Share an empty file that is locked, as its lock is for all calls."""
        self.logs.restore(descriptor)
        self._has_locked = True
        paths = self._resolve(os.readlink(f"/proc/self/fd/{descriptor}"))
        if paths and paths.visible not in self._append_offsets and not os.fstat(descriptor).st_size:
            _share(paths)
            replace_descriptor(descriptor, os.open(paths.real, os.O_RDWR | os.O_CREAT, 0o666))

    def _on_rename(self, source: Any, *_: Any) -> None:
        """Copy a folder that is to be renamed: an overlay only renames those in its upper layer."""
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
    """Link to the real file from the job's view.  A mount could be neither removed nor replaced."""
    os.makedirs(os.path.dirname(paths.real), exist_ok=True)
    with suppress(FileNotFoundError):
        os.unlink(paths.visible)
    os.symlink(paths.real, paths.visible)


def _mode(path: str) -> int:
    return stat.S_IMODE(os.lstat(path).st_mode) if os.path.lexists(path) else -1


def _add_permissions(path: str, mode: int, needed: int) -> None:
    """Add the *needed* permissions to *path*; a call may have removed them."""
    if ~mode & needed:
        os.chmod(path, mode | needed)


def common_prefix_digest(path: str, other: str, size: int) -> str | None:
    """Return a digest of the first *size* bytes of two files; None if these differ."""
    digest = _blake2b()
    with open(path, "rb") as first, open(other, "rb") as second:
        while size > 0:
            part = first.read(min(size, MAX_INLINE_BYTES))
            if not part or part != second.read(len(part)):
                return None
            digest.update(part)
            size -= len(part)
    return digest.hexdigest()
