"""Compares the files that one call has written in two jobs, for a spot check.

A host's job returns the files themselves.  A local job has recorded either the state of each real
file or the change to each private one, so a comparison of the two kinds goes by digests.
"""

from __future__ import annotations

import os
from hashlib import sha256
from typing import NamedTuple

from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.own_files import content_hash


class CheckedFiles(NamedTuple):
    """The files that one call has written."""

    digests: dict[str, bytes]
    """As ``JobOutput.file_digests`` gives them.  They are comparable between jobs of one kind."""
    whole_digests: dict[str, set[str]]
    """By path, the known digests of a file's whole content.  A file with none never agrees."""
    are_from_host: bool

    @classmethod
    def of(
        cls, output: JobOutput, position: int, working_directory: str, job_directory: str
    ) -> CheckedFiles:
        whole_digests = {}
        returned = output.returned_files.get(position, ())
        for kind, name, content in returned:
            # Only kind 0, of earlier releases, is relative to the working directory.
            path = os.path.join(job_directory if kind else working_directory, name)
            # Local jobs hash real files and private ones in different ways.
            whole_digests[path] = {sha256(content).hexdigest(), content_hash(content).hexdigest()}
        for name, state in output.real_writes(position).items():
            whole_digests[os.path.join(job_directory, name)] = {state}
        for change in output.private_writes(position):
            path = os.path.join(working_directory if change.root else job_directory, change.name)
            is_whole = change.kind == "file" and change.offset <= 0
            whole_digests[path] = {change.content_digest()} if is_whole else set()
        return cls(output.file_digests(position), whole_digests, bool(returned))

    def are_all_in(self, cached: CheckedFiles) -> bool:
        """Whether the *cached* call has written each of these files too, with the same content.

        Files that only the cached call wrote are ignored: this time they already existed.
        """
        if self.whole_digests and self.are_from_host != cached.are_from_host:
            return all(
                digests & cached.whole_digests.get(path, set())
                for path, digests in self.whole_digests.items()
            )
        return self.digests.items() <= cached.digests.items()
