"""Limits the size of a program's archive, because every host has to download it."""

from __future__ import annotations

from collections.abc import Mapping

from pyboinc.errors import ConfigurationError

#: The maximum size of an archive, not counting the small overhead of the zip format.
MAX_ARCHIVE_BYTES = 64_000_000

#: The maximum number of entries (files and directories) in a zip file that every system can read.
MAX_MEMBERS = 65_534


class ArchiveTooLarge(ConfigurationError):
    """A program's files are too large or too numerous to send to every host."""


def check_size(program: str, sizes: Mapping[str, int]) -> None:
    """Raise :class:`ArchiveTooLarge` if the *sizes* of *program*'s files add up to too much."""
    if sum(sizes.values()) > MAX_ARCHIVE_BYTES:
        largest = max(sizes, key=lambda name: sizes[name])
        raise ArchiveTooLarge(
            f"the files of {program} are too large to send to every host: "
            f"{MAX_ARCHIVE_BYTES:,} bytes at most; the largest is {largest} with "
            f"{sizes[largest]:,}. Pass each job its share of large data as input"
        )


def check_member_count(members: int) -> None:
    """Raise :class:`ArchiveTooLarge` if *members* is more entries than an archive can hold."""
    if members > MAX_MEMBERS:
        raise ArchiveTooLarge(
            f"{members:,} files and directories are too many to send to every host, "
            f"{MAX_MEMBERS:,} at most: put small files together into one, such as a zip file"
        )
