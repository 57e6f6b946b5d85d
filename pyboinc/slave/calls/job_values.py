"""Finds, checks and loads the *separate values* to which a job's calls and variables refer.

A value is stored separately if it is large, or needs ``pickle``.  Its name consists of its type and
a hash of its bytes.  The bytes are an array in NumPy's format, a pickle that follows
``PICKLE_MARK``, or else the codec's encoding.  They reach the host in one of three ways:

* as an attachment of the job's input;
* as a file of the archive, which may be a large file;
* in a *pack*: a zip file of many values, which is a file of the archive.

The input is not signed, and a pickle is code.  So a pickle in the input is loaded only if the
archive lists its SHA-256.
"""

from __future__ import annotations

import math
import os
from contextlib import ExitStack
from functools import cached_property
from hashlib import sha256
from io import BytesIO
from typing import IO, TYPE_CHECKING, Any, Callable, Mapping

from pyboinc.errors import SlaveError
from pyboinc.slave.call_format import PICKLE_MARK
from pyboinc.slave.calls import PACK_SUFFIX, SIGNED_DIGESTS_FILE, VALUES_DIRECTORY
from pyboinc.slave.files import read_bytes

if TYPE_CHECKING:
    from zipfile import ZipFile

NAME_DIGITS = 32
"""The name of a value ends in this many hexadecimal digits of its SHA-256."""

_ARRAY_MARK = b"\x93NUMPY"
_DIGEST_BYTES = sha256().digest_size
_MAPPED_BYTES = 1 << 24  # a mapping takes a file descriptor, so smaller arrays are read


class UnsignedInput(SlaveError):
    """A part of a job's input is not what its archive was signed for."""

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"the job's input was altered on its way: {problem}; check the server and the network"
        )


def split_digests(data: bytes) -> frozenset[bytes]:
    """Parse the content of ``SIGNED_DIGESTS_FILE``."""
    starts = range(0, len(data), _DIGEST_BYTES)
    return frozenset(data[start : start + _DIGEST_BYTES] for start in starts)


class JobValues:
    """The values in the unpacked *archive*, and among the *attachments* of a job's input."""

    def __init__(self, archive: str, attachments: Mapping[str, bytes]) -> None:
        self._archive = archive
        self._attachments = attachments
        self._directory = os.path.join(archive, VALUES_DIRECTORY)
        self._files = os.listdir(self._directory) if os.path.isdir(self._directory) else []
        self._open_packs = ExitStack()

    def close(self) -> None:
        self._open_packs.close()

    def load(
        self, reference: str, decode: Callable[[bytes], Any], unpickle: Callable[[IO[bytes]], Any]
    ) -> Any:
        """Return a new copy of the value with this *reference*.

        A reference is the value's name, ``TYPE-HASH``.  If a call has equal but distinct objects,
        each reference begins with a number of its own: ``NUMBER-TYPE-HASH``.
        """
        name = "-".join(reference.split("-")[-2:])
        with self.open(name) as file:
            beginning = file.read(len(PICKLE_MARK))
            if beginning == PICKLE_MARK:
                return unpickle(file)
            file.seek(0)
            if beginning.startswith(_ARRAY_MARK):
                return _load_array(file, is_on_disk=name in self._files)
            return decode(file.read())

    def open(self, name: str) -> IO[bytes]:
        """Open the bytes of a value; raise :class:`UnsignedInput` if they may have been altered."""
        if name in self._files:
            return open(os.path.join(self._directory, name), "rb")
        if name in self._packs:
            return BytesIO(self._packs[name].read(name))
        data = self._attachments.get(name, b"")
        digest = sha256(data)
        if not name.endswith(digest.hexdigest()[:NAME_DIGITS]):
            raise UnsignedInput(f"the value {name!r:.80} is missing or does not match its hash")
        if data.startswith(PICKLE_MARK):
            self.require_signed(digest.digest(), f"the pickle {name!r:.80}")
        return BytesIO(data)

    def require_signed(self, digest: bytes, description: str) -> None:
        """Raise :class:`UnsignedInput` unless the archive lists this SHA-256 *digest*."""
        if digest not in self._signed_digests:
            raise UnsignedInput(f"the archive's signature does not cover {description}")

    @cached_property
    def _signed_digests(self) -> frozenset[bytes]:
        path = os.path.join(self._archive, SIGNED_DIGESTS_FILE)
        return split_digests(read_bytes(path) if os.path.exists(path) else b"")

    @cached_property
    def _packs(self) -> dict[str, ZipFile]:
        """The open packs, by the names of the values in them."""
        from zipfile import ZipFile

        packs = {}
        for name in self._files:
            if name.endswith(PACK_SUFFIX):
                pack = self._open_packs.enter_context(ZipFile(os.path.join(self._directory, name)))
                packs.update(dict.fromkeys(pack.namelist(), pack))
        return packs


def _load_array(file: IO[bytes], is_on_disk: bool) -> Any:
    """Load an array.  A large one is mapped copy-on-write, so only used pages take memory."""
    import mmap

    import numpy
    from numpy.lib import format as npy

    is_large = is_on_disk and os.fstat(file.fileno()).st_size >= _MAPPED_BYTES
    if is_large and npy.read_magic(file) == (1, 0):
        shape, is_fortran, dtype = npy.read_array_header_1_0(file)
        memory = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)
        items = numpy.frombuffer(memory, dtype, math.prod(shape), offset=file.tell())
        return items.reshape(shape, order="F" if is_fortran else "C")
    file.seek(0)
    return npy.read_array(file, allow_pickle=False)
