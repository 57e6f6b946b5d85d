"""Receives the large files of a batch from its master, in parts.

A file that another batch of the same person has is shared instead, as a hard link.  It therefore
takes space once, until the last of those batches has removed it.  Other people's files are
never shared, because knowing a digest does not entitle anybody to the content.
"""

from __future__ import annotations

from collections.abc import Iterable
from threading import Lock

from pyboinc.errors import BackendError
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.large_file_store import IncomingFile, LargeFileStore
from pyboinc.jobdir.paths import RELATIVE_PATHS
from pyboinc.lab.master_requests import LargeFileUpload
from pyboinc.slave.large_files import stored_name


class LargeUploads:
    """The uploads into the batch in *directory*.  They are slow, and safe in any thread."""

    def __init__(self, directory: JobDirectory) -> None:
        self._store = directory.large_files
        self._batches_of_person = directory.path.parent
        self._lock = Lock()  # a master repeats a request that takes too long
        self._incoming: dict[str, IncomingFile] = {}  # by digest; a master sends one at a time

    def add(self, upload: LargeFileUpload, chunks: Iterable[bytes]) -> int:
        """Store a part if it is the next one; return how many bytes of the file the lab has."""
        with self._lock:
            incoming = self._incoming.pop(upload.digest, None)  # after an error, it is not reused
            if incoming is None:
                if self._store.has(upload.digest, upload.size) or self._share(upload):
                    return upload.size
                incoming = IncomingFile(self._store, upload.digest, upload.size, upload.name)
            if upload.offset == incoming.received:
                for chunk in chunks:
                    incoming.append(chunk)
            if incoming.received < upload.size:
                self._incoming = {upload.digest: incoming}
            elif not incoming.finish():
                raise BackendError(
                    f"{upload.name} was damaged on its way to the lab; run the same command to "
                    "send it again"
                )
            return incoming.received

    def _share(self, upload: LargeFileUpload) -> bool:
        pattern = f"*/{RELATIVE_PATHS.large_files}/{stored_name(upload.digest)}"
        others = (LargeFileStore(path.parent) for path in self._batches_of_person.glob(pattern))
        return any(self._store.link_from(other, upload.digest, upload.size) for other in others)
