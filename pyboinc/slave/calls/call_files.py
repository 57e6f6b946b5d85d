"""Collects the files that each of a pool's calls writes on a host, as the setting ``outputs`` asks.

A call may write relative to its working directory, or to the directory of the script.  These are
the two *roots*, and a returned file is ``(number of its root, relative name, content)``.

Each file is removed once it is collected.  So it belongs to exactly one call, and no call depends
on which others share its job.
"""

from __future__ import annotations

import json
import os
from itertools import chain
from typing import Any, Collection, Iterable, Mapping, Sequence, Tuple

from pyboinc.codec.output_files import MAX_FILES
from pyboinc.errors import EncodeError
from pyboinc.slave.files import read_bytes
from pyboinc.slave.files_left import is_log_file
from pyboinc.slave.output_files import find_written, is_declared, require_closed

from .portable_paths import relative_name

ReturnedFile = Tuple[int, str, bytes]

_ATTACHMENT = "max output"
_DIRECTORIES_ATTACHMENT = "output directories"
_SHARE_FOR_FILES = 0.99  # of the output; the results need room too


def matches_outputs(path: str, roots: Iterable[str], outputs: Collection[str]) -> bool:
    """Whether the patterns *outputs* match the absolute *path*, relative to any of *roots*."""
    names = (relative_name(path, root) for root in roots if outputs)
    return any(not name.startswith("../") and is_declared(name, outputs) for name in names)


def limit_attachments(max_output: int) -> dict[str, bytes]:
    """Return the attachments that tell a job the limit of its output, which a client does not."""
    return {_ATTACHMENT: b"%d" % max_output}


def directory_attachments(names: Iterable[str]) -> dict[str, bytes]:
    """Return the attachments that make a job create the directories with these *names*."""
    data = "\0".join(names).encode("utf-8", "surrogatepass")
    return {_DIRECTORIES_ATTACHMENT: data} if data else {}


def attached_directories(attachments: Mapping[str, bytes]) -> list[str]:
    text = attachments.get(_DIRECTORIES_ATTACHMENT, b"").decode("utf-8", "surrogatepass")
    return text.split("\0") if text else []


def are_files_by_call(value: Any) -> bool:
    """Return whether an untrusted *value* has the types of :attr:`CallFiles.by_call`."""
    return type(value) is dict and all(
        type(index) is int and type(files) is list and all(map(_is_file, files))
        for index, files in value.items()
    )


def _is_file(item: Any) -> bool:
    has_types = type(item) is tuple and tuple(map(type, item)) == (int, str, bytes)
    return has_types and item[0] in (0, 1)


def files_in_output(output: Any) -> object:
    """Return the files in the decoded *output* of a pool's job; None for any other value."""
    has_files = type(output) is tuple and len(output) == 3 and are_files_by_call(output[2])
    return (output[2] or None) if has_files else None


class CallFiles:
    """The files of a job's calls.  *given* has the paths of the files that came with the job."""

    def __init__(
        self,
        roots: Sequence[str],
        patterns: Sequence[str],
        given: Mapping[str, str | bytes],
        attachments: Mapping[str, bytes],
    ) -> None:
        self._roots = roots
        self._patterns = patterns
        self._given = given
        self._max_bytes = float(attachments.get(_ATTACHMENT, b"inf")) * _SHARE_FOR_FILES
        self.by_call: dict[int, list[ReturnedFile]] = {}
        self.has_taken_input = False
        """Whether a file that came with the job was collected, so that later calls lack it."""
        self._count = 0
        self._bytes = 0

    def _find(self) -> dict[str, tuple[int, str]]:
        """Return the root and the name of each declared file, by its path."""
        found: dict[str, tuple[int, str]] = {}
        for number, root in enumerate(self._roots if self._patterns else ()):
            for name, path in find_written(root, self._patterns, self._given).items():
                found.setdefault(path, (number, name))
        return found

    def collect(self, index: int) -> bool:
        """Take the files of the call *index*; return False if they only fit into another job."""
        found = self._find()
        require_closed({name: path for path, (_, name) in found.items()})
        size = sum(map(os.path.getsize, found))
        if size > self._max_bytes:
            raise EncodeError(
                f"the files of this call have {size:,} bytes, more than max_output allows; write "
                f"less, or give --max-output {2 * size // 10**6 + 1}MB"
            )
        if self._bytes + size > self._max_bytes or self._count + len(found) > MAX_FILES:
            return not self._count
        for path, (root, name) in found.items():
            self.by_call.setdefault(index, []).append((root, name, read_bytes(path)))
            os.unlink(path)
            self.has_taken_input |= path in self._given
        self._count += len(found)
        self._bytes += size
        return True

    def names_containing(self, directory: str) -> set[str]:
        """Return the collected files that contain the path of *directory*, except logs."""
        paths = directory, os.path.realpath(directory)
        spellings = {os.fsencode(text) for path in paths for text in (path, json.dumps(path)[1:-1])}
        return {
            name
            for _, name, content in chain.from_iterable(self.by_call.values())
            if any(spelling in content for spelling in spellings) and not is_log_file(name)
        }

    @property
    def may_outgrow(self) -> bool:
        """Whether twice as many files might not fit into the job's output."""
        return 4 * self._bytes > self._max_bytes or 2 * self._count > MAX_FILES

    def discard(self) -> bool:
        """Remove the declared files that no call has returned; return whether that worked."""
        try:
            for path in self._find():
                os.unlink(path)
        except Exception:  # noqa: BLE001  # the call's own error is the one to report
            return False
        return True
