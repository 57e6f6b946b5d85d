"""Recognizes the programs that the user's ``PATH`` has, but that of a job does not."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Iterator
from itertools import islice

from pyboinc.executor.remote.packing.function_archive import Requirements, environment_of
from pyboinc.slave.job_environment import COMMANDS
from pyboinc.worker.processes import slave_environment

_NOT_FOUND_PATTERN = re.compile(rb": ([\w.+-]{1,100}): (?:command )?not found")
_MAX_MATCHES = 100


def not_found_by_shell(texts: Iterable[bytes]) -> set[str]:
    """Return the commands of which a shell complains in a host's untrusted *texts*.

    A call that ignores its command's exit status leaves no other sign.
    """
    matches = (match for text in texts for match in _NOT_FOUND_PATTERN.finditer(text))
    return {match[1].decode() for match in islice(matches, _MAX_MATCHES)}


def describe_missing_programs(
    function: str, requirements: Requirements, names: set[str]
) -> Iterator[str]:
    """Describe those *names* that are programs here, outside the directories that jobs search."""
    for name in sorted(names.difference(COMMANDS)):
        search_path = (slave_environment() | environment_of(requirements))["PATH"]
        path = None if os.sep in name else shutil.which(name)
        if path and not shutil.which(name, path=search_path):
            yield (
                f"a command of {function}() names the program {name} ({path}), which "
                "is not sent, and which jobs do not find there; install it on each host, and link "
                "it into /usr/local/bin there and on this computer"
            )
