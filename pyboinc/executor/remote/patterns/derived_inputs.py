"""Predicts the input files of all calls from the files that the trial calls read."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field

from pyboinc.analysis.send_policy import RequestedBy, may_name_a_secret
from pyboinc.executor.remote.outgoing_files import OutgoingFiles, Selection
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.patterns.file_patterns import (
    derive_patterns,
    has_plain_numbers,
    with_zeros,
)
from pyboinc.slave.calls.output_patterns import covers
from pyboinc.slave.portable_paths import absolute_path

MAX_BYTES_FOR_EACH_HOST = 1_000_000_000
"""The most data sent to every host in advance.  Above this, files are sent on demand."""

_MAX_CALLS_COMPARED = 64


@dataclass
class DerivedInputs:
    """Patterns for the inputs of a function's calls, relative to the job directory."""

    outgoing: OutgoingFiles
    outputs: DerivedOutputs
    patterns: list[str] = field(default_factory=list)
    are_sent_in_advance: bool = True
    _names_by_call: list[Set[str]] = field(default_factory=list)
    _normalized_names: set[str] = field(default_factory=set)

    def observe(self, names: Set[str]) -> None:
        """Record the files that one trial call read."""
        if names and names not in self._names_by_call:
            self._names_by_call.append(names)
            del self._names_by_call[:-_MAX_CALLS_COMPARED]
        self._normalized_names.update(map(with_zeros, names))

    def patterns_for(self, names: Iterable[str]) -> list[str]:
        """Return the patterns that cover these observed *names*."""
        patterns = derive_patterns(self._names_by_call)
        return sorted({pattern for name in names for pattern in patterns if covers(pattern, name)})

    def resembles_input(self, name: str) -> bool:
        """Whether *name* differs only in its numbers from a file that a call was seen to read."""
        return with_zeros(name) in self._normalized_names

    def allows_request(self, name: str) -> bool:
        """Whether the file *name* may be sent to a host that reports it as missing."""
        is_covered = any(covers(pattern, name) for pattern in self.patterns)
        return is_covered and bool(self.outgoing.select([name]).sent)

    def files(self) -> list[str]:
        """Return the names of the files that are sent to every host in advance."""
        return list(self.select(self.patterns).sent) if self.are_sent_in_advance else []

    def select(self, patterns: Iterable[str], is_for_trial: bool = False) -> Selection:
        """Apply the send policy to the files that match *patterns*, excluding outputs."""
        names: set[str] = set()
        for pattern in patterns:
            matches = [
                name
                for name in find_matches(self.outgoing.job_directory, [pattern])
                if has_plain_numbers(pattern, name) and not self.outputs.covers(name)
            ]
            # A name like tokens_3.txt normally suggests a secret, but not if the known inputs
            # are all named that way.
            if may_name_a_secret(os.path.basename(pattern)):
                self.outgoing.request(matches, RequestedBy.RELATED)
            names.update(matches)
        return self.outgoing.select(sorted(names), is_for_trial)

    def size_of(self, names: Iterable[str]) -> int:
        paths = (absolute_path(name, self.outgoing.job_directory) for name in names)
        return sum(map(os.path.getsize, filter(os.path.isfile, paths)))


def find_matches(job_directory: str, patterns: Iterable[str]) -> Iterator[str]:
    """Yield the names of the files and directories that derived *patterns* match."""
    for pattern in patterns:
        yield from glob.iglob(pattern, root_dir=job_directory)
