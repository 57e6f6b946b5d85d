"""Loads job outcomes (outputs and failure reports), and reissues jobs if that fails.

An invalid file is *refused*: it is quarantined along with the reason.  After three refusals the job
counts as failed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from pyboinc import codec
from pyboinc.app.output_rules import UserRules, load_user_rules
from pyboinc.backends import Backend, Failure, failure_from_bytes, failure_to_bytes
from pyboinc.disk import crash_point
from pyboinc.errors import CheckpointMismatch, DirectoryDamaged, RejectedResult
from pyboinc.jobdir import ERROR, JobDirectory, OutcomeFile
from pyboinc.master.calls import Calls
from pyboinc.master.progress import Display

_MISSING_CLASS_PATTERN = re.compile(r"([\w.]+)\.(\w+) is not a class of this job\b")

MAX_REFUSALS = 3
"""The number of refused outputs after which a job counts as failed."""


class LoadedOutcome(NamedTuple):
    """A loaded output or failure, wrapped because None is a valid output."""

    content: Any


class OutcomeLoader:
    """Loads the outcomes of a run.

    ``jobs_are_made`` tells whether this run has submitted its calls to the backend.  A run that
    only replays earlier results skips that, unless it finds that a result was lost.
    """

    def __init__(
        self, directory: JobDirectory, calls: Calls, backend: Backend, display: Display
    ) -> None:
        self._directory = directory
        self._calls = calls
        self._backend = backend
        self._display = display
        self._budget = codec.Budget(bytes=directory.run_record.max_output)
        # Some backends have already called the app's `validate`.
        self._rules = UserRules() if backend.judged else load_user_rules(directory.path)
        self.refusals: dict[int, int] = {}
        """The number of refusals per job; 0 if the job's outcome was lost instead."""
        self.jobs_are_made = True
        self.unpack: Callable[[Any], Any] = lambda output: output
        """Converts a job's output to the handler's argument; may raise ``RejectedResult``."""

    def load(self, arrival: OutcomeFile) -> LoadedOutcome | None:
        """Load a job's output or failure; return None if the file was refused.

        Raises ``FileNotFoundError`` if the file is missing.  See M9 and M10 in tests/steps.md.
        """
        crash_point("load", arrival.file)
        try:
            data = self._directory.read(arrival, self._budget.bytes)
            if arrival.kind == ERROR:
                failure = failure_from_bytes(data)
                if (failure.index, failure.name) != (arrival.sequence, arrival.job_name):
                    raise RejectedResult("a failure report of another job")
                return LoadedOutcome(failure)
            output = self._calls.decode(data, self._budget)
            if refusal := self._rules.refusal(output):
                raise RejectedResult(refusal)
            return LoadedOutcome(self.unpack(output))
        except RejectedResult as refusal:
            self._check_classes(arrival, str(refusal))
            self._refuse(arrival, str(refusal))
            return None

    def _check_classes(self, arrival: OutcomeFile, reason: str) -> None:
        """Raise if a previously handled outcome uses a class that the program no longer defines.

        Redoing the job would not help: the new output would use the same class, and so might the
        input.
        """
        missing_class = _MISSING_CLASS_PATTERN.match(reason)
        journal, job = self._directory.journal, arrival.sequence
        if missing_class and (job in journal.earlier_order or job in journal.handled.jobs):
            module, name = missing_class.groups()
            raise CheckpointMismatch(
                f"earlier results have objects of the class {module}.{name}, which is gone. If it "
                f"has another name now, write into {module.replace('.', '/')}.py below it: {name} "
                "= NEW_NAME. Else start anew with --fresh"
            )

    def load_recorded(self, arrival: OutcomeFile) -> LoadedOutcome | None:
        """Load a previously handled outcome; return None while its job is being redone."""
        try:
            return self.load(arrival)
        except FileNotFoundError:
            self._redo_lost(arrival)
            return None

    def forget_removed_failures(self) -> None:
        """Mark failures whose reports were deleted as unhandled, so that their jobs are retried.

        A failure whose handler made calls stays handled, because those calls depend on it.
        """
        journal = self._directory.journal
        if not journal.handled.failures:
            return
        existing_reports = {
            outcome.sequence for outcome in self._directory.outcomes() if outcome.kind == ERROR
        }
        removed = [
            job
            for job, kind, calls_made, _ in journal.handled
            if kind == ERROR and not calls_made and job not in existing_reports
        ]
        if removed:
            journal.forget(removed)

    def reissue_missing(self, sequences: Sequence[int]) -> None:
        """Reissue jobs whose outcomes were deleted from new/ before they were handled."""
        self._display.note(f"the outcomes of {len(sequences)} jobs are gone; doing them again")
        self._reissue(sequences)

    def _redo_lost(self, arrival: OutcomeFile) -> None:
        if arrival.sequence not in self.refusals:
            self._display.note(f"{arrival.file} was handled before and is gone; doing it again")
            self.refusals[arrival.sequence] = 0
            self._reissue([arrival.sequence])
        elif self._has_other_kind_now(arrival):
            raise DirectoryDamaged(
                f"{arrival.file} was handled before and is lost, and doing its job again failed; "
                "restore old/ from a backup, or start anew with --fresh"
            )

    def _has_other_kind_now(self, arrival: OutcomeFile) -> bool:
        """Whether the redone job has now failed where it succeeded before, or vice versa."""
        for other in self._directory.collect_arrivals():
            if other.sequence == arrival.sequence and other.kind != arrival.kind:
                return self.load(other) is not None
        return False

    def _refuse(self, arrival: OutcomeFile, reason: str) -> None:
        place = self._directory.directory_of(arrival)
        self._directory.quarantine(reason, arrival.file, source=place)
        refusals = self.refusals.get(arrival.sequence, 0) + 1
        self.refusals[arrival.sequence] = refusals
        if refusals < MAX_REFUSALS:
            self._reissue([arrival.sequence])
            return
        text = f"its output was refused {refusals} times, the last time because: {reason}"
        failure = Failure(arrival.sequence, arrival.job_name, text)
        self._directory.deliver(arrival.sequence, failure_to_bytes(failure))

    def _reissue(self, sequences: Sequence[int]) -> None:
        record = self._directory.run_record
        self._backend.begin_batch(record.token)
        if not self.jobs_are_made:
            # The project may have purged its jobs in the meantime; submitting recreates them.
            self._backend.submit(0, len(self._directory.spool))
            self.jobs_are_made = True
        self._backend.reissue(sequences, unless_there=True)
        self._backend.start()
