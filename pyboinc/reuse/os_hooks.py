"""Reports the reads of environment variables and stdin, for which Python has no audit events.

The listener learns of these reads from two patches:

* ``os.environ``, which also backs ``os.getenv``, gets a dictionary that reports each lookup.
* The raw file under ``sys.stdin`` gets read methods that report each call.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from fcntl import ioctl
from functools import cache
from hashlib import blake2b
from termios import FIONREAD
from typing import Any, cast

from pyboinc.process_hooks import publish, wrap

# The names of the events that are reported.
VARIABLE_READ = "pyboinc.environ"
INPUT_READ = "pyboinc.stdin"

STANDARD_INPUT = "/dev/stdin"
"""The name under which standard input is listed among the files that a program reads."""

ALL_VARIABLES = "*"
"""The name that is reported when a program lists the environment.  It stands for the set of all
variable names."""

LOGIN_PATTERN = re.compile(
    r"""
    # The login and the shell.
    _ | HOME | USER(NAME)? | LOGNAME | MAIL | (OLD)?PWD | SH(ELL|LVL) | LANG(UAGE)? | MOTD_SHOWN
    | HOST(NAME|TYPE)? | (MACH|OS)TYPE | TE?MP(DIR)? | EDITOR | PAGER | LS_COLORS | LESS\w*
    | (LC|XDG|SSH|GPG|DBUS|SUDO|DEBUGINFOD|SYSTEMD|XPC)(_.*)? | INVOCATION_ID | JOURNAL_STREAM
    | WSL.* | KRB5CCNAME | SECURITYSESSIONID | RANDOM | SECONDS
    # The terminal and the desktop.
    | (WAYLAND_)?DISPLAY | XAUTHORITY | WINDOW(ID)? | DESKTOP_SESSION | SESSION_MANAGER | COLORTERM
    | COLUMNS | LINES | STY | TERMCAP | JPY_.*
    | (TERM|VTE|TMUX|KITTY|KONSOLE|GNOME|KDE|GTK|ITERM|WT|VSCODE)(_.*)?
    # Schedulers, Python environments and resources.
    | CI | (SLURM|SRUN|PMIX?|PBS|LSB|SGE|CONDA|VIRTUAL)(_.*)? | PYTHON.*
    | \w+_(NUM_THREADS|DEVICES|SESSION_ID|PID)
    """,
    re.VERBOSE,
)
"""Matches the variables that differ between logins or allocations."""

_SEARCH_PATH_PATTERN = re.compile(r"PATH|(DY)?LD_.*")

PYBOINC_PATTERN = re.compile(r"(PY)?BOINC_.*")


def _is_ignored(name: str, is_iterating: bool) -> bool:
    """A call that copies the whole environment does not need those variables that hosts have."""
    if PYBOINC_PATTERN.fullmatch(name):
        return True
    return is_iterating and any(
        each.fullmatch(name) for each in (LOGIN_PATTERN, _SEARCH_PATH_PATTERN)
    )


class ReportingEnvironment(dict[bytes, bytes]):
    """The environment variables by name; calls *report* with each name that is read.

    ``dict(os.environ)`` lists the names, then looks each one up.  A lookup of the next name in
    that order is therefore taken to be part of an iteration, even if it is a coincidence.
    """

    def __init__(self, variables: dict[bytes, bytes], report: Callable[[str], None]) -> None:
        super().__init__(variables)
        self._report = report
        self._iterated_names: Iterator[bytes] = iter(())
        self._next_iterated: bytes | None = None

    def __getitem__(self, name: bytes) -> bytes:
        text = os.fsdecode(name)
        is_iterating = name == self._next_iterated
        if is_iterating:
            self._next_iterated = next(self._iterated_names, None)
        if not _is_ignored(text, is_iterating):
            self._report(text)
        return super().__getitem__(name)

    def __iter__(self) -> Iterator[bytes]:
        names = [*super().__iter__()]
        self._iterated_names = iter(names)
        self._next_iterated = next(self._iterated_names, None)
        self._report(ALL_VARIABLES)
        return iter(names)


@cache  # so that it runs only once
def install() -> None:
    """Publish ``VARIABLE_READ`` and ``INPUT_READ`` from now on."""
    environ = cast("Any", os.environ)
    environb = cast("Any", os.environb)
    environ._data = environb._data = ReportingEnvironment(
        environ._data, lambda name: publish(VARIABLE_READ, (name,))
    )
    with suppress(AttributeError):  # there is no standard input
        raw = cast("Any", sys.__stdin__).buffer.raw
        for method in ("read", "readall", "readinto"):  # stdin's buffer calls these
            wrap(raw, method, _report_and_read)


def _report_and_read(read: Callable[..., Any], *arguments: Any) -> Any:
    publish(INPUT_READ, ())
    return read(*arguments)


def standard_input_progress() -> int:
    """Return a number that grows when standard input is read, even by ``os.read`` or C code."""
    with suppress(OSError):
        if os.path.isfile(STANDARD_INPUT):
            return os.lseek(0, 0, os.SEEK_CUR)
        if not os.isatty(0):  # a terminal's pending input may be meant for the shell
            unread_bytes = int.from_bytes(ioctl(0, FIONREAD, bytes(4)), sys.byteorder)
            return -unread_bytes
    return 0


def all_variable_names() -> list[str]:
    """Return the names of all environment variables, without reporting a read."""
    return [*map(os.fsdecode, dict.keys(cast("Any", os.environ)._data))]


program_variables: dict[str, str | None] = {}
"""In a worker: the program's values of the variables that PyBOINC has changed; None if unset."""


def variable_names() -> list[str]:
    """Return the names of the environment variables, without those of PyBOINC and the session.

    This does not report a read.
    """
    names = (name for name in all_variable_names() if program_variables.get(name, "") is not None)
    return sorted(name for name in names if not _is_ignored(name, is_iterating=True))


def variable_digest(name: str) -> str:
    """Return a digest of an environment variable's value, without reporting a read."""
    if name == ALL_VARIABLES:
        return short_digest("\0".join(variable_names()))
    if name in program_variables:
        return short_digest(program_variables[name])
    value = dict.get(cast("Any", os.environ)._data, os.fsencode(name))
    return short_digest(None if value is None else os.fsdecode(value))


def short_digest(value: str | None) -> str:
    """Return a 32-bit digest of *value*, which is stored in place of a possible secret."""
    data = b"not set" if value is None else b"=" + os.fsencode(value)
    return blake2b(data, digest_size=4).hexdigest()
