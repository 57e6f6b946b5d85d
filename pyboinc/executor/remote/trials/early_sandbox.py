"""Saves time by running the sandboxed trial in parallel with the local trial.

The required files are only known after the local trial, so an *early sandbox* starts with a guess,
and restarts with more files if its calls fail.  Its result is used only if it had the same inputs
as the regular sandbox would, and raised the same exceptions as the local trial.  Any problem that
it finds is confirmed in a regular sandbox before being reported.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Self

from pyboinc.errors import PyboincError
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.requirements import environment_of
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.results.host_reports import HostReports
from pyboinc.executor.remote.trials.launcher import RunningTrial, Trial, TrialPair
from pyboinc.master.caller import program_arguments
from pyboinc.shipping.analysis.job_files import MAX_ARCHIVE_BYTES

_MAX_STARTS = 8

StartSandbox = Callable[[FunctionArchive, Sequence[RemoteCall], ExitStack], RunningTrial]
"""Starts a sandbox for some calls, and registers its cleanup on the stack."""


@dataclass
class EarlySandbox:
    """A context manager that runs *calls* speculatively, with the archive that *guess* returns."""

    calls: list[RemoteCall]
    guess: Callable[[], FunctionArchive]
    start: StartSandbox
    reports: HostReports
    starts: int = field(default=0, init=False)
    was_taken: bool = field(default=False, init=False)  # whether a comparison has used its result
    _is_final: bool = field(default=False, init=False)  # whether it must not start again
    _running: RunningTrial | None = field(default=None, init=False)
    _stack: ExitStack = field(default_factory=ExitStack, init=False)

    def __post_init__(self) -> None:
        # Work on copies, so that the files which are guessed here are not sent to hosts.
        self.calls = [call.with_paths(()) for call in self.calls]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.discard()

    @cached_property
    def _archive(self) -> FunctionArchive:
        return self.guess()

    def start_or_restart(self) -> None:
        """Start the sandbox, or restart it with more files; call this during the local trial."""
        running = self._running
        if (running and not running.has_ended()) or self._is_final:
            return
        self._is_final = True  # unless a start succeeds below
        # A real error will recur in the regular sandbox, which reports it.
        with suppress(PyboincError, OSError):
            if running is None or self._add_missed_files(running.wait()):
                self.discard()
                self._running = self.start(self._archive, self.calls, self._stack)
                self.starts += 1
                self._is_final = self.starts >= _MAX_STARTS

    def _add_missed_files(self, trial: Trial) -> bool:
        """Add the files that failed calls may need; return whether a restart is worthwhile."""
        archive = self._archive
        files_before = _files_of(archive, self.calls)
        for position in trial.output.exceptions:
            call = self.calls[position]
            patterns = trial.output.report(position).looked_for
            names = self.reports.find_missed_files(
                archive.requirements, [call], patterns, has_failed=True
            )
            # Lookups by C code are not reported, so fall back to the files in the arguments.
            paths = [*map(archive.program.path_for, names)] or call.files
            self.calls[position] = call.with_paths(paths)
        # A call may have listed a whole data set, which is too much to copy on a guess.
        new_files = _files_of(archive, self.calls) - files_before
        return bool(new_files) and sum(map(os.path.getsize, new_files)) <= MAX_ARCHIVE_BYTES

    def raises_like(self, local: Trial) -> bool:
        """Wait for the sandbox; return whether it raised the same exceptions as *local*."""
        try:
            trial = self._running.wait() if self._running else None
        except PyboincError:
            return False
        if trial is None or not (trial.output.results or local.was_cut_short):
            return False

        raised = set(trial.output.exceptions)
        if not local.was_cut_short:
            raised.update(local.output.exceptions)
        if any(position >= len(local.output.results) for position in trial.output.exceptions):
            return False
        trials = TrialPair(name="", local=local, remote=trial)
        return trials.describe_difference(only_at=raised) is None

    def take(
        self, archive: FunctionArchive, calls: Sequence[RemoteCall], local: Trial
    ) -> Trial | None:
        """Return the finished trial if it is equivalent to running *calls* with *archive*."""
        running = self._running
        if running is None or _inputs_of(self._archive, self.calls) != _inputs_of(archive, calls):
            return None
        self.was_taken = self.raises_like(local)
        trial = running.wait() if self.was_taken else None
        self.discard()
        return trial

    def discard(self) -> None:
        self._running = None
        self._stack.close()


def _inputs_of(archive: FunctionArchive, calls: Sequence[RemoteCall]) -> tuple[object, ...]:
    """Return what a job of *calls* is given, besides the program's code and variables."""
    has_arguments = archive.requirements.sends_arguments and bool(program_arguments())
    return (
        _files_of(archive, calls),
        environment_of(archive.requirements),
        archive.requirements.home,
        has_arguments,
    )


def _files_of(archive: FunctionArchive, calls: Sequence[RemoteCall]) -> set[str]:
    paths = map(archive.function.program.path_for, archive.names_sent(calls))
    return set(filter(os.path.isfile, paths))
