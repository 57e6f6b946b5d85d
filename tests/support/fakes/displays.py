"""A progress display with a fake clock and a fake terminal."""

from __future__ import annotations

import io
from pathlib import Path

from pyboinc import config
from pyboinc.backends import Counts
from pyboinc.master.reporting.progress import Display


class Clock:
    """A clock that advances when it is told to."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


class Terminal(io.StringIO):
    """A stream that says it is a terminal."""

    def isatty(self) -> bool:
        return True


def settings(*flags: str, **environ: str) -> config.Settings:
    return config.load(Path("/nonexistent"), argv=flags, environ={"TERM": "xterm", **environ})


def display(stream: io.StringIO, clock: Clock, *flags: str, **environ: str) -> Display:
    return Display(settings(*flags, **environ), stream, clock)


def counts(done: int, total: int = 100, **more: int) -> Counts:
    failed = more.pop("failed", 0)
    return Counts(total=total, done=done, failed=failed, queued=total - done - failed, **more)


def run(shown: Display, clock: Clock, seconds: float, rate: float, total: int = 100) -> None:
    """Let *rate* jobs be handled in each of so many *seconds*, and show it ten times a second."""
    begun = clock.now
    while clock.now < begun + seconds:
        clock.now += 0.1
        handled = min(total, int((clock.now - begun) * rate))
        shown.show(counts(handled, total), handled)
