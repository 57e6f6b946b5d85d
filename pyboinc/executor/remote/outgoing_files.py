"""Records why each of the user's files is wanted on hosts, and asks whether it may go there.

Every data file in a pool's archives and jobs passes :meth:`OutgoingFiles.select`.  A file without a
recorded reason counts as a guess.  So whichever code adds it to a job, public hosts do not get it.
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
    """Existing files, by their names relative to the job directory."""

    sent: dict[str, Path]
    withheld: dict[str, Withheld]


@dataclass
class OutgoingFiles:
    """The files of one function, whose calls have the paths *in_arguments*.

    The methods take absolute paths, or names that are relative to *job_directory*.
    """

    job_directory: str
    in_arguments: Container[str] = ()
    are_hosts_private: bool = False
    _requests: dict[str, RequestedBy] = field(default_factory=dict, init=False)

    def request(self, names: Iterable[str], requested_by: RequestedBy) -> None:
        for name in names:
            path = absolute_path(name, self.job_directory)
            self._requests[path] = self._requests.get(path, requested_by) | requested_by

    def select(self, names: Iterable[str], is_for_trial: bool = False) -> Selection:
        """Decide on the files among *names*.  A trial stays here, so it counts as private."""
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
        is_of_call = path in self.in_arguments or path in RETURNED_PATHS
        return requested_by | RequestedBy.CALL if is_of_call else requested_by
