"""Gives each job a view of its own of the program's files; what its calls write is seen afterwards.

    job server:  own = keep_apart(folders, [".pyboinc"], scratch)  # once; None: not on this system
    job:         own.begin()  # then the calls
                 changes = own.changes()  # is sent with the result
    job server:  own.make_ready()  # when that job has ended
    master:      FilesInPlace(folders, record).put(job, changes)  # see files_in_place.py

A server does one job at a time, and has one overlay for all: to mount another takes milliseconds,
to empty it for the next job a tenth of one.

Files that are changed in place (databases, ``np.memmap``), locks and sockets are the real ones: an
audit hook hears Python open them, and puts a link there.  It does not hear libraries in C and other
programs.  What these change in place counts as written anew, so that of two jobs at once only one's
change stays, unless :meth:`OwnFiles.share` was told; so does what two programs append at once.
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
from pyboinc.worker.inherited_files import OwnEnds
from pyboinc.worker.overlays import Overlay

REMOVED, FOLDER, LINK, FILE, SHARED = "removed", "folder", "link", "file", "shared"

MOST = 1 << 20
"""Bytes of files that travel in the changes of a job; what is more stays in files."""

WHOLE = -1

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

    def has_written(self) -> bytes | str:
        """Return the content, or what stands for it: the digest that its file is named by."""
        is_in_file = self.kind == FILE and isinstance(self.content, str)
        return os.path.basename(str(self.content)).partition("-")[0] if is_in_file else self.content


def keep_apart(folders: Iterable[str], shared: Iterable[str], scratch: str) -> OwnFiles | None:
    """Let each job that this process forks have files of its own in *folders*, if the system can.

    What is *shared* there, by paths from the folders or whole ones, all see as it is.  The folder
    *scratch* is for all such processes alone, best on the same disk.  Remove it when none is left
    and all is in place.  This process stands in ``/`` then, or, if it gets None, is as it was.
    """
    if not sys.platform.startswith("linux"):
        return None
    folders, shared = list(folders), list(shared)
    opened = FolderWatcher(folders)  # now: nobody may look into an overlay between jobs
    child = os.fork()
    if child == 0:  # tries it: a step may be refused after others that can't be undone
        try:
            OwnFiles(folders, shared, scratch, opened).check()
            os._exit(0)
        finally:
            os._exit(1)
    if os.waitpid(child, 0)[1]:
        return None
    return OwnFiles(folders, shared, scratch, opened)


class OwnFiles:
    """The files of one job after the other; raises ``OSError`` where the system refuses a step."""

    def __init__(
        self, folders: Iterable[str], shared: Iterable[str], scratch: str, opened: FolderWatcher
    ) -> None:
        self._opened = opened
        self._here = os.getcwd()
        self._starts: dict[str, int] = {}
        self._room = MOST
        self._hearing = threading.local()
        self._scratch = f"{os.path.realpath(scratch)}/{secrets.token_hex(8)}"
        os.makedirs(self._scratch)
        overlays.enter_namespace()
        self._overlays = overlays.cover(folders, shared, self._scratch)
        os.chdir("/")  # an overlay does not look again at a folder that somebody stands in
        if not self._overlays:
            raise FileNotFoundError

    def check(self) -> None:
        """Raise an error if a new folder looks like one in another's place (before Linux 5.15)."""
        self.begin()
        self._opened.end()
        for overlay in self._overlays.values():
            with suppress(PermissionError):
                os.mkdir(f"{overlay.path}/.pyboinc-new")
                if overlays.took_a_place(f"{overlay.own}/.pyboinc-new"):
                    raise NotImplementedError

    def begin(self) -> None:
        """Begin a job in this process: it sees the folders as they are, and writes for itself."""
        os.chdir(self._here)
        overlays.give_up_rights()
        self.ends = OwnEnds()
        self._has_locked = False
        self._opened.begin()
        sys.addaudithook(self._hear)

    def make_ready(self) -> None:
        """Forget the last job, in the process that forks jobs.

        Between two jobs nobody looks into the folders here, so the next one sees them as they are
        when it begins.  To wait for the kernel only then takes longer than many calls.
        """
        self._opened.end()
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
        found = [each for overlay in self._overlays.values() for each in self._written(overlay, "")]
        self._clear()
        return found

    def _written(self, overlay: Overlay, inside: str) -> Iterator[Change]:
        for each in sorted(os.listdir(f"{overlay.own}/{inside}")):
            name = inside + each
            own, real = f"{overlay.own}/{name}", f"{overlay.real}/{name}"
            status = os.lstat(own)
            kind, mode = stat.S_IFMT(status.st_mode), stat.S_IMODE(status.st_mode)
            if kind == stat.S_IFCHR:  # so an overlay notes it
                yield Change(REMOVED, overlay.number, name)
            elif kind == stat.S_IFLNK and (target := os.readlink(own)) == real:
                yield Change(SHARED, overlay.number, name)
            elif kind == stat.S_IFLNK:
                yield Change(LINK, overlay.number, name, content=target)
            elif kind == stat.S_IFDIR:
                if is_new := overlays.took_a_place(own):
                    yield Change(REMOVED, overlay.number, name)
                if is_new or mode != _mode(real):
                    yield Change(FOLDER, overlay.number, name, mode)
                _open_up(own, mode, 0o700)
                yield from self._written(overlay, f"{name}/")
            elif kind == stat.S_IFREG:
                _open_up(own, mode, 0o400)
                start, before = self._start(f"{overlay.path}/{name}", own, real)
                if start < status.st_size or mode != _mode(real):
                    content = self._content(own, max(start, 0), status.st_size)
                    yield Change(FILE, overlay.number, name, mode, start, content, before)

    def _start(self, path: str, own: str, real: str) -> tuple[int, str]:
        """Return where the job's own text begins, and, if nobody heard that, what is before it."""
        start = heard = self._starts.get(path, WHOLE)
        if heard == WHOLE and os.path.isfile(real):
            start = os.path.getsize(real) or WHOLE
        if start <= 0:
            return start, ""
        before = same_beginning(own, real, start)
        if before and heard == WHOLE and os.path.getsize(own) == start:
            return WHOLE, before
        return (start, before if heard == WHOLE else "") if before else (WHOLE, "")

    def _content(self, own: str, start: int, end: int) -> bytes | str:
        """Return what a file has from *start* on; if that is much, the path of a file with it."""
        with open(own, "rb") as file:
            file.seek(start)
            if end - start <= self._room:
                self._room -= end - start
                return file.read()
            name = f"{file_digest(file, _blake2b).hexdigest()}-{secrets.token_hex(8)}"
            if start == 0:
                os.rename(own, f"{overlays.LAYERS}/{name}")
            else:
                file.seek(start)
                with open(f"{overlays.LAYERS}/{name}", "xb") as rest:
                    shutil.copyfileobj(file, rest)
        return f"{self._scratch}/{name}"

    def share(self, path: str) -> None:
        """Put the real file at *path*, there or not, unless the job has written one of its own."""
        if (place := self._place(path)) and not os.path.lexists(place[1]):
            _link(place[0], place[2])

    def has(self, path: str) -> bool:
        """Whether the job has made what is at *path* for itself, and it is not the real one."""
        try:
            place = self._place(path)
        except OSError:
            return False
        return place is not None and os.path.exists(place[1]) and not os.path.islink(place[1])

    def is_untouched(self, path: str) -> bool:
        """Whether *path* leads to a real file that the job neither changes nor shares."""
        try:
            place = self._place(path)
        except OSError:
            return False
        return place is not None and not os.path.lexists(place[1])

    def opened(self) -> Iterator[str]:
        """Yield the real files that were opened since the last time, and are not shared."""
        return filter(self.is_untouched, self._opened.take())

    def _place(self, path: Any) -> tuple[str, str, str] | None:
        """Return the whole path, and those of the job's own and the real file; None elsewhere."""
        whole = os.path.realpath(os.fsdecode(path))
        overlay = self._overlays.get(os.stat(os.path.dirname(whole)).st_dev)
        if overlay is None:
            return None
        name = os.path.relpath(whole, overlay.path)
        return whole, f"{overlay.own}/{name}", f"{overlay.real}/{name}"

    def _hear(self, event: str, arguments: tuple[Any, ...]) -> None:
        heed = _HEEDED.get(event)
        if heed is None or getattr(self._hearing, "is_busy", False):
            return
        self._hearing.is_busy = True
        try:
            heed(self, *arguments)
        except (OSError, ValueError, TypeError):
            pass  # what the program is about to do fails as well, and says why
        finally:
            self._hearing.is_busy = False

    def _opens(self, path: Any, _: Any, flags: int) -> None:
        """Share a file that is to be changed in place; note the end of one that is appended to."""
        writes = flags & (os.O_WRONLY | os.O_RDWR)
        if not (writes or self._has_locked) or flags & os.O_EXCL or isinstance(path, int):
            return
        if (place := self._place(path)) is None:
            return
        whole, own, real = place
        is_own, is_there = os.path.lexists(own), os.path.lexists(real)
        if (
            self._has_locked
        ):  # calls take turns, and each goes on with what the last one has written
            if not is_own and (is_there or writes):
                _link(whole, real)
            return
        is_apart = flags & (os.O_TRUNC | os.O_APPEND) and (not is_there or overlays.is_ours(real))
        if is_there and not is_own and not is_apart:
            _link(whole, real)
        elif flags & os.O_APPEND and whole not in self._starts and not (is_there and is_own):
            self._starts[whole] = 0
            if is_there:  # this makes it the job's own, so that nobody else appends to it
                with open(whole, "ab") as file:
                    self._starts[whole] = file.tell()

    def _connects(self, *arguments: Any) -> None:
        """Share a database, which may not be there yet, or a socket."""
        path = os.fsdecode(arguments[-1])
        if path.startswith("file:"):
            path = unquote(path[5:].partition("?")[0])
        if path and path != ":memory:":
            self.share(path)

    def _locks(self, descriptor: int, *_: Any) -> None:
        """Share an empty file that is locked, as its lock is for all calls."""
        self.ends.give_back(descriptor)
        self._has_locked = True
        place = self._place(os.readlink(f"/proc/self/fd/{descriptor}"))
        if place and place[0] not in self._starts and not os.fstat(descriptor).st_size:
            _link(place[0], place[2])
            real = os.open(place[2], os.O_RDWR | os.O_CREAT, 0o666)
            os.dup2(real, descriptor, os.get_inheritable(descriptor))
            os.close(real)

    def _renames(self, source: Any, *_: Any) -> None:
        """Copy a folder that is to be renamed: an overlay can only do that with one of its own."""
        place = self._place(source)
        if place and not os.path.islink(source) and os.path.isdir(place[2]):
            copy = f"{place[0]}.{secrets.token_hex(4)}"
            shutil.copytree(place[0], copy, symlinks=True)
            remove(place[0])
            os.rename(copy, place[0])


