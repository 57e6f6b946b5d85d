"""Collects the dependencies of the running call, each in the state that it had when first read."""

from __future__ import annotations

import os
import re
from glob import escape

from pyboinc.executor.call_reads import Dependency, Reads, state_of
from pyboinc.reuse import os_hooks
from pyboinc.reuse.record import ReadKind

_GLOB_ESCAPE_PATTERN = re.compile(r"\[([*?[])\]")


def unescape(pattern: str) -> str:
    """The inverse of ``glob.escape``."""
    return _GLOB_ESCAPE_PATTERN.sub(r"\1", pattern)


class ReadSet:
    """What one call has read.  *root* is the job directory, with a trailing separator."""

    def __init__(self, root: str) -> None:
        self.root = root
        self.states: Reads = {}
        self.files: set[str] = set()
        """The paths that the call has opened, listed or named, rather than only tested for."""
        self._listed_variables: set[str] = set()  # listed, but not looked up since

    def __contains__(self, path: str) -> bool:
        return self.dependency_on(path) in self.states

    def dependency_on(self, name: str, kind: ReadKind = ReadKind.PATH) -> Dependency:
        return Dependency(kind, name.removeprefix(self.root))

    def add(self, name: str, kind: ReadKind = ReadKind.PATH) -> None:
        """Record a dependency with its current state, unless it has been recorded before."""
        dependency = self.dependency_on(name, kind)
        if dependency not in self.states:
            self.states[dependency] = state_of(dependency, self.root)

    def discard(self, path: str) -> None:
        self.states.pop(self.dependency_on(path), None)

    def is_current(self, dependency: Dependency) -> bool:
        """Whether the call has read *dependency* in the state that it has now."""
        state = self.states.get(dependency)
        return state is not None and state == state_of(dependency, self.root)

    def add_variable(self, name: str) -> None:
        """Record the read of an environment variable.

        Code that copies the environment, for example for a subprocess, lists all names and then
        looks each one up.  That does not show that the call needs the value.  So the first lookup
        of each name after a listing is recorded as another kind: as an *inherited* variable.
        """
        if name == os_hooks.ALL_VARIABLES:
            self._listed_variables = {name, *os_hooks.all_variable_names()}
        is_copied = name in self._listed_variables
        self._listed_variables.discard(name)
        self.add(name, ReadKind.INHERITED_VARIABLE if is_copied else ReadKind.ENVIRONMENT)

    def add_pattern(self, pattern: str) -> None:
        """Record a search for a glob *pattern*, which may be just an escaped path."""
        pattern = pattern.removeprefix(self.root)
        path = unescape(pattern)
        if escape(path) != pattern or os.path.isdir(os.path.join(self.root, path)):
            self.add(pattern, ReadKind.MATCHES)
        else:  # a test for the existence of one file, which the call may then create
            self.add(path)
