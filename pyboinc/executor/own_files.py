"""Describes what a job wrote to its private files, as a list of changes to the real directory.

A job's private files are in the *upper* layer of an overlay, whose *lower* layer is the real
directory.  When the job ends, a :class:`ChangeCollector` compares the two.  The changes are stored
with the job's result, and are made to the real files whenever that result is used.
"""

from __future__ import annotations

import os
import secrets
import shutil
import stat
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from hashlib import blake2b, file_digest
from typing import Literal, NamedTuple

from pyboinc.system.overlays import SCRATCH_MOUNT, Overlay, is_in_lower_layer, is_opaque

MAX_INLINE_BYTES = 1 << 20
"""How many bytes of file content a job's output may hold.  Further content is passed in files."""

WHOLE = -1
"""The ``offset`` of a change that replaces the whole file."""

content_hash = partial(blake2b, digest_size=16)

Basis = Literal["none", "read", "existence", "unobserved"]
"""What a job knew about a file before it changed it, and so what the change may be based on.

"none": nothing.  "read": the file's content.  "existence": only whether it exists.  "unobserved": a
C library or a subprocess wrote the file without reading it, but may have checked that it exists.
"""


class Change(NamedTuple):
    """One change to the path *name*, which is relative to one of the overlaid directories.

    *root* is that directory's index in the list of all of them.  Stored outputs are pickles that
    refer to this class by name, so it must not be renamed or moved.  The fields that each kind
    uses::

        removed   none
        shared    offset, if it appended; the job modified the real file, as with a database
        folder    mode
        link      content: the target
        file      mode, offset, content, base_digest, is_dependent_append
    """

    kind: Literal["removed", "folder", "link", "file", "shared"]
    root: int
    name: str
    mode: int = 0
    offset: int = WHOLE
    """Where *content* was appended (0 for a new file), or :data:`WHOLE`."""
    content: bytes | str = b""
    """The data, or for large data the path of a file named ``DIGEST-RANDOM``."""
    base_digest: str = ""
    """The digest of the file's old content, if the new content starts with it or equals it.

    It is empty if the job is known to have opened the file for appending.
    """
    basis: Basis = "none"
    began_at: int = 0
    """When the job began, as ``time.time_ns()``."""
    is_dependent_append: bool = False
    """Whether the job appended to a file that it also read, or that it found missing.

    *basis* cannot show this, because it is "read" for any existing file opened for appending.
    """

    @property
    def may_need_old_content(self) -> bool:
        """Whether the job might have written something else if the file had been different."""
        # What looks like an append may be a rewrite of the old content with additions.
        if self.is_append:
            return self.is_dependent_append or (self.basis == "read" and bool(self.base_digest))
        return self.basis != "none"

    @property
    def is_append(self) -> bool:
        return self.kind == "file" and self.offset != WHOLE

    @property
    def is_first_append(self) -> bool:
        """Whether the job found the file missing, and then created it by appending."""
        return self.is_dependent_append and self.basis == "existence"

    @property
    def content_path(self) -> str | None:
        return self.content if self.kind == "file" and isinstance(self.content, str) else None


