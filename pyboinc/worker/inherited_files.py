"""Lets jobs write into files that the program has open, such as its log, as they print.

A job is a fork, so it has these files, too, at the same place in them.  What it writes there is
part of its result: the program gets it once, also when an earlier run has computed that.
"""

from __future__ import annotations

import fcntl
import os
import re
import stat
from collections.abc import Iterator, Mapping
from typing import NamedTuple


class OpenFile(NamedTuple):
    """A file that a process has open."""

    descriptor: int
    path: str


Texts = Mapping[OpenFile, bytes]
"""What was written into files that a program has open."""


def files_open(*modes: int) -> Iterator[OpenFile]:
    """Yield those that this process has open in one of these *modes*, as :data:`os.O_RDONLY`.

    Its standard streams, and what PyBOINC keeps, are left out.
    """
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        try:
            is_meant = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE in modes
            if descriptor > 2 and is_meant and stat.S_ISREG(os.fstat(descriptor).st_mode):
                path = os.readlink(f"/proc/self/fd/{descriptor}")
                if "/.pyboinc/" not in path:
                    yield OpenFile(descriptor, path)
        except OSError:  # it was open for that list
            continue


class OwnEnds:
    """The files that the program only writes, with other ends for this process.

    What it reads and writes, as a database, is the same for all.
    """

    def __init__(self) -> None:
        self._starts: dict[OpenFile, int] = {}
        self._real: dict[int, int] = {}
        for file in list(files_open(os.O_WRONLY)):
            start = os.lseek(file.descriptor, 0, os.SEEK_CUR)
            if fcntl.fcntl(file.descriptor, fcntl.F_GETFL) & os.O_APPEND:
                start = os.fstat(file.descriptor).st_size
            self._real[file.descriptor] = os.dup(file.descriptor)
            self._starts[file] = start
            own = os.memfd_create("end")
            os.ftruncate(own, start)  # so that who asks where the file ends is told as at home
            os.lseek(own, start, os.SEEK_SET)
            fcntl.fcntl(own, fcntl.F_SETFL, os.O_APPEND)
            os.dup2(own, file.descriptor, os.get_inheritable(file.descriptor))
            os.close(own)

    def take(self) -> Texts:
        """Return what was written since the last time."""
        found = {}
        for file, start in self._starts.items():
            if length := os.fstat(file.descriptor).st_size - start:
                found[file] = os.pread(file.descriptor, length, start)
                os.ftruncate(file.descriptor, start)
        return found

    def give_back(self, descriptor: int) -> None:
        """Let this process have the real file: it is a lock, for all calls."""
        if descriptor in self._real:
            os.dup2(self._real.pop(descriptor), descriptor, os.get_inheritable(descriptor))
            self._starts = {file: at for file, at in self._starts.items() if file[0] != descriptor}


def write(texts: Texts) -> None:
    """Write *texts* where this program has the files open now, be it with another date's name."""
    for file, text in texts.items():
        now = list(files_open(os.O_WRONLY))
        alike = [each for each in now if each.path == file.path]
        alike += [each for each in now if _without_digits(each) == _without_digits(file)]
        if alike:
            os.write(alike[0].descriptor, text)
        elif os.path.isfile(file.path):  # it has closed it since
            with open(file.path, "ab") as closed:
                closed.write(text)


def _without_digits(file: OpenFile) -> str:
    return re.sub(r"\d", "", file.path)
