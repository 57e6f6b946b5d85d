"""Records which lines of the user's program run in this process, even if it is killed.

``measurement.py`` installs a copy of this file as ``sitecustomize``, so it may import only from the
standard library.  Masters and slaves run copies of the user's files, and end by SIGKILL or
``os._exit``.  So each new *arc*, a jump from one line to another, is written to a file at once.  It
is stored under the original of the copied file, as an index into the list of measured files.  As in
coverage.py, line -N stands for entering or leaving the function or module that starts at line N.
"""

from __future__ import annotations

import fcntl
import os
import sys
import threading
from opcode import opmap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any

SOURCES = "sources"
"""The name of the file with the size and path of each measured file, separated by NULs."""

ARCS = "arcs.log"
"""The file to which arcs are appended.  As a log, it is no part of a simulated answer."""

_HIGH_DESCRIPTOR = 200  # the arcs file gets a high descriptor; forked slaves close low ones
_YIELDS = opmap["YIELD_VALUE"], opmap["RESUME"]

# Keep the real functions, because a probe may patch them in `os`.
_stat = os.stat
_write = os.write


class Tracer:
    """A trace function for copies of the files that *directory* lists."""

    def __init__(self, directory: str) -> None:
        with open(os.path.join(directory, SOURCES), "rb") as file:
            fields = os.fsdecode(file.read()).split("\0")
        # By file name: each measured file's index, size, and path components from last to first.
        self._originals: dict[str, list[tuple[int, int, list[str]]]] = {}
        for number, (size, path) in enumerate(zip(fields[::2], fields[1::2], strict=True)):
            entry = number, int(size), path.split(os.sep)[::-1]
            self._originals.setdefault(os.path.basename(path), []).append(entry)
        # By the path of running code: its original's index and the arcs seen; None if not measured.
        self._files: dict[str, tuple[int, set[tuple[int, int]]] | None] = {}
        low = os.open(os.path.join(directory, ARCS), os.O_WRONLY | os.O_APPEND)
        self._descriptor = fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, _HIGH_DESCRIPTOR)
        os.close(low)

    def close(self) -> None:
        os.close(self._descriptor)

    def __call__(self, frame: FrameType, event: str, argument: object) -> Any:
        name = frame.f_code.co_filename
        if name not in self._files:
            number = self._find_original(name)
            self._files[name] = None if number is None else (number, set())
        if (file := self._files[name]) is None:
            return None
        # A resumed generator keeps its trace function.
        return frame.f_trace or self._trace_frame(frame, *file)

    def _find_original(self, copy: str) -> int | None:
        """Return the index of the measured file that *copy* is a copy of, or None.

        That is the file with the same name and size whose path ends most like that of *copy*.
        """
        candidates = self._originals.get(os.path.basename(copy), ())
        try:
            size = _stat(copy).st_size if candidates else None
        except OSError:
            return None
        parts = copy.split(os.sep)[::-1]
        matches = [
            # commonprefix() gets lists of components, so ruff's warning about paths does not apply.
            (len(os.path.commonprefix([parts, original])), -len(original), number)  # noqa: RUF071
            for number, original_size, original in candidates
            if original_size == size
        ]
        return max(matches)[2] if matches else None

    def _trace_frame(self, frame: FrameType, number: int, seen: set[tuple[int, int]]) -> Any:
        last = outside = -frame.f_code.co_firstlineno

        def trace(frame: FrameType, event: str, _: object) -> Any:
            nonlocal last
            if event == "line":
                arc = last, frame.f_lineno
                last = arc[1]
            elif event == "return" and frame.f_code.co_code[frame.f_lasti] not in _YIELDS:
                arc = last, outside
            else:
                return trace
            if arc not in seen:
                seen.add(arc)
                _write(self._descriptor, b"%d %d %d\n" % (number, *arc))
            return trace

        return trace


def _start(directory: str) -> None:
    """Trace this process, and then import any other ``sitecustomize`` further down the path."""
    tracer = Tracer(directory)
    threading.settrace(tracer)
    sys.settrace(tracer)
    sys.path.remove(directory)
    this_module = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError:
        sys.modules[__name__] = this_module


if __name__ == "sitecustomize":
    # Remove `__file__`, or a master would take this module for one of the user's.
    _start(os.path.dirname(globals().pop("__file__")))
