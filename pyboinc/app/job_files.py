"""Locates and reads the user's files, refusing any that lie outside the job directory.

The restriction matters because these files are sent to strangers' computers.  The job directory is
the directory of the program that submits jobs, and a slave is a program that computes one.
"""

from __future__ import annotations

import os
from pathlib import Path

from pyboinc.errors import ConfigurationError
from pyboinc.typed.spelling import suggest_name


def program_path(root: Path, program: str) -> Path:
    """Return the path of *program* in the job directory *root*, which must be a resolved path.

    Raises ``ConfigurationError`` unless it names an existing Python program inside *root*.
    """
    if not isinstance(program, str | os.PathLike):
        raise ConfigurationError(
            f"{program!r:.80} is not the file name of a slave; write a program that gets its input"
            ' by pyboinc_get_input(), and name it: pyboinc_call("app_slave.py", input)'
        )
    path = Path(os.path.normpath(root / program))
    if not path.is_relative_to(root):  # an absolute path may lead there through a link
        path = Path(os.path.realpath(path))
    if not path.is_relative_to(root):
        raise ConfigurationError(
            f"{program} is outside the job directory {root}; move it there, because only"
            " files in the job directory are sent"
        )
    if not path.is_file():
        problem = "is not a file" if path.exists() else "does not exist"
        files = {*root.glob("*.py"), *path.parent.glob("*.py")}
        other_programs = sorted(file.relative_to(root).as_posix() for file in files)
        hint = f"; {suggest_name(program, other_programs)}" if other_programs else ""
        raise ConfigurationError(f"{program} {problem} in the job directory {root}{hint}")
    if path.suffix != ".py" and _is_not_python(path):
        raise ConfigurationError(
            f"{program} is not a Python program; call a Python slave that starts it with "
            f'subprocess.run(["./{path.relative_to(root)}"]), and it will be sent as well'
        )
    return path


def _is_not_python(path: Path) -> bool:
    """Return whether a program is a binary, or a script for an interpreter other than Python."""
    with path.open("rb") as file:
        start = file.read(1024)
    is_binary = b"\0" in start
    first_line = start.partition(b"\n")[0]
    return is_binary or (first_line.startswith(b"#!") and b"python" not in first_line)


def read_inside(root: Path, path: Path) -> bytes:
    """Return the content of a file in *root*; raise if it is a link to a file elsewhere."""
    real = Path(os.path.realpath(path))  # Path.resolve() raises an error for a loop of links
    if not real.is_relative_to(root):
        raise ConfigurationError(
            f"{path} is a link that leads out of the job directory, to {real}; put a copy there"
        )
    try:
        return path.read_bytes()
    except OSError as error:
        raise unreadable_file_error(path, error) from None


def unreadable_file_error(path: Path, error: OSError) -> ConfigurationError:
    """Return the error for a file or directory that is needed, but can't be read."""
    cause = error.strerror
    return ConfigurationError(f"{path} cannot be read: {cause}; fix that and run the command again")
