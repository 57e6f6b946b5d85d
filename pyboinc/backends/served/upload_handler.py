"""Receives the output files that BOINC clients upload.

The protocol is that of BOINC's ``sched/file_upload_handler.cpp``: a short header, followed by the
file's bytes from some offset.  An upload needs the certificate that the project issued for this
file name to the host running the result (one attempt at a job).  The file must fit the
certificate's size limit and match the MD5 in the header.

A complete or partial file stays in ``incoming/`` until its result is reported to the scheduler.
The project accepts it only if it also matches the MD5 in that report.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from threading import Lock

from pyboinc import disk
from pyboinc.backends.local.uploads import has_md5
from pyboinc.backends.served.project_thread import RunInProject
from pyboinc.backends.served.scheduler_request import clean_line, first_contents, to_integer
from pyboinc.backends.served.served_project import OUTPUT_SUFFIX, ServedProject, may_be_reported
from pyboinc.project import ServerState

MAX_HEADER_SIZE = 16_384
"""The maximum size of the header that precedes the file's bytes."""

_OUTPUT_NAME_PATTERN = re.compile("[0-9]{1,9}_[0-9]{1,12}_[0-9]{1,9}" + OUTPUT_SUFFIX, re.ASCII)
_DATA_TAG = b"<data>\n"
_UPLOAD_ELEMENTS = "name|xml_signature|max_nbytes|nbytes|md5_cksum|offset"

SUCCESS, TRANSIENT_ERROR, PERMANENT_ERROR = 0, 1, -1
"""Reply statuses; a client retries after a transient error, and gives up after a permanent one."""


@dataclass(frozen=True, slots=True)
class SizeQuery:
    """Asks how many bytes of the file *name* the server has, so that an upload can resume."""

    name: str


@dataclass(frozen=True, slots=True)
class Upload:
    """The header of an upload: the file has *size* bytes, sent starting at *offset*.

    *max_size* and *signature* are from the certificate.
    """

    name: str
    signature: str
    max_size: int
    size: int
    md5: str
    offset: int


def parse_header(text: str) -> SizeQuery | Upload | None:
    """Parse a request's header; return None if it is neither a size query nor an upload."""
    fields = first_contents(text, "get_file_size")
    if "get_file_size" in fields:
        return SizeQuery(clean_line(fields["get_file_size"]))
    if "<file_upload>" not in text:
        return None
    fields = first_contents(text, _UPLOAD_ELEMENTS)
    return Upload(
        name=clean_line(fields.get("name")),
        signature=fields.get("xml_signature", ""),
        max_size=to_integer(fields.get("max_nbytes"), -1),
        size=to_integer(fields.get("nbytes"), -1),
        md5=clean_line(fields.get("md5_cksum"), 32),
        offset=to_integer(fields.get("offset"), -1),
    )


def make_reply(status: int, message: str = "", size: int | None = None) -> bytes:
    """Return the XML reply to a client."""
    lines = [f"    <status>{status}</status>"]
    if message:
        lines.append(f"    <message>{message}</message>")
    if size is not None:
        lines.append(f"    <file_size>{size}</file_size>")
    return "\n".join(["<data_server_reply>", *lines, "</data_server_reply>", ""]).encode()


class IncomingUploads:
    """The directory of unreported uploads, each of at most *max_file_size* bytes.

    Callers must validate file names first; this class does not guard against path traversal.
    """

    def __init__(self, directory: Path, max_file_size: int) -> None:
        disk.make_directory(directory)
        self._path = os.fspath(directory)
        self.max_file_size = max_file_size
        self.lock = Lock()
        """Held while writing a piece, and while moving or removing a file."""
        self._reserved_sizes = {name: self.size(name) for name in disk.listing(directory)}
        """The size that each file will have once its upload is complete."""

    def reserve(self, name: str, size: int) -> bool:
        """Reserve room for *name*, which will have *size* bytes; return False if there is none."""
        size_of_others = sum(self._reserved_sizes.values()) - self._reserved_sizes.get(name, 0)
        if not has_room(self._path, size_of_others + size):
            return False
        self._reserved_sizes[name] = size
        return True

    def path(self, name: str) -> str:
        return f"{self._path}/{name}"

    def size(self, name: str) -> int:
        """Return how many bytes of *name* have been received."""
        try:
            status = os.lstat(self.path(name))
        except FileNotFoundError:
            return 0
        return status.st_size if stat.S_ISREG(status.st_mode) else 0

    def write(self, name: str, offset: int, data: bytes) -> bool:
        """Write *data* into *name* at *offset*; return False if bytes before that are missing.

        The file is truncated after *data*, because the client resends the rest.  It is reopened for
        each piece, so that nothing is written into a file that the project has moved or removed.
        """
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
        with self.lock:
            if name not in self._reserved_sizes:
                return False
            descriptor = os.open(self.path(name), flags, 0o666)
            with open(descriptor, "wb") as file:
                if os.fstat(descriptor).st_size < offset:
                    return False
                file.truncate(offset)
                file.seek(offset)
                file.write(data)
        return True

    def remove(self, name: str) -> None:
        """Remove the file *name*, if it exists, and release its reservation."""
        with self.lock:
            disk.remove_tree(Path(self.path(name)))
            self._reserved_sizes.pop(name, None)

    def names(self) -> list[str]:
        """Return the names of all received and reserved files."""
        return list(self._reserved_sizes)


