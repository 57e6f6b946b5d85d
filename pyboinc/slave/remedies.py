"""Suggests fixes for errors that occur only because a program runs as a slave.

A *slave* computes one job away from the author's files, packages and terminal.  The advice is
appended to the last line of its traceback.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Sequence
    from types import FrameType, TracebackType

_SYSTEM_FOLDERS = tuple(
    f"/{name}/" for name in ("bin", "dev", "etc", "lib", "opt", "proc", "sys", "usr")
)
"""Files in these system folders are never sent with a job, so no advice mentions them."""

_WRITE_MODE_PATTERN = r"""["'][wax][bt+]*["']"""  # such as "wb"
# numpy and some other libraries give the name of a missing file only in the message.
_FILE_IN_MESSAGE_PATTERN = r"^(.+) not found|'(.+?)'"


def remedy(error: BaseException, folders: Sequence[str], is_function: bool = False) -> str | None:
    """Return advice for *error* if running as a slave explains it, otherwise None.

    *folders* is (the unpacked archive, the initial working directory).  *is_function* is true if
    the error comes from a function called by an ``Executor`` rather than from a slave program.
    """
    not_found = _missing_file_error(error)
    if not_found is not None:
        return _remedy_for_missing_file(not_found, folders, is_function)
    if isinstance(error, ModuleNotFoundError) and error.name == "pyboinc.slave.functions":
        return "an earlier version's pool has made this job: run its script, which computes it anew"
    if isinstance(error, ModuleNotFoundError) and error.name and "." not in error.name:
        if error.name in getattr(sys, "stdlib_module_names", ()):  # since Python 3.10
            return f"Python has no {error.name} on this host ({sys.platform}): do without it"
        return (
            "a slave has the modules of the job directory, and what is installed on its computer: "
            f"if {error.name} is a file of yours, put it beside the slave; if it is a package, "
            f"pyboinc build --with {error.name} brings it to volunteers"
        )
    if isinstance(error, TypeError) and str(error).startswith("pyboinc_return_output() "):
        return "a job has one output: put several values into a tuple"
    if isinstance(error, EOFError) and str(error) == "EOF when reading a line":
        return "nobody answers a slave's input(): ask in the master, and send it the answer"
    archive_prefix = folders[0] + os.sep
    if isinstance(error, PermissionError) and str(error.filename).startswith(archive_prefix):
        return "what was sent with a slave is read-only: let it write into the current directory"
    return None


def _remedy_for_missing_file(
    error: FileNotFoundError, folders: Sequence[str], is_function: bool
) -> str | None:
    missing = _users_file_name(error, folders)
    archive_folder = folders[0]
    if missing and os.path.exists(os.path.join(archive_folder, missing)):
        return (
            "it was sent, and is not in the current directory: name it by its path from the "
            f"program, as Path(__file__).parent / {missing!r}"
        )
    command = _missing_command(error)
    advice = _how_to_call(command) if command else _how_to_write(error)
    if advice is None and missing:
        return _how_to_send(missing, is_function)
    return advice


def why_no_input() -> str:
    """Return advice for a slave that asks for its input and has none."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is not None and _was_called_by_import(frame):
        name = frame.f_globals["__name__"]
        return (
            f"the slave {name} was imported, and began its work: put that work below "
            'if __name__ == "__main__":, or what others import into a module of its own'
        )
    return (
        "a slave gets its input from a master, or try one job of a batch by itself: "
        "pyboinc replay JOB"
    )


def _was_called_by_import(frame: FrameType) -> bool:
    caller = frame.f_back
    return caller is not None and caller.f_code.co_filename.startswith("<frozen importlib")


def _how_to_send(missing: str, is_function: bool) -> str:
    """Return advice on sending the file *missing*, a relative path where possible, with the job."""
    if os.path.isabs(missing) or missing.startswith(os.pardir):
        program = "script" if is_function else "slave"
        advice = (
            f"{missing} is outside the job directory, and a slave has only what is sent with it: "
            f"put it, or a copy, beside the {program}, and name it {os.path.basename(missing)}"
        )
        if os.path.isabs(missing):
            return advice
        return f"{advice}; or give its absolute path, which only slaves on your own computer find"
    if is_function:  # suggest the whole folder: other calls probably use other files in it
        missing = os.path.dirname(missing) or missing
        include = f"Executor(include=[{missing!r}])"
    else:
        from shlex import quote  # rarely needed

        include = f"--include {quote(missing)}"
    return (
        f'a slave has the files that are sent with it: include = ["{missing}"] in '
        f"pyboinc.toml, or {include}"
    )


def _missing_file_error(error: BaseException | None) -> FileNotFoundError | None:
    """Return *error*, or the nearest of its causes, that is a ``FileNotFoundError``; or None."""
    while error is not None and not isinstance(error, FileNotFoundError):
        error = error.__cause__ or _replaced_error(error)
    return error


def _replaced_error(error: BaseException) -> BaseException | None:
    """Return the exception that was being handled in the frame that raised *error*, or None.

    An error raised deeper down, in a function called by the handler, is considered unrelated.
    """
    caught = None if error.__suppress_context__ else error.__context__
    raised_at = _last_frame(error)
    if caught is None or caught.__traceback__ is None or raised_at is None:
        return None
    return caught if caught.__traceback__.tb_frame is raised_at.tb_frame else None


def _last_frame(error: BaseException) -> TracebackType | None:
    """Return the innermost traceback entry of *error*, or None if it has no traceback."""
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    return trace


def _missing_command(error: FileNotFoundError) -> str | None:
    """Return the command that ``subprocess`` could not start; None for any other error."""
    trace = _last_frame(error)
    if trace is None or trace.tb_frame.f_code.co_name not in ("_execute_child", "_posix_spawn"):
        return None
    is_folder = error.filename == trace.tb_frame.f_locals.get("cwd")
    return None if is_folder or not error.filename else os.fsdecode(error.filename)


def _how_to_write(error: FileNotFoundError) -> str | None:
    """Return advice if a file could not be written because its folder is missing."""
    name = error.filename
    if not isinstance(name, str) or os.path.exists(os.path.dirname(name) or "."):
        return None
    import re
    from traceback import extract_tb

    lines = [frame.line or "" for frame in extract_tb(error.__traceback__)]
    if not re.search(_WRITE_MODE_PATTERN, "\n".join(lines)):
        return None
    return (
        f"there is no folder {os.path.dirname(name)}: a slave has a directory of its own, which is "
        "removed when it has ended; return what you need, and write it in the master"
    )


def _how_to_call(command: str) -> str | None:
    """Return advice on starting *command*; None if it is simply a file that was not sent."""
    if os.path.exists(command):
        return (
            f"{command} is there, but not what its first line names: it must be the path of an "
            "interpreter, and end without a carriage return, which Windows adds"
        )
    if " " in command:
        return "give the program and its arguments as a list, or add shell=True"
    if os.sep not in command:
        return (
            f"this computer has no program {command}: if it is a file of yours, name its path, as "
            f"in ./{command}; else it has to be installed on each computer"
        )
    return None


def _users_file_name(error: FileNotFoundError, folders: Sequence[str]) -> str | None:
    """Return the name of the missing file, or None if it is a system file.

    A path in or next to one of *folders* is made relative, because programs often derive absolute
    paths from these folders, as in ``Path(__file__).resolve().parent.parent / "data"``.
    """
    name = error.filename
    if not isinstance(name, (str, bytes)):
        import re

        match = re.search(_FILE_IN_MESSAGE_PATTERN, str(error))
        name = (match.group(1) or match.group(2)) if match else "FILE"
    name = os.fsdecode(name)
    for folder in folders:
        if name.startswith(folder + os.sep):
            name = name[len(folder) + 1 :]
    name = os.path.normpath(name)
    for folder in folders:
        if name.startswith(os.path.join(os.path.dirname(folder), "")):
            name = os.path.relpath(name, folder)
    return None if name.startswith(_SYSTEM_FOLDERS) else name
