"""Receives the output files that BOINC clients upload.

The protocol is that of BOINC's ``sched/file_upload_handler.cpp``.  A request either asks how much
of a file has arrived (``<get_file_size>``), or is a header followed by the file's remaining bytes:

    <file_upload><name>1_17_0_r0</name><xml_signature>...</xml_signature>
    <max_nbytes>1000</max_nbytes><nbytes>80</nbytes><md5_cksum>...</md5_cksum><offset>0</offset>
    <data>
    (80 bytes)

The "signature" is the *certificate* that the project gave the host along with the task.  It
authorises this file name and size limit.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from threading import Lock

from pyboinc import disk
from pyboinc.backends.local.uploads import Uploads, has_md5
from pyboinc.backends.served.project_thread import ProjectCalls
from pyboinc.backends.served.scheduler_reply import block, tag
from pyboinc.backends.served.served_project import OUTPUT_SUFFIX, ServedProject, may_be_reported
from pyboinc.backends.served.tag_scanner import clean_line, first_contents, to_integer
from pyboinc.project import ServerState

MAX_HEADER_SIZE = 16_384
_OUTPUT_NAME_PATTERN = re.compile("[0-9]{1,9}_[0-9]{1,12}_[0-9]{1,9}" + OUTPUT_SUFFIX, re.ASCII)
_DATA_TAG = b"<data>\n"
MAX_OVERHEAD = MAX_HEADER_SIZE + len(_DATA_TAG)  # the bytes of a request besides its file
_HEADER_ELEMENTS = ("name", "xml_signature", "max_nbytes", "nbytes", "md5_cksum", "offset")

# The statuses of a reply.
_SUCCESS = 0
_TRANSIENT_ERROR = 1  # the client tries again later
_PERMANENT_ERROR = -1  # the client gives up


@dataclass(frozen=True, slots=True)
class _Upload:
    """The header of an upload: the file has *size* bytes, which are sent from *offset* on."""

    name: str
    certificate: str
    max_size: int
    size: int
    md5: str
    offset: int

    @classmethod
    def parse(cls, header: str, name_prefix: str) -> _Upload:
        fields = first_contents(header, _HEADER_ELEMENTS)
        return cls(
            name=clean_line(fields.get("name")).removeprefix(name_prefix),
            certificate=fields.get("xml_signature", ""),
            max_size=to_integer(fields.get("max_nbytes"), -1),
            size=to_integer(fields.get("nbytes"), -1),
            md5=clean_line(fields.get("md5_cksum"), 32),
            offset=to_integer(fields.get("offset"), -1),
        )


class IncomingUploads:
    """The directory in which uploads wait, complete or partial, until their task is reported.

    Room for a file is reserved first, so that clients can't fill the disk.  A lock keeps the web
    server's and the project's thread apart.  Callers must guard against path traversal in names.
    """

    def __init__(self, directory: Path) -> None:
        disk.make_directory(directory)
        self._directory = os.fspath(directory)
        self._lock = Lock()
        self._reserved_sizes = {name: self.size(name) for name in disk.listing(directory)}

    def names(self) -> list[str]:
        return list(self._reserved_sizes)

    def path(self, name: str) -> str:
        return f"{self._directory}/{name}"

    def size(self, name: str) -> int:
        """Return how many bytes of *name* have been received."""
        try:
            status = os.lstat(self.path(name))
        except FileNotFoundError:
            return 0
        return status.st_size if stat.S_ISREG(status.st_mode) else 0

    def reserve(self, name: str, size: int) -> bool:
        """Reserve room for *name*, which will have *size* bytes; return False if there is none."""
        with self._lock:
            size_of_others = sum(self._reserved_sizes.values()) - self._reserved_sizes.get(name, 0)
            if not has_room(self._directory, size_of_others + size):
                return False
            self._reserved_sizes[name] = size
        return True

    def write(self, name: str, offset: int, chunk: bytes) -> bool:
        """Write *chunk* at *offset*, and truncate the file there: the client resends the rest.

        Return False if bytes before *offset* are missing, or the file was removed meanwhile.  It is
        reopened for each chunk, so that nothing is written into a file that was handed over.
        """
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        with self._lock:
            if name not in self._reserved_sizes:
                return False
            with open(os.open(self.path(name), flags, 0o666), "wb") as file:
                if os.fstat(file.fileno()).st_size < offset:
                    return False
                file.truncate(offset)
                file.seek(offset)
                file.write(chunk)
        return True

    def hand_over(self, name: str, uploads: Uploads, new_name: str) -> None:
        """Move a file into *uploads*, unless a server that was then killed has already done so."""
        with self._lock, suppress(FileNotFoundError):
            uploads.take_file(self.path(name), new_name)

    def remove(self, name: str) -> None:
        """Remove the file *name*, if it exists, and release its reservation."""
        with self._lock:
            disk.remove_tree(Path(self.path(name)))
            self._reserved_sizes.pop(name, None)


def has_room(directory: str, total_size: int) -> bool:
    """Whether *total_size* bytes are at most half of the free space; the project needs the rest.

    This errs on the safe side: bytes that are already written count both as reserved and as used.
    """
    status = os.statvfs(directory)
    return 2 * total_size <= status.f_bavail * status.f_frsize


class UploadHandler:
    """Checks upload requests, and stores their files in :attr:`incoming`."""

    def __init__(self, project: ServedProject, calls: ProjectCalls) -> None:
        self.incoming = IncomingUploads(project.directory / ".pyboinc" / "local" / "incoming")
        self._project = project
        self._emulator = project.emulator
        self._run_in_project = calls.run
        self._names_in_progress: set[str] = set()
        self._remove_unneeded(is_short_of_room=False)

    # These methods run in the web server's thread.

    async def receive(self, chunks: AsyncIterator[bytes]) -> bytes:
        """Read one request from its *chunks*, and return the reply."""
        received = b""
        async for chunk in chunks:
            received += chunk
            if _DATA_TAG in received or len(received) > MAX_HEADER_SIZE:
                break
        header_bytes, data_tag, first_chunk = received.partition(_DATA_TAG)
        if len(header_bytes) > MAX_HEADER_SIZE:
            return _reply(_PERMANENT_ERROR, "the header is too long")
        header, prefix = header_bytes.decode("utf-8", "replace"), self._project.task_prefix
        if query := first_contents(header, ("get_file_size",)):
            name = clean_line(query["get_file_size"]).removeprefix(prefix)
            size = self.incoming.size(name) if _OUTPUT_NAME_PATTERN.fullmatch(name) else 0
            return _reply(_SUCCESS, size=size)
        if "<file_upload>" not in header or not data_tag:
            return _reply(_PERMANENT_ERROR, "not an upload request")
        return await self._upload(_Upload.parse(header, prefix), first_chunk, chunks)

    async def _upload(self, upload: _Upload, chunk: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Check and store an upload that consists of *chunk* and *chunks*; return the reply."""
        if problem := self._header_error(upload):
            return _reply(_PERMANENT_ERROR, problem)
        reserve = partial(self._reserve_or_reply, upload.name, upload.size)
        if early_reply := await self._run_in_project(reserve):
            return early_reply
        if upload.name in self._names_in_progress:
            return _reply(_TRANSIENT_ERROR, "it is already being uploaded")
        self._names_in_progress.add(upload.name)
        try:
            return await self._write(upload, chunk, chunks)
        except TimeoutError:
            raise  # a subclass of OSError, but caused by a silent client rather than by the disk
        except OSError as error:
            return _reply(_TRANSIENT_ERROR, f"cannot be written: {error.strerror}")
        finally:
            self._names_in_progress.discard(upload.name)

    def _header_error(self, upload: _Upload) -> str | None:
        if not _OUTPUT_NAME_PATTERN.fullmatch(upload.name):
            return "invalid file name"
        secret = self._project.transfer_secret
        if not secret.authorises_upload(upload.name, upload.max_size, upload.certificate):
            return "invalid signature"
        if not 0 <= upload.offset <= upload.size:
            return "invalid offset"
        max_size = min(upload.max_size, self._emulator.max_output)  # it may have been lowered since
        if upload.size > max_size:
            return f"file too big: {upload.size} bytes, {max_size} at most"
        return None

    async def _write(self, upload: _Upload, chunk: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        position = upload.offset
        while True:
            if not self.incoming.write(upload.name, position, chunk[: upload.size - position]):
                return _reply(_TRANSIENT_ERROR, "the bytes before the offset are missing")
            position += len(chunk)
            if position >= upload.size:
                break
            chunk = await anext(chunks, b"")
            if not chunk:
                return _reply(_TRANSIENT_ERROR, "the file ended too soon")
        if position > upload.size:
            self.incoming.remove(upload.name)
            return _reply(_PERMANENT_ERROR, "the file is longer than announced")
        if upload.md5 and not has_md5(self.incoming.path(upload.name), upload.md5, upload.size):
            self.incoming.remove(upload.name)
            return _reply(_TRANSIENT_ERROR, "the file does not match its MD5")
        return _reply(_SUCCESS)

    # These methods run in the project's thread.

    def _reserve_or_reply(self, name: str, size: int) -> bytes | None:
        """Reserve room for a file, or return the reply if it is unwanted or does not fit."""
        result = self._project.find_result(name.removesuffix(OUTPUT_SUFFIX))
        if result is None or result.server_state == ServerState.UNSENT:
            return _reply(_PERMANENT_ERROR, "this file is not expected")
        if not may_be_reported(result):  # the client repeats an upload after a broken connection
            return _reply(_SUCCESS)
        if self.incoming.reserve(name, size):
            return None
        self._remove_unneeded(is_short_of_room=True)
        if self.incoming.reserve(name, size):
            return None
        cause = "its output waits for free space on the server's disk"
        self._emulator.first_errors.note(result.name, cause)
        return _reply(_TRANSIENT_ERROR, "there is no disk space for it now")

    def _remove_unneeded(self, is_short_of_room: bool) -> None:
        for name in self.incoming.names():
            result = self._project.find_result(name.removesuffix(OUTPUT_SUFFIX))
            if (
                result is None
                or not may_be_reported(result)
                or (is_short_of_room and self._emulator.peek_job(result.workunit).workunit.finished)
            ):
                self.incoming.remove(name)


def _reply(status: int, message: str = "", size: int | None = None) -> bytes:
    message_line = tag("message", message) if message else None
    size_line = None if size is None else tag("file_size", size)
    reply = block("data_server_reply", tag("status", status), message_line, size_line)
    return f"{reply}\n".encode()