class ChangeCollector:
    """Collects one job's changes from the upper layers of its overlays.

    Large content is moved to the directory *scratch*, which this process sees at *mounted_at*.
    *append_offsets* has the original size of each file that the job opened for appending.  *claims*
    are directories that the job has created with a ``mkdir`` that would fail if they existed.  They
    are reported even if another job has created them meanwhile, since that is a conflict.

    Whiteouts and opaque directories are described in Linux's
    ``Documentation/filesystems/overlayfs.rst``.
    """

    def __init__(
        self,
        scratch: str,
        append_offsets: Mapping[str, int],
        mounted_at: str = SCRATCH_MOUNT,
        claims: Collection[str] = (),
    ) -> None:
        self._scratch = scratch
        self._mounted_at = mounted_at
        self._append_offsets = append_offsets
        self._claims = claims
        self._inline_bytes_left = MAX_INLINE_BYTES

    def changes_in(self, overlay: Overlay, prefix: str = "") -> Iterator[Change]:
        """Yield the changes under the directory *prefix* of *overlay*, parents first."""
        for entry in sorted(os.listdir(f"{overlay.upper}/{prefix}")):
            name = prefix + entry
            upper = f"{overlay.upper}/{name}"
            lower = f"{overlay.lower}/{name}"
            status = os.lstat(upper)
            file_type = stat.S_IFMT(status.st_mode)
            mode = stat.S_IMODE(status.st_mode)
            if file_type == stat.S_IFCHR:  # a whiteout: the overlay's marker for a deleted file
                yield Change("removed", overlay.position, name)
            elif file_type == stat.S_IFLNK and is_in_lower_layer(target := os.readlink(upper)):
                # PyBOINC has made this link, so that the job could change the real file.
                offset = self._append_offsets.get(f"{overlay.path}/{name}", WHOLE)
                yield Change("shared", overlay.position, name, offset=offset)
            elif file_type == stat.S_IFLNK:
                yield Change("link", overlay.position, name, content=target)
            elif file_type == stat.S_IFDIR:
                was_recreated = is_opaque(upper)  # an opaque directory hides the lower layer's
                if was_recreated:
                    yield Change("removed", overlay.position, name)
                is_claimed = f"{overlay.path}/{name}" in self._claims
                if was_recreated or is_claimed or mode != _mode(lower):
                    yield Change("folder", overlay.position, name, mode)
                os.chmod(upper, mode | stat.S_IRWXU)  # a call may have removed these permissions
                yield from self.changes_in(overlay, f"{name}/")
            elif file_type == stat.S_IFREG:
                os.chmod(upper, mode | stat.S_IRUSR)
                offset, base_digest = self._find_offset(f"{overlay.path}/{name}", upper, lower)
                if offset == WHOLE or offset < status.st_size or mode != _mode(lower):
                    content = self._read_content(upper, 0 if offset == WHOLE else offset)
                    yield Change("file", overlay.position, name, mode, offset, content, base_digest)

    def _find_offset(self, path: str, upper: str, lower: str) -> tuple[int, str]:
        """Return the ``offset`` and the ``base_digest`` for the change to the file *path*."""
        if path in self._append_offsets:
            offset = self._append_offsets[path]
            is_intact = offset == 0 or _have_same_start(upper, lower, offset)
            return offset if is_intact else WHOLE, ""
        # An append by a C library or a subprocess shows only in the content.
        old_size = os.path.getsize(lower) if os.path.isfile(lower) else 0
        if not old_size or not _have_same_start(upper, lower, old_size):
            return WHOLE, ""
        has_grown = os.path.getsize(upper) > old_size
        return old_size if has_grown else WHOLE, hash_start(upper, old_size)

    def _read_content(self, upper: str, start: int) -> bytes | str:
        """Return the file's bytes from *start* on, or if there are too many, the path of a copy."""
        with open(upper, "rb") as file:
            length = os.fstat(file.fileno()).st_size - start
            file.seek(start)
            if length <= self._inline_bytes_left:
                self._inline_bytes_left -= length
                return file.read()
            name = f"{file_digest(file, content_hash).hexdigest()}-{secrets.token_hex(8)}"
            destination = f"{self._mounted_at}/{name}"
            if start == 0:
                os.rename(upper, destination)
            else:
                file.seek(start)
                with open(destination, "xb") as rest:
                    shutil.copyfileobj(file, rest)
        return f"{self._scratch}/{name}"


def hash_start(path: str, size: int) -> str:
    digest = content_hash()
    for block in _read_blocks(path, size):
        digest.update(block)
    return digest.hexdigest()


def _have_same_start(path: str, other: str, size: int) -> bool:
    if not os.path.isfile(other) or min(os.path.getsize(path), os.path.getsize(other)) < size:
        return False
    return all(map(bytes.__eq__, _read_blocks(path, size), _read_blocks(other, size)))


def _read_blocks(path: str, size: int) -> Iterator[bytes]:
    with open(path, "rb") as file:
        for start in range(0, size, MAX_INLINE_BYTES):
            yield file.read(min(MAX_INLINE_BYTES, size - start))


def _mode(path: str) -> int | None:
    return stat.S_IMODE(os.lstat(path).st_mode) if os.path.lexists(path) else None
