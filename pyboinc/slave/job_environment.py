"""Gives a job and its subprocesses a temporary directory, and the commands python and python3.

Everything that starts a job calls :func:`set_up` in the job's process: an app version, the
emulator, the simulator and ``pyboinc replay``.  Only a pool's local jobs do not, because they
have the environment of the user's program, as with ``multiprocessing``.

All of this is in the slot, beside the working directory.  So it survives a restart, is never taken
for an output, and is removed with the job.

A compromised server can put files into a slot, but not under a name that contains ``..`` (see
``package_cache.py``).  Programs may trip over dots in a temporary file's path, so that directory
has a random name instead.
"""

from __future__ import annotations

import atexit
import os
import sys

from pyboinc.slave.files import read_bytes, write_atomically, write_bytes
from pyboinc.slave_detection import IN_SLOT
from pyboinc.system.short_paths import link_if_needed, random_name

TYPE_CHECKING = False
if TYPE_CHECKING:  # `typing` itself is too slow an import for a slave
    from collections.abc import Container, Mapping

MAX_TEMPORARY_PATH_BYTES = 64
"""The longest TMPDIR in which ``multiprocessing`` has room for the paths of its sockets."""

EMULATED_TEMPORARY_DIRECTORY = "job_tmp"
"""The temporary directory in a slot that no server can write to."""

COMMANDS = ("python", "python3")
COMMANDS_DIRECTORY = "pyboinc..bin"
_COMMANDS_VARIABLE = "PYBOINC_SLOT_COMMANDS"
# These are in the environment, because a pool's archive has its own copy of this module.
_PROGRAMS_VARIABLE = "PYBOINC_SLOT_PROGRAMS"
_ACTIVATED_PREFIX = "PYBOINC_SLOT_ACTIVATED_"
_TEMPORARY_NAME_FILE = "pyboinc..tmp"

_IS_WINDOWS = os.name == "nt"
# Elsewhere, TEMP is more likely to be the user's temperature.
_TEMPORARY_VARIABLES = ("TMPDIR", "TEMP", "TMP") if _IS_WINDOWS else ("TMPDIR",)

_ADD_SCRIPT_DIRECTORY = (
    b"import os, sys; {'-I', '-P'}.isdisjoint(sys.orig_argv[: -len(sys.argv)]) "
    b"and sys.path.insert(0, os.path.dirname(os.path.abspath(sys.argv[0])))\n"
)
"""A ``.pth`` file that lets a script import the modules beside it, as with any other Python.

An app version for Windows has a ``._pth`` file, which turns that off.
"""


def set_up(slot: str, temporary: str = "") -> None:
    """Set up the environment of this process for the job in *slot*, whose packages are installed.

    *temporary* is the path of its temporary directory, if the caller has chosen one.
    """
    temporary = temporary or _choose_temporary_directory(slot)
    # The path may be a link to a directory that does not exist yet.
    _make_directory(os.readlink(temporary) if os.path.islink(temporary) else temporary)
    for name in _TEMPORARY_VARIABLES:
        os.environ[name] = temporary
    if "tempfile" in sys.modules:
        vars(sys.modules["tempfile"])["tempdir"] = None  # it has cached another directory
    if sys.flags.ignore_environment:
        os.environ.pop("PYTHONHOME", None)  # the host owner's would break the job's `python`
    os.environ[IN_SLOT] = slot
    make_commands = _make_windows_commands if _IS_WINDOWS else _make_commands
    os.environ[_COMMANDS_VARIABLE] = make_commands(slot) + os.environ.get(_PROGRAMS_VARIABLE, "")
    _set_search_path(os.environ.get("PATH", os.defpath))


def add_programs(directory: str, variables: Mapping[str, str]) -> None:
    """Make :func:`set_up` put *directory* on ``PATH``, for programs that need these *variables*.

    The programs' launchers set the variables, which might mislead the job's Python packages.  The
    job gets one only in place of the host's or the user's value, which is for another installation.
    """
    os.environ[_PROGRAMS_VARIABLE] = os.environ.get(_PROGRAMS_VARIABLE, "") + os.pathsep + directory
    for name, value in variables.items():
        os.environ[_ACTIVATED_PREFIX + name] = value
        if name in os.environ:
            os.environ[name] = value


def is_set_up() -> bool:
    return _COMMANDS_VARIABLE in os.environ


