"""Makes the host's paths inside a text lead to the same files on the user's computer.

A call may put an absolute path into what it prints, returns or writes, as in ``f"saved {path}"``.
The host replaces the path's beginning with a *mark*, which counts the levels above the job
directory.  The submitting program replaces the mark with its own directory at that level.  The same
works in the other direction, as for an argument that is a command line.
"""

from __future__ import annotations

import os
import re

_MARK_START = "\0pyboinc-up-"
_MARK_PATTERN = re.compile(_MARK_START.encode() + rb"([0-9]{1,3})\0")


class HostPaths:
    """Marks the paths below *root*, in which *directory* stands for the user's job directory."""

    def __init__(self, root: str, directory: str) -> None:
        self._root = root
        self._directories = _directories_up_to(root, directory)
        self._marks: dict[str, str] = {}
        for levels, path in enumerate(self._directories):
            # A Windows path has doubled backslashes in JSON and in a repr().
            for spelling in (path.replace("\\", "\\\\"), path):
                self._marks[spelling] = mark_of(levels)
        # The spellings are in order of depth, so the longest matches first.
        directories = "|".join(map(re.escape, self._marks))
        self._pattern = re.compile(rf"(?<![\w.-])({directories})(?![\w-])([^\s\"']*)")

    def mark(self, text: str) -> str:
        return self._pattern.sub(self._marked, text) if self._may_be_in(text) else text

    def make_relative(self, text: str) -> str:
        """Shorten the paths in a *text* that only people read."""
        for levels, path in enumerate(self._directories):
            text = text.replace(path + os.sep, "../" * levels)
        return text

    def mark_file(self, content: bytes) -> bytes:
        """Mark the paths in a text file.  In any other, their length may be recorded too."""
        if b"\0" in content:
            return content
        try:
            text = content.decode()
        except UnicodeDecodeError:
            return content
        return self.mark(text).encode() if self._may_be_in(text) else content

    def _may_be_in(self, text: str) -> bool:
        return self._root in text or self._root.replace("\\", "\\\\") in text

    def _marked(self, match: re.Match[str]) -> str:
        rest = re.sub(r"\\+", "/", match[2]) if os.sep == "\\" else match[2]
        return self._marks[match[1]] + self.mark(rest)


def _directories_up_to(root: str, directory: str) -> list[str]:
    directories = [directory]
    while len(directory) > len(root) and directory != os.path.dirname(directory):
        directory = os.path.dirname(directory)
        directories.append(directory)
    return directories


def mark_of(levels: int) -> str:
    """Return the mark of the directory that is this many *levels* above the job directory."""
    return f"{_MARK_START}{levels}\0"


def has_marks(text: str) -> bool:
    return _MARK_START in text


def restore_in_bytes(content: bytes, job_directory: str) -> bytes:
    """Replace the marks in *content* with *job_directory* and its parents."""
    directories = _directories_up_to(os.sep, job_directory)

    def directory(match: re.Match[bytes]) -> bytes:
        return os.fsencode(directories[min(int(match[1]), len(directories) - 1)].rstrip(os.sep))

    return _MARK_PATTERN.sub(directory, content)


def restore(text: str, job_directory: str) -> str:
    if not has_marks(text):
        return text
    return os.fsdecode(restore_in_bytes(text.encode("utf-8", "replace"), job_directory))


def restored_size(content: bytes, job_directory: str) -> int:
    """Return an upper bound of the size of *content* with its paths restored."""
    return len(content) + content.count(_MARK_START.encode()) * len(os.fsencode(job_directory))
