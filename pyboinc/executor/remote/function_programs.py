"""Tracks which installed programs the calls of a function need on hosts.

A program that a command names in a trial is at first only *possible*.  It becomes *required* when a
call fails without it, on a host or in a sandbox.  Jobs then check for it before they start.

A call may succeed without a program that the user has declared *optional*.  It may also do without
a *query*: a command that gives its program no input, such as ``nvidia-smi -L``.  A query is
*harmless* once a local run has confirmed the result of a call that lacked it.  That holds only for
the same command line; any other makes the program required.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from enum import IntEnum
from functools import cache

from pyboinc.executor.remote.observation import Observation
from pyboinc.shipping.archive.declared_programs import DeclaredPrograms, name_on_path
from pyboinc.slave.job_environment import COMMANDS
from pyboinc.slave.needed_programs import NeededPrograms
from pyboinc.slave.system_libraries import is_library
from pyboinc.utils.introspection.user_code import is_users_file

_BASIC_COMMANDS = {
    *("[", "date", "echo", "env", "false", "printf", "sleep", "test", "true", "uname"),
    *("basename", "cd", "chmod", "cp", "dirname", "ln", "ls", "mkdir", "mv", "pwd", "rm", "touch"),
    *("bash", "sh"),
    *("cat", "cut", "grep", "head", "sed", "sort", "tail", "tee", "tr", "uniq", "wc"),
}
"""Commands that any Unix has.  They are neither listed nor tried until a host misses one."""

_INTERPRETERS = sys.executable, os.path.realpath(sys.executable)


class ProgramNeed(IntEnum):
    """How certain it is that calls need a program.  Higher values win; archives store them."""

    POSSIBLE = 0
    REQUIRED = 1


class FunctionPrograms:
    """Classifies a function's programs.

    *entries* and *optional* are the settings ``programs`` and ``optional_programs``.  The argument
    *known* of the methods is all that has been observed about the function so far.
    """

    def __init__(self, entries: Iterable[str], optional: Iterable[str] = ()) -> None:
        self.declared = DeclaredPrograms(entries)
        self.missing_here = self.declared.missing_here()
        self.optional = set(optional)

    def observe_commands(self, names: Iterable[str]) -> Observation:
        """Return the possible programs among the *names* in a local run's commands."""
        installed = filter(self.is_installed_here, map(name_on_path, names))
        unsent = (name for name in installed if not (os.path.isabs(name) and is_users_file(name)))
        listed = (name for name in unsent if os.path.basename(name) not in _BASIC_COMMANDS)
        return Observation(programs=dict.fromkeys(listed, ProgramNeed.POSSIBLE.value))

    def is_installed_here(self, name: str) -> bool:
        """Whether *name* is a program or a library of this computer; jobs bring Python itself."""
        if is_library(name):
            in_environment = os.path.join(sys.prefix, "lib", name)  # conda keeps libraries there
            return name in _system_libraries() or os.path.exists(in_environment)
        is_relative = os.sep in name and not os.path.isabs(name)
        is_python = os.path.basename(name) in COMMANDS or name in _INTERPRETERS
        return name.isprintable() and not (is_relative or is_python) and bool(shutil.which(name))

    def is_undecided(self, name: str, known: Observation) -> bool:
        """Whether *name* is installed here, but is neither required nor known to be harmless."""
        is_compared = name in programs_of(known.harmless_queries)
        is_required = known.programs.get(name) == ProgramNeed.REQUIRED
        return not (is_compared or is_required) and self.is_installed_here(name)

    def dispensable(self, queries: Collection[str], known: Observation) -> set[str]:
        """Return the programs that a successful call with these failed *queries* did not need."""
        others = set(queries) - known.harmless_queries
        return self.optional | (programs_of(queries) - programs_of(others))

    def untried(self, known: Observation) -> set[str]:
        """Return the programs for which it is still unknown whether calls need them."""
        possible = {name for name, need in known.programs.items() if need == ProgramNeed.POSSIBLE}
        return possible - {*self.declared.programs, *self.declared.packages}

    def needed_among(
        self, not_found: Iterable[str], absent: Iterable[str], known: Observation
    ) -> set[str]:
        """Return the programs in a call's report that it needed and would have had here.

        The call has tried to start those that were *not_found*, and has only named *absent* ones.
        """
        needed = {name for name in absent if known.programs.get(name) == ProgramNeed.REQUIRED}
        for name in not_found:
            if self.is_installed_here(name) or name in self.declared.packages:
                needed.add(name)
        return needed


@cache
def _system_libraries() -> set[str]:
    """Return the names in the dynamic loader's cache; none on a system that has no such cache."""
    with suppress(OSError):
        listing = subprocess.run(["/sbin/ldconfig", "-p"], capture_output=True, check=False).stdout
        return set(filter(is_library, os.fsdecode(listing).split()))
    return set()


def require(names: Iterable[str]) -> Observation:
    return Observation(programs=dict.fromkeys(names, ProgramNeed.REQUIRED.value))


def programs_of(queries: Iterable[str]) -> set[str]:
    """Return the programs of *queries*, each of which has the form ``PROGRAM: COMMAND LINE``."""
    return {query.partition(":")[0] for query in queries}


def other_pythons() -> list[str]:
    """Return which of ``python`` and ``python3`` start another interpreter than the program's."""

    def identity(path: str) -> tuple[str, str]:
        # Virtual environments link to one binary, and differ in their directories.
        return os.path.realpath(os.path.dirname(path)), os.path.realpath(path)

    paths = {name: shutil.which(name) for name in COMMANDS}
    own = identity(sys.executable)
    return [name for name, path in paths.items() if path and identity(path) != own]


def programs_for_archive(entries: Iterable[str], needs: Mapping[str, int]) -> NeededPrograms:
    """Return the list for an archive, from the setting's *entries* and a function's *needs*."""
    required = (name for name, need in needs.items() if need == ProgramNeed.REQUIRED)
    return DeclaredPrograms(entries).for_archive(required, needs)
