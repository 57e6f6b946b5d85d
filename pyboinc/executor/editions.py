"""Describes an *edition*: the version of the whole program in which a function was submitted.

A function's digest covers only the code and variables that it refers to, but its results may depend
on more.  So every job's archive stores the edition as text, which later runs compare::

    FUNCTION_DIGEST FUNCTION_NUMBER PROGRAM_DIGEST CLOCK_READINGS
    __main__.RATE 5f0c...
    __main__.model 9a41...

The function number tells functions of the same name apart.  Each further line has the name and the
digest of one dependency of the function.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Set
from pathlib import Path

from pyboinc.executor.surroundings import hash_process_settings
from pyboinc.master.caller import arguments_if_running
from pyboinc.reuse.call_reads import Reads
from pyboinc.reuse.hashing import digest, text_of
from pyboinc.reuse.object_keys import Reached
from pyboinc.reuse.process_settings import MODULES_WITH_SETTINGS
from pyboinc.users_files import users_file


def format_edition(function_digest: bytes, number: int, dependencies: Reached, reads: Reads) -> str:
    """Return the edition of the running program, which has read the files in *reads*."""
    program_digest = _hash_program(dependencies.modules, reads)
    lines = [f"{function_digest.hex()} {number} {program_digest} {dependencies.clock_readings}"]
    lines += [f"{name} {value.hex()}" for name, value in sorted(dependencies.keys.items())]
    return "\n".join(lines) + "\n"


def function_number(edition: str) -> str:
    """Return the function number in *edition*."""
    return edition.split(" ")[1]


def changed_dependencies(old_edition: str, new_edition: str) -> list[str]:
    """Return the names of the dependencies that are new or different in *new_edition*."""
    old_lines = set(old_edition.splitlines()[1:])
    new_lines = new_edition.splitlines()[1:]
    return [line.rpartition(" ")[0] for line in new_lines if line not in old_lines]


def _hash_program(modules: Set[str], reads: Reads) -> str:
    """Hash what may affect any function: the user's source files and process-wide settings.

    The options of arbitrary *modules* can't be enumerated, but a program that sets them differently
    must have other command-line arguments or must have read other files.  So both are hashed too if
    the function uses a module whose settings are not tracked.
    """
    paths = {users_file(module) for module in list(sys.modules.values())} - {""}
    contents = [Path(path).read_bytes() for path in sorted(paths) if os.path.isfile(path)]
    if modules - MODULES_WITH_SETTINGS:
        script = getattr(sys.modules["__main__"], "__file__", None) or ""
        contents.append(text_of((arguments_if_running(script), sorted(reads.items()))))
    return digest(*hash_process_settings().values(), *contents).hex()
