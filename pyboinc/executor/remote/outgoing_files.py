"""Applies the send policy to a function's data files.

The policy depends on why a file is wanted, which callers record with :meth:`OutgoingFiles.request`.
Every data file in an archive or job then goes through :meth:`OutgoingFiles.select`.  A file with no
recorded reason is treated as a guess, and is never sent to public hosts.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from pyboinc.analysis.send_policy import RequestedBy, Withheld, reason_not_to_send
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.slave.portable_paths import absolute_path, relative_name


class Selection(NamedTuple):
    """The files to send and the files withheld, keyed by name relative to the job directory."""

    sent: dict[str, Path]
    withheld: dict[str, Withheld]


@dataclass
class OutgoingFiles:
    """The data files of one function.  *in_arguments* holds the paths passed to its calls.

    The methods take absolute paths, or names that are relative to *job_directory*.
    """

    job_directory: str
    in_arguments: Container[str] = ()
    are_hosts_private: bool = False
    _requests: dict[str, RequestedBy] = field(default_factory=dict, init=False)

    def request(self, names: Iterable[str], requested_by: RequestedBy) -> None:
        """Record a reason for sending the files *names*, in addition to any earlier reasons."""
        for name in names:
            path = absolute_path(name, self.job_directory)
            self._requests[path] = self._requests.get(path, requested_by) | requested_by

    def select(self, names: Iterable[str], is_for_trial: bool = False) -> Selection:
        """Split the existing files among *names* into sent and withheld ones.

        A trial runs on this computer, so it follows the rules for private hosts.
        """
        selection = Selection({}, {})
        is_private = self.are_hosts_private or is_for_trial
        paths = (Path(absolute_path(name, self.job_directory)) for name in names)
        for path in filter(Path.is_file, paths):
            name = relative_name(str(path), self.job_directory)
            requested_by = self._requests_for(str(path))
            if reason := reason_not_to_send(name, path, requested_by, are_hosts_private=is_private):
                selection.withheld[name] = reason
            else:
                selection.sent[name] = path
        return selection

    def _requests_for(self, path: str) -> RequestedBy:
        requested_by = self._requests.get(path, RequestedBy.GUESS)
        if path in self.in_arguments or RETURNED_PATHS.is_from_hosts(path):
            requested_by |= RequestedBy.CALL
        return requested_by
