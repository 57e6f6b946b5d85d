"""Finds short paths for Unix sockets, whose paths are limited to about a hundred bytes."""

from __future__ import annotations

import os

MAX_SOCKET_PATH_BYTES = 103
"""The limit of macOS.  Linux allows 107."""

_STANDARD_DIRECTORIES = "/tmp", "/var/tmp", "/dev/shm"
"""These come before TMPDIR, which batch systems may set to a program's working directory."""

_PREFIX = "pyboinc-"
_RANDOM_BYTES = 6


def random_name() -> str:
    return _PREFIX + os.urandom(_RANDOM_BYTES).hex()


def is_in_short_path(path: str) -> bool:
    """Whether *path* is, or is below, what :func:`new_short_paths` proposes in a standard place."""
    for directory in map(os.path.realpath, _STANDARD_DIRECTORIES):
        if path.startswith(f"{directory}/{_PREFIX}"):
            digits = path[len(f"{directory}/{_PREFIX}") :].partition("/")[0]
            return len(digits) == 2 * _RANDOM_BYTES and not digits.strip("0123456789abcdef")
    return False


def new_short_paths(max_bytes: int, name: str = "") -> list[str]:
    """Return paths of at most *max_bytes* in the temporary directories, the best first.

    They end in *name*, or else in an unused one.
    """
    name = name or random_name()
    directories = filter(os.path.isabs, [*_STANDARD_DIRECTORIES, os.environ.get("TMPDIR", "")])
    paths = (os.path.join(directory, name) for directory in directories)
    return [path for path in paths if len(os.fsencode(path)) <= max_bytes]


def link_if_needed(directory: str, max_bytes: int, name: str = "") -> str:
    """Return a link *name* to *directory*; its own path if that will do, or no link can be made.

    A path with a space, as BOINC's has on macOS, will not do: scripts often omit a shell's quotes.
    """
    if len(os.fsencode(directory)) <= max_bytes and " " not in directory:
        return directory
    target = os.path.abspath(directory)
    for link in new_short_paths(max_bytes, name):
        try:
            if not os.path.islink(link):  # a killed process leaves its link behind
                os.symlink(target, link)
            if os.lstat(link).st_uid == os.geteuid() and os.readlink(link) == target:
                return link
        except OSError:
            continue
    return directory


class ShortPath:
    """Gives one directory at a time a path of at most *max_bytes*, with a temporary link."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._directory = ""
        self._link = ""

    def to(self, directory: str) -> str:
        """Return a short path to *directory*; its own if that is short, or no link can be made."""
        if directory == self._directory and os.path.islink(self._link):
            return self._link
        self.close()
        path = link_if_needed(directory, self._max_bytes)
        if path != directory:
            self._directory = directory
            self._link = path
        return path

    def close(self) -> None:
        """Remove the link, if there is one."""
        if os.path.islink(self._link):
            os.unlink(self._link)
        self._link = ""