_HEEDED: dict[str, Callable[..., None]] = {
    "open": OwnFiles._opens,
    "sqlite3.connect": OwnFiles._connects,
    "socket.connect": OwnFiles._connects,
    "fcntl.flock": OwnFiles._locks,
    "fcntl.lockf": OwnFiles._locks,
    "os.rename": OwnFiles._renames,
}


def _link(path: str, real: str) -> None:
    """Have *path* lead to the *real* file.  A mount there could be neither removed nor replaced."""
    os.makedirs(os.path.dirname(real), exist_ok=True)
    with suppress(FileNotFoundError):
        os.unlink(path)
    os.symlink(real, path)


def _mode(path: str) -> int:
    return stat.S_IMODE(os.lstat(path).st_mode) if os.path.lexists(path) else -1


def _open_up(path: str, mode: int, needed: int) -> None:
    """Let this process read what its calls may have protected from it."""
    if ~mode & needed:
        os.chmod(path, mode | needed)


def same_beginning(path: str, other: str, size: int) -> str:
    """Return a digest of the first *size* bytes of two files, or "" if these are not the same."""
    digest = _blake2b()
    with open(path, "rb") as one, open(other, "rb") as two:
        while size > 0:
            part = one.read(min(size, MOST))
            if not part or part != two.read(len(part)):
                return ""
            digest.update(part)
            size -= len(part)
    return digest.hexdigest()
