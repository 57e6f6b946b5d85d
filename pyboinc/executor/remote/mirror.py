"""Chooses the path of the job directory in a host's copy of the user's directory tree.

The directories on that path keep their names, because a script may leave one and enter it again,
as with ``Path(__file__).parents[1] / "tools"``.  A name becomes ``_`` if it would tell who the user
is, if a host with Windows could not hold it, or if it would make the paths there too long.
"""

from __future__ import annotations

from pathlib import Path

from pyboinc.introspection.user_code import is_shared_folder
from pyboinc.slave.files import problem_on_windows

_MAX_CHARACTERS = 80


def mirrored_path(job_directory: str) -> str:
    names: list[str] = []
    characters = 0
    for directory in (Path(job_directory), *Path(job_directory).parents[:-1]):
        name = directory.name
        characters += len(name)
        is_own = directory.is_dir() and not is_shared_folder(str(directory))
        is_private = not is_own or name == Path.home().name
        is_portable = name.isascii() and not (name.startswith(".") or problem_on_windows(name))
        names.append(
            name if is_portable and not is_private and characters <= _MAX_CHARACTERS else "_"
        )
    return "/".join(reversed(names))
