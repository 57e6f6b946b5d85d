"""Finds short paths for Unix sockets, whose paths are limited to about a hundred bytes."""

from __future__ import annotations

import os

MAX_SOCKET_PATH_BYTES = 103
"""The limit of macOS.  Linux allows 107."""

_STANDARD_DIRECTORIES = "/tmp", "/var/tmp", "/dev/shm"
"""These come before TMPDIR, which batch systems may set to a program's working directory."""


def new_short_paths(max_bytes: int) -> list[str]:
    """Return unused paths of at most *max_bytes* in the temporary directories, the best first."""
    name = f"pyboinc-{os.urandom(6).hex()}"
    directories = filter(os.path.isabs, [*_STANDARD_DIRECTORIES, os.environ.get("TMPDIR", "")])
    paths = (os.path.join(directory, name) for directory in directories)
    return [path for path in paths if len(os.fsencode(path)) <= max_bytes]


class ShortPath:
    """Gives one directory at a time a path of at most *max_bytes*, with a temporary link."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._directory = ""
        self._link = ""

    def to(self, directory: str) -> str:
        """Return a short path to *directory*; its own if that is short, or no link can be made."""
        if len(os.fsencode(directory)) <= self._max_bytes:
            return directory
        if directory == self._directory and os.path.islink(self._link):
            return self._link
        self.close()
        for link in new_short_paths(self._max_bytes):
            try:
                os.symlink(os.path.abspath(directory), link)
            except OSError:
                continue
            self._directory = directory
            self._link = link
            return link
        return directory

    def close(self) -> None:
        """Remove the link, if there is one."""
        if os.path.islink(self._link):
            os.unlink(self._link)
        self._link = ""
