"""Detects programs that are on the user's ``PATH`` but not on a job's."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Iterator
from itertools import islice

from pyboinc.executor.remote.packing.requirements import Requirements, environment_of
from pyboinc.slave.job_environment import COMMANDS
from pyboinc.worker.processes import slave_environment

_NOT_FOUND_PATTERN = re.compile(rb": ([\w.+-]{1,100}): (?:command )?not found")
_MAX_MATCHES = 100
_MISSING_PROGRAM = (
    "a command of {function}() names the program {name} ({path}), which "
    "is not sent, and which jobs do not find there; install it on each host, and link "
    "it into /usr/local/bin there and on this computer"
)


def not_found_by_shell(texts: Iterable[bytes]) -> set[str]:
    """Return the commands named in "command not found" errors in a host's untrusted output.

    If a call ignores a command's exit status, this message is the only evidence of the failure.
    """
    matches = (match for text in texts for match in _NOT_FOUND_PATTERN.finditer(text))
    return {match[1].decode() for match in islice(matches, _MAX_MATCHES)}


def describe_missing_programs(
    function: str, requirements: Requirements, names: set[str]
) -> Iterator[str]:
    """Yield a warning for each program in *names* that is installed where jobs do not look."""
    for name in sorted(names.difference(COMMANDS)):
        search_path = (slave_environment() | environment_of(requirements))["PATH"]
        path = None if os.sep in name else shutil.which(name)
        if path and not shutil.which(name, path=search_path):
            yield _MISSING_PROGRAM.format(function=function, name=name, path=path)