def has_room(directory: str, size: int) -> bool:
    """Whether *directory* has room for unreported uploads of *size* bytes in all.

    They may take half of the free space on the disk; the project needs the other half.
    """
    status = os.statvfs(directory)
    return 2 * size <= status.f_bavail * status.f_frsize


class UploadHandler:
    """Handles upload requests; *run_in_project* runs a function in the project's thread."""

    def __init__(self, project: ServedProject, run_in_project: RunInProject) -> None:
        self.incoming = IncomingUploads(
            project.state_folder / "local" / "incoming", project.max_output
        )
        self._project = project
        self._run_in_project = run_in_project
        self._in_progress: set[str] = set()
        self._remove_unneeded()

    # These methods run in the project's thread.

    def _remove_unneeded(self, finished_too: bool = False) -> None:
        """Remove the uploads of results that no host can report any more.

        With *finished_too*, also remove those of finished workunits, which need no more outputs.
        """
        for name in self.incoming.names():
            job_result = self._project.find_result(name.removesuffix(OUTPUT_SUFFIX))
            if (
                job_result is None
                or not may_be_reported(job_result.result)
                or (finished_too and job_result.job.workunit.finished)
            ):
                self.incoming.remove(name)

    def _answer_without_data(self, name: str, size: int) -> bytes | None:
        """Return a final reply if the upload's data is unwanted or does not fit on the disk.

        Otherwise reserve *size* bytes for *name*, and return None.
        """
        job_result = self._project.find_result(name.removesuffix(OUTPUT_SUFFIX))
        if job_result is None or job_result.result.server_state == ServerState.UNSENT:
            return make_reply(PERMANENT_ERROR, "nobody waits for this file")
        if not may_be_reported(job_result.result):
            # Already reported: the client is repeating an upload after a broken connection.
            return make_reply(SUCCESS)
        if not self.incoming.reserve(name, size):
            self._remove_unneeded(finished_too=True)
            if not self.incoming.reserve(name, size):
                cause = "its output waits for room on the server's disk"
                self._project.first_errors.note(job_result.result.name, cause)
                return make_reply(TRANSIENT_ERROR, "there is no room for it now")
        return None

    # These methods run in the web server's thread.

    async def receive(self, chunks: AsyncIterator[bytes]) -> bytes:
        """Read one request from its *chunks*, and return the reply."""
        head = b""
        async for chunk in chunks:
            head += chunk
            if _DATA_TAG in head or len(head) > MAX_HEADER_SIZE:
                break
        header, data_tag, data = head.partition(_DATA_TAG)
        if len(header) > MAX_HEADER_SIZE:
            return make_reply(PERMANENT_ERROR, "no request: too much before the data")
        request = parse_header(header.decode("utf-8", "replace"))
        if isinstance(request, SizeQuery):
            is_output = _OUTPUT_NAME_PATTERN.fullmatch(request.name)
            return make_reply(SUCCESS, size=self.incoming.size(request.name) if is_output else 0)
        if request is None or not data_tag:
            return make_reply(PERMANENT_ERROR, "no request to upload a file")
        return await self._upload(request, data, chunks)

    async def _upload(self, upload: Upload, data: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Check and store an upload whose body begins with *data*; return the reply."""
        problem = self._validate(upload)
        if problem:
            return make_reply(PERMANENT_ERROR, problem)
        answer = await self._run_in_project(
            lambda: self._answer_without_data(upload.name, upload.size)
        )
        if answer is not None:
            return answer
        if upload.name in self._in_progress:
            return make_reply(TRANSIENT_ERROR, "it is being uploaded already")
        self._in_progress.add(upload.name)
        try:
            return await self._write(upload, data, chunks)
        except TimeoutError:
            raise  # a subclass of OSError, but caused by a silent client rather than by the disk
        except OSError as error:
            return make_reply(TRANSIENT_ERROR, f"can not be written: {error.strerror}")
        finally:
            self._in_progress.discard(upload.name)

    def _validate(self, upload: Upload) -> str | None:
        """Return the reason why the header is invalid, or None if it is valid."""
        if not _OUTPUT_NAME_PATTERN.fullmatch(upload.name):
            return "no name of an output"
        if not self._project.certificates.is_valid(upload.name, upload.max_size, upload.signature):
            return "invalid signature"
        if not 0 <= upload.offset <= upload.size:
            return "no such offset"
        # The limit may have been lowered since the certificate was made.
        max_size = min(upload.max_size, self.incoming.max_file_size)
        if upload.size > max_size:
            return f"file too big: {upload.size} bytes, {max_size} at most"
        return None

    async def _write(self, upload: Upload, chunk: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Write the file from *chunk* and the remaining *chunks*, and return the reply."""
        position = upload.offset
        while True:
            piece = chunk[: upload.size - position]
            if not self.incoming.write(upload.name, position, piece):
                return make_reply(TRANSIENT_ERROR, "so much of it is not here")
            position += len(piece)
            if position == upload.size:
                break
            chunk = await anext(chunks, b"")
            if not chunk:
                return make_reply(TRANSIENT_ERROR, "the file ended too soon")
        if len(chunk) > len(piece):
            self.incoming.remove(upload.name)
            return make_reply(PERMANENT_ERROR, "more bytes than were said")
        if upload.md5 and not has_md5(self.incoming.path(upload.name), upload.md5, upload.size):
            self.incoming.remove(upload.name)
            return make_reply(TRANSIENT_ERROR, "other bytes than were said (MD5)")
        return make_reply(SUCCESS)
