"""Decides which of the files that a call has missed on its host it gets for its next attempt.

A host's request is untrusted.  So a file must pass ``analysis/send_policy.py`` like any other, and
must also be one of these:

* a match of a pattern that was derived from the function's inputs;
* for a private host, a visible file in a work directory, or one that hosts have supplied whole.

A file that would stop a job, as one with a password does, is refused here, where that concerns only
the call that has asked for it.
"""

from __future__ import annotations

import glob
import os
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from pyboinc.analysis.imports import top_level_imports
from pyboinc.analysis.job_files import MAX_MEMBERS, read_beginning
from pyboinc.analysis.send_policy import has_suspicious_name
from pyboinc.archive.credential_guard import CredentialGuard
from pyboinc.errors import ConfigurationError
from pyboinc.executor.remote.logical_clock import next_moment
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.patterns.derived_inputs import MAX_BYTES_FOR_EACH_HOST
from pyboinc.executor.remote.patterns.derived_outputs import extend
from pyboinc.executor.remote.program.remote_function import (
    RemoteCall,
    RemoteFunction,
)
from pyboinc.executor.remote.work_directories import WorkDirectories, file_behind
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobdir.text_log import TextLog
from pyboinc.master.slave_archives import credentials_in_large_files
from pyboinc.slave.calls.output_patterns import matches_outputs
from pyboinc.slave.calls.unsent_files import MAX_LOCAL_FILES


@dataclass
class FileRequests:
    """Handles the requests of *function*'s calls.  *writers* says which function wrote a file.

    File names are relative to the job directory.
    """

    function: RemoteFunction
    directories: WorkDirectories
    writers: TextLog
    guard: CredentialGuard
    granted: Counter[str] = field(default_factory=Counter, init=False)
    """For each file, how many calls have got it on request."""

    def list_available(self, requirements: Requirements) -> Iterator[str]:
        """Yield the files for which a call stops at once, because a request would succeed."""
        if not self.function.outgoing.are_hosts_private:
            return
        entries = self.directories.walk(self.directories.for_inputs())
        for entry in islice(entries, MAX_LOCAL_FILES):
            is_excluded = has_suspicious_name(entry.name) or self.is_old_output(
                entry.path, requirements
            )
            name = self.function.program.name_of(entry.path)
            is_excluded = is_excluded or (entry.is_symlink() and not self.is_allowed(name))
            if not is_excluded and os.path.isfile(entry):
                yield name

    def is_old_output(self, path: str, requirements: Requirements) -> bool:
        """Whether an earlier run has left *path*, which the calls will probably write again."""
        if path in RETURNED_PATHS:
            return False
        if writer := self.writers.get(path):
            return writer == self.function.name
        return matches_outputs(path, self.function.program.output_roots, requirements.outputs)

    def is_allowed(self, name: str) -> bool:
        function = self.function
        if function.derived_inputs.allows_request(name):
            return True
        if not function.outgoing.are_hosts_private:
            return False
        path = function.program.path_for(name)
        if not (RETURNED_PATHS.is_from_hosts(path) or self.directories.has_visible_input(path)):
            return False
        # A link's own name says nothing about the file that would be sent.
        paths = {path, file_behind(path)}
        return len(function.outgoing.select(paths).sent) == len(paths)

    def _can_be_sent(self, name: str) -> bool:
        """Whether the file *name* is allowed, can be read, and has no credential."""
        if not self.is_allowed(name):
            return False
        path = Path(self.function.program.path_for(name))
        try:
            read_beginning(path)
            self.guard.check(credentials_in_large_files({name: path}))
        except ConfigurationError:
            return False
        return True

    def grant(self, call: RemoteCall, names: Iterable[str], are_inputs: bool) -> bool:
        """Give *call* the allowed files among *names*; return whether there are any.

        If they *are_inputs* for certain, all later jobs get files like them too.
        """
        program = self.function.program
        allowed = self._with_imported_modules(filter(self._can_be_sent, names))
        if not allowed:
            return False
        has_asked_before = any(program.name_of(path) in self.granted for path in call.extra_paths)
        self.granted.update(allowed)
        call.add_paths(map(program.path_for, allowed))
        call.submitted_at = next_moment()  # so that the patterns are matched again for it
        inputs = self.function.derived_inputs
        if are_inputs or has_asked_before:
            inputs.observe(allowed)
            self._send_to_all(inputs.patterns_for(allowed))
        else:
            self._send_to_all([glob.escape(name) for name in allowed if self.granted[name] > 1])
        return True

    def are_too_many(self, names: Collection[str]) -> bool:
        """Whether these files are too many or too large to send on a guess."""
        size = self.function.derived_inputs.size_of(names)
        return len(names) > MAX_MEMBERS or size > MAX_BYTES_FOR_EACH_HOST

    def _send_to_all(self, patterns: Iterable[str]) -> None:
        inputs = self.function.derived_inputs
        if new := set(patterns).difference(inputs.patterns):
            matches = inputs.select(new).sent
            are_too_many = self.are_too_many({*matches, *inputs.files()})
            if not are_too_many and all(map(self._can_be_sent, matches)):
                extend(inputs.patterns, new)

    def _with_imported_modules(self, names: Iterable[str]) -> set[str]:
        """Add the modules beside a requested script, which a subprocess would miss unobserved."""
        program = self.function.program
        found: set[str] = set()
        pending = list(names)
        while pending:
            name = pending.pop()
            if name not in found and name not in program.sources:
                found.add(name)
                path = Path(program.path_for(name))
                modules = (f"{path.parent}/{module}.py" for module in top_level_imports(path))
                pending += filter(self._can_be_sent, map(program.name_of, modules))
        return found
