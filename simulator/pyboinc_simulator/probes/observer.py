"""Records what the user's code does in a probe, with the line at which it does it."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from types import FrameType

from pyboinc.slave import FILES_DIRECTORY
from pyboinc.slave.files import EXECUTOR_DIRECTORY
from pyboinc_simulator.probes.probe import ProbeOrder


class Observer:
    """Appends observations to a file, unbuffered because the process may be killed."""

    def __init__(self, order: ProbeOrder) -> None:
        self.order = order
        self.working_directory = f"{order.slot}/{FILES_DIRECTORY}"
        self._descriptor = os.open(order.observations_file, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        self._seen: set[tuple[str, str]] = set()

    def is_users(self, frame: FrameType) -> bool:
        """Whether *frame* runs the user's code: a slave's, or a pool's copied into its slot."""
        file = frame.f_code.co_filename
        is_pyboincs = f"/{EXECUTOR_DIRECTORY}/" in file or file.endswith(".call.py")
        roots = self.order.program_directory, self.working_directory
        return file.startswith(roots) and not is_pyboincs

    def users_frames(self) -> Iterator[FrameType]:
        """Yield the frames of the user's code on the stack, innermost first."""
        frame: FrameType | None = sys._getframe(1)
        while frame is not None:
            if self.is_users(frame):
                yield frame
            frame = frame.f_back

    def location(self) -> str:
        """Return the user's innermost line, as ``app_slave.py:7``; "" if none is running."""
        frame = next(self.users_frames(), None)
        return f"{self.name_of(frame.f_code.co_filename)}:{frame.f_lineno}" if frame else ""

    def name_of(self, path: str) -> str:
        """Return *path* as the user would write it, relative to the program's directory."""
        program = self.order.program_directory
        return os.path.relpath(path, program if path.startswith(program) else os.getcwd())

    def record(self, kind: str, subject: str = "", details: dict[str, str] | None = None) -> None:
        line = json.dumps([kind, subject, self.location(), details or {}])
        os.write(self._descriptor, f"{line}\n".encode())

    def record_once(self, kind: str, subject: str = "") -> None:
        if (kind, subject) not in self._seen:
            self._seen.add((kind, subject))
            self.record(kind, subject)


def path_of(argument: object) -> str | None:
    """Return the absolute path in an *argument* of a file operation; None for a descriptor."""
    if isinstance(argument, str | bytes | os.PathLike):
        return os.path.abspath(os.fsdecode(argument))
    return None
