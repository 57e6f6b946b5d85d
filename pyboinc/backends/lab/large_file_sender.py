"""Uploads the large files of a batch's jobs to a lab, continuing where an earlier upload ended."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Any

from pyboinc.jobdir import JobDirectory
from pyboinc.slave.large_files import LargeFile

_CHUNKS_PER_REQUEST = 8

Post = Callable[[str, Mapping[str, Any], bytes], Any]
"""Sends fields and data to an endpoint of the lab, and returns the fields of the reply."""


class LargeFileSender:
    """Sends files from the job *directory* during one session with the lab."""

    def __init__(self, directory: JobDirectory, post: Post) -> None:
        self._directory = directory
        self._post = post
        self._sent: set[str] = set()

    def send_for(self, archive: str) -> None:
        """Send the files that the lab lacks of those that the *archive* lists."""
        for file in self._directory.archives.listed_files(archive).large:
            if file.digest not in self._sent:
                self._send(file)
                self._sent.add(file.digest)

    def _send(self, file: LargeFile) -> None:
        name = os.path.basename(file.name)
        fields = {"digest": file.digest, "size": file.size, "name": name}
        received = self._post("large", {**fields, "offset": 0}, b"")["received"]
        while received < file.size:
            chunks = self._directory.large_files.read(file, "sending", received)
            data = b"".join(islice(chunks, _CHUNKS_PER_REQUEST))
            received = self._post("large", {**fields, "offset": received}, data)["received"]
