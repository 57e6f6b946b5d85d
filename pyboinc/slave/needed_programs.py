"""Lists the installed programs that an archive's jobs start, and checks that a host has them.

A client's request lists no software, and only a job sees the client's ``PATH``.  So the job checks,
and reports a missing program in a line of its stderr, from which the server learns of it.
"""

from __future__ import annotations

import json
import os
import re
from shutil import which
from typing import Iterable, NamedTuple, NoReturn

from pyboinc.errors import RejectedArchive
from pyboinc.slave import system_libraries
from pyboinc.slave.files import PROGRAMS_MEMBER, read_bytes

# Hosts and servers may be of different releases, so the line up to its ";" must never change.  JSON
# keeps it in ASCII, which a client passes on unescaped.
_REPORT_PREFIX = "this host lacks the programs "
_REPORT_PATTERN = re.compile(f"^{_REPORT_PREFIX}(\\[.{{1,4000}}\\]);", re.MULTILINE)
INSTALL_FAILED = "pyboinc: cannot install "


class NeededPrograms(NamedTuple):
    """The programs of one archive, each as a name on ``PATH`` or as an absolute path.

    A required entry may also be a system library, such as ``libblas.so.3``.
    """

    #: a job does not start without these
    required: tuple[str, ...] = ()
    #: the user's computer has these, but a job may do without them
    possible: tuple[str, ...] = ()
    #: conda's specifications of the packages that the user has named, such as ``xtb=6.7``
    named_packages: tuple[str, ...] = ()
    #: the packages that own the programs on the user's computer, such as ``xtb==6.7.1``
    owner_packages: tuple[str, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        return (*self.required, *self.possible)

    def missing_in(self, stderr: str) -> list[str]:
        """Return those of these programs that a job's untrusted *stderr* reports as missing."""
        return sorted(set(read_missing(stderr)).intersection(self.names + self.named_packages))

    def as_members(self) -> dict[str, bytes]:
        """Return the archive's member by its name; nothing if there are no programs."""
        fields = {field: sorted(set(items)) for field, items in self._asdict().items() if items}
        return {PROGRAMS_MEMBER: json.dumps(fields).encode()} if fields else {}

    @classmethod
    def from_member(cls, data: bytes) -> NeededPrograms:
        """Parse the archive's member, or raise ``RejectedArchive``."""
        try:
            fields = json.loads(data)
            return cls(*(_strings(fields.get(field, [])) for field in cls._fields))
        except (ValueError, AttributeError, RecursionError):
            raise RejectedArchive(
                "the archive's list of programs is malformed; start a new batch with --fresh"
            ) from None

    @classmethod
    def listed_in(cls, directory: str) -> NeededPrograms:
        """Return the programs of the archive that is unpacked in *directory*."""
        try:
            return cls.from_member(read_bytes(os.path.join(directory, PROGRAMS_MEMBER)))
        except FileNotFoundError:
            return cls()


def _strings(value: object) -> tuple[str, ...]:
    if not (isinstance(value, list) and all(isinstance(item, str) for item in value)):
        raise ValueError("not a list of strings")
    return tuple(value)


def exit_if_missing(names: Iterable[str]) -> None:
    """End the job unless this host has all of these programs."""
    if missing := list(filter(is_missing, names)):
        exit_for_missing(missing)


def is_missing(name: str) -> bool:
    if system_libraries.is_library(name):
        return system_libraries.is_missing(name)
    return not which(name)


def exit_for_missing(names: Iterable[str]) -> NoReturn:
    """End the job, and tell the server that this host lacks these programs."""
    os.write(2, f"\n{missing_line(names)}\n".encode())
    os._exit(1)


def missing_line(names: Iterable[str]) -> str:
    return f"{_REPORT_PREFIX}{json.dumps(sorted(names))}; install them, or add them to its PATH"


def read_install_failure(stderr: str) -> str:
    """Return which conda packages a job could not install and why, from its untrusted *stderr*."""
    match = re.search(f"^{INSTALL_FAILED}(.{{1,500}})", stderr, re.MULTILINE)
    return match[1] if match else ""


def read_missing(stderr: str) -> tuple[str, ...]:
    """Return the programs that a job has reported as missing in its untrusted *stderr*."""
    match = _REPORT_PATTERN.search(stderr)
    try:
        return _strings(json.loads(match.group(1))) if match else ()
    except (ValueError, RecursionError):
        return ()
