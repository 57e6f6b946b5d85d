"""Lets a job on the user's own computer start its programs, wherever the user has installed them.

Such a job has a short ``PATH``, so that a program which nobody has named is missed here rather than
on a host.  Each named program gets a script in the job's directory of commands.
"""

from __future__ import annotations

import os
from shlex import quote
from shutil import which  # before `missed_programs.py` wraps it
from typing import Iterable

from pyboinc.slave.files import write_bytes
from pyboinc.slave.job_environment import COMMANDS, COMMANDS_DIRECTORY, leave_installed_scripts_to
from pyboinc.slave.needed_programs import NeededPrograms, exit_if_missing
from pyboinc.slave_detection import USERS_PATH
from pyboinc.system.short_paths import random_name

ACTIVATE = """\
for script in "$CONDA_PREFIX"/etc/conda/activate.d/*.sh; do
    if [ -f "$script" ]; then . "$script" >&2; fi
done
"""


def require_programs(archive: str, slot: str, other_pythons: Iterable[str] = ()) -> None:
    """End the job in *slot* unless it can start the programs of the unpacked *archive*.

    On the user's computer, the commands *other_pythons* do not start the program's interpreter.
    """
    users_path = os.environ.get(USERS_PATH)
    for name in COMMANDS if users_path else other_pythons:
        leave_installed_scripts_to(name, users_path or os.environ.get("PATH", ""), slot)
    programs = NeededPrograms.listed_in(archive)
    expose(programs.names, slot)
    exit_if_missing(programs.required)


def expose(names: Iterable[str], slot: str) -> None:
    """Put the user's programs of these *names* on the job's ``PATH``; do nothing on a host."""
    search_path = os.environ.get(USERS_PATH)
    if not search_path:
        return
    for name in set(names).difference(COMMANDS):
        path = which(name, path=search_path)
        if path and path != which(name):
            command = os.path.join(slot, COMMANDS_DIRECTORY, name)
            temporary = f"{command}.{random_name()}"  # threads and forks may do the same
            write_bytes(temporary, os.fsencode(_script_for(path)))
            os.chmod(temporary, 0o755)
            os.replace(temporary, command)


def _script_for(path: str) -> str:
    start = f'exec {quote(path)} "$@"\n'
    prefix = os.path.dirname(os.path.dirname(os.path.realpath(path)))
    if not os.access(os.path.join(prefix, "conda-meta"), os.F_OK):
        return f"#!/bin/sh\n{start}"
    # As on a lab's hosts, conda's programs run in their activated environment.
    return (
        "#!/usr/bin/env bash\n"
        f"export CONDA_PREFIX={quote(prefix)}\n"
        'PATH="$CONDA_PREFIX/bin:$PATH"\n'
        f"{{ {ACTIVATE} }} 2> /dev/null\n{start}"
    )