def add_variables(variables: Mapping[str, str], requested: Container[str]) -> None:
    """Set *variables* from the user's computer, without undoing :func:`set_up`.

    Only a variable that the user has *requested* to send may move the temporary directory, or
    replace one of :func:`add_programs`.
    """
    for name, value in variables.items():
        if name == "PATH":
            _set_search_path(value)
        elif name in requested:
            os.environ[name] = value
        elif name not in _TEMPORARY_VARIABLES:
            os.environ[name] = os.environ.get(_ACTIVATED_PREFIX + name, value)


def _set_search_path(others: str) -> None:
    os.environ["PATH"] = os.environ[_COMMANDS_VARIABLE] + os.pathsep + others


def _make_directory(path: str) -> None:
    try:
        os.mkdir(path, 0o700)
    except FileExistsError:
        pass  # the job has been restarted


def _choose_temporary_directory(slot: str) -> str:
    """Return a path that is the same after a restart, because a checkpoint may refer to it."""
    record = os.path.join(slot, _TEMPORARY_NAME_FILE)
    if not (os.path.exists(record) and os.path.getsize(record)):  # a power cut may empty it
        write_bytes(record, random_name().encode())
    name = read_bytes(record).decode()
    directory = os.path.join(slot, name)
    if _IS_WINDOWS:
        return directory
    path = link_if_needed(directory, MAX_TEMPORARY_PATH_BYTES, name)
    if path != directory:
        atexit.register(_remove_link, path, os.getpid())
    return path


def _remove_link(link: str, owner: int) -> None:
    if os.getpid() == owner and os.path.islink(link):  # the job's forks inherit this handler
        os.unlink(link)


def _make_commands(slot: str) -> str:
    """Return a directory in which ``python`` and ``python3`` start this interpreter.

    Its own directory is only the last resort.  That may lack one of the names, and on the user's
    computer it has programs that hosts don't have.
    """
    directory = os.path.join(slot, COMMANDS_DIRECTORY)
    _make_directory(directory)
    for name in COMMANDS:
        path = os.path.join(directory, name)
        _write_command(path)
    # The file system may forbid programs.
    is_usable = os.access(path, os.X_OK) and os.pathsep not in directory
    return directory if is_usable else os.path.dirname(sys.executable)


def leave_installed_scripts_to(name: str, search_path: str, slot: str) -> None:
    """Make the command *name* run a script from outside the job with the one on *search_path*.

    A tool that begins with ``#!/usr/bin/env python3`` needs the packages of its own Python.
    """
    from shutil import which

    directory = os.path.join(slot, COMMANDS_DIRECTORY)
    others = [each for each in search_path.split(os.pathsep) if each != directory]
    interpreter = None if _IS_WINDOWS else which(name, path=os.pathsep.join(others))
    if interpreter:
        own = [slot, os.path.realpath(slot), os.environ.get("TMPDIR", ""), *sys.path]
        patterns = "|".join(f"{_quote(each)}/*" for each in own if os.path.isabs(each))
        choice = f'case $1 in {patterns}) ;; /*) exec {_quote(interpreter)} "$@" ;; esac\n'
        _write_command(os.path.join(directory, name), choice)


def _write_command(path: str, first_lines: str = "") -> None:
    # Started through a link, the interpreter would not find its virtual environment.
    script = os.fsencode(f'#!/bin/sh\n{first_lines}exec {_quote(sys.executable)} "$@"\n')
    if not (os.access(path, os.R_OK | os.X_OK) and read_bytes(path) == script):
        write_atomically(path, script)
        os.chmod(path, 0o755)


def _quote(text: str) -> str:
    """Like ``shlex.quote``, whose import would slow down the start of a slave."""
    return "'" + text.replace("'", "'\\''") + "'"


def _make_windows_commands(slot: str) -> str:
    """Like :func:`_make_commands`.  Without a shell, Windows finds only an exe by its name."""
    directory = os.path.dirname(sys.executable)
    # An app version unpacks its Python into the slot.  Any other is not ours to change.
    if os.path.samefile(os.path.dirname(directory), slot):
        write_bytes(os.path.join(directory, "python3.exe"), read_bytes(sys.executable))
        packages = os.path.join(directory, "Lib", "site-packages")
        os.makedirs(packages, exist_ok=True)
        write_bytes(os.path.join(packages, "pyboinc_script.pth"), _ADD_SCRIPT_DIRECTORY)
    return directory
