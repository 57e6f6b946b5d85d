"""Detects calls that fail only on hosts, so that no such failure goes unnoticed.

A host reports each call's symptoms (see ``slave/calls/observers/symptoms.py``).  For each distinct
symptom, one or two calls are repeated on this computer (``trials/symptom_trials.py``), which gives
a *verdict*.  If they succeed here, the run reports a *host-only* failure and exits with an error,
and the next run computes such calls again.

An exception is delivered to the script at once, and its call is repeated only if the script
overlooks it.  A result is held back until its symptoms have verdicts, so that its files are not in
the way of the local run.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from pyboinc.errors import JobsFailed, SlaveError
from pyboinc.executor.program_calls import CallVerdict
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.call_review import ReturnedCall
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.refusals import REFUSALS, CallExceptions, note_unnoticed
from pyboinc.executor.remote.results.doubts import Doubt
from pyboinc.executor.remote.trials.background import BackgroundTask
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.symptom_trials import (
    HARMLESS,
    Recurrence,
    SymptomVerdict,
    reason_not_to_try,
    try_symptom,
    unknown,
)
from pyboinc.jobs.backend_api import Attempt, Job
from pyboinc.slave.calls.observers.symptoms import (
    ENDED,
    MAX_IN_CALL,
    PROGRAM_FAILED,
    RAISED,
    Symptom,
)
from pyboinc.utils.messages.formatting import Alert

FAR_SOONER = 4
"""A call that is this many times faster on a host than in a local test run may have given up."""

_FAILURES = Recurrence.HOST_ONLY, Recurrence.PREMATURE

_MAX_TRIALS = 3
_MAX_EXCEPTIONS_SHOWN = 10

_GRACE_SECONDS = 1.0
"""A script that waits for a call asks for its exception within this time."""


@dataclass
class KnownSymptoms:
    """What a run has found out about one function's symptoms, in all its pools.

    Symptoms are keyed by their ``identity``, which is the same on every host.
    """

    shown: set[str] = field(default_factory=set)
    verdicts: dict[str, SymptomVerdict] = field(default_factory=dict)
    first_alike: dict[str, RemoteCall] = field(default_factory=dict)
    """The first call whose local run lacked the symptom, but had the same outcome as its host.

    That call may be a trivial case, so a second one must confirm that the symptom does no harm.
    """
    tried: set[str] = field(default_factory=set)
    has_sound_result: bool = False
    """Whether any call has returned a result that is not suspected of a failure."""


class _Case(NamedTuple):
    """The first call that has shown a *symptom*, in a *job* of *archive*."""

    returned: ReturnedCall
    symptom: Symptom
    job: Job | None
    archive: str
    due_at: float = 0.0  # the monotonic time before which the call is not repeated here


@dataclass
class HostOnlyFailures:
    """Checks whether the symptoms of one function's calls recur here.  *show* prints a note."""

    comparer: CallComparer
    known: KnownSymptoms
    show: Callable[[str], None]
    raised: CallExceptions = field(default_factory=CallExceptions, init=False)
    _cases: dict[str, _Case] = field(default_factory=dict, init=False)  # those without a verdict
    # For each failure, a function that tells at exit whether it must change the exit code.
    _conditions: dict[str, Callable[[], bool]] = field(default_factory=dict, init=False)
    _running: tuple[_Case, BackgroundTask[SymptomVerdict]] | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        self.function = self.comparer.function

    def decide(self, returned: ReturnedCall, job: Job | None, archive: str) -> CallVerdict:
        """Return ``ACCEPT`` or ``HOLD``.  Ask again for a held call after :meth:`advance`."""
        verdict = CallVerdict.ACCEPT
        for symptom in self._symptoms_of(returned, job):
            case = _Case(returned, symptom, job, archive)
            if symptom.kind == RAISED:
                if not isinstance(returned.error, JobsFailed):  # its first error has been shown
                    self._show_if_new(case)
                self.raised.add(returned.call.future, returned.error)
                case = case._replace(due_at=time.monotonic() + _GRACE_SECONDS)

            if symptom.identity in self.comparer.launcher.local_symptoms:
                self.known.verdicts.setdefault(symptom.identity, HARMLESS)
            if symptom.identity in self.known.verdicts:
                self._act_on(case)
            elif self.known.first_alike.get(symptom.identity) is not returned.call:
                self._cases.setdefault(symptom.identity, case)
                verdict = verdict if symptom.kind == RAISED else CallVerdict.HOLD
        return verdict

    def has_failed(self, returned: ReturnedCall) -> bool:
        """Whether an accepted call has a symptom that has proved to be a host-only failure."""
        verdicts = (
            self.known.verdicts.get(symptom.identity) for symptom in self._symptoms_of(returned)
        )
        return any(verdict and verdict.recurrence in _FAILURES for verdict in verdicts)

    def _symptoms_of(self, returned: ReturnedCall, job: Job | None = None) -> list[Symptom]:
        """Return the symptoms of a call that must be compared with a local run."""
        if self.comparer.context.hosts.are_simulated:
            return []
        encoded = returned.report.symptoms[: MAX_IN_CALL + 1]  # one more for its duration
        reported = list(filter(None, map(Symptom.decode, encoded)))
        if returned.error is None:
            return [symptom for symptom in reported if self._is_suspicious(returned, symptom)]
        if isinstance(returned.error, REFUSALS):
            return []
        raised = [symptom for symptom in reported if symptom.kind == RAISED]
        # If several hosts must agree, they report no symptoms, so derive one from the exception.
        seconds = longest_time(job.attempts) if job else None
        return raised[:1] or [Symptom(RAISED, type(returned.error).__name__, seconds=seconds)]

    def _is_suspicious(self, returned: ReturnedCall, symptom: Symptom) -> bool:
        """Whether a *symptom* of a call that has returned a result may indicate a failure."""
        report = returned.report
        if symptom.kind == PROGRAM_FAILED:  # the review has judged the lack of a program
            return not (report.absent_programs or report.missing_programs)
        if symptom.kind != ENDED:
            return symptom.kind != RAISED
        if symptom.seconds is None or self.comparer.context.settings.gpus:
            return False
        return returned.call.seconds_here > FAR_SOONER * symptom.seconds

    def _show_if_new(self, case: _Case) -> None:
        shown = self.known.shown
        if case.symptom.identity not in shown and len(shown) < _MAX_EXCEPTIONS_SHOWN:
            shown.add(case.symptom.identity)
            self.show(Alert(f"{self.function.name}() {self._describe(case)}"))

    def _describe(self, case: _Case) -> str:
        host = case.job.host if case.job else ""
        return notes.symptom(case.symptom, host or "a host", case.returned.error)

    # Local runs.

    @property
    def is_busy(self) -> bool:
        """Whether a local run is in progress or pending."""
        return any(map(self._needs_verdict, self._cases.values()))

    def _needs_verdict(self, case: _Case) -> bool:
        return case.symptom.kind != RAISED or self.raised.are_suspicious()

    def advance(self) -> bool:
        """Start or continue a local run; return whether a symptom has just got its verdict."""
        if self._running and not self._needs_verdict(self._running[0]):
            self._stop()
        if self._running is None:
            due = (case for case in self._cases.values() if case.due_at <= time.monotonic())
            if (case := next(filter(self._needs_verdict, due), None)) is None:
                return False
            self._running = case, BackgroundTask(partial(self._judge, case))
        case, task = self._running
        task.advance()
        if task.is_done:
            self._running = None
            self._record(case, task.result())
        return task.is_done

    def _judge(self, case: _Case) -> SymptomVerdict:
        if case.symptom.identity in self.comparer.launcher.local_symptoms:
            return HARMLESS
        reason = reason_not_to_try(self.comparer, case.returned, case.symptom)
        if reason or len(self.known.tried - {case.symptom.identity}) >= _MAX_TRIALS:
            return unknown(reason or "enough other calls have been tried")
        self.known.tried.add(case.symptom.identity)
        self.show(notes.trying_symptom(self.function.name, self._describe(case)))
        return try_symptom(self.comparer, case.returned, case.symptom)

    def _record(self, case: _Case, verdict: SymptomVerdict) -> None:
        """Store the *verdict* on the symptom of *case*, unless a second call must confirm it."""
        identity = case.symptom.identity
        del self._cases[identity]
        if verdict.recurrence is Recurrence.ALIKE and identity not in self.known.first_alike:
            self.known.first_alike[identity] = case.returned.call
            return
        self.known.verdicts[identity] = verdict
        if verdict.recurrence in _FAILURES:
            self.show(Alert(str(self._error_for(case))))
        self._act_on(case)

    def _act_on(self, case: _Case) -> None:
        """Fail the run, or record a doubt, as the verdict on the symptom of *case* requires."""
        recurrence, reason = self.known.verdicts[case.symptom.identity]
        kind = case.symptom.kind
        has_raised = kind == RAISED
        doubt = ""
        if recurrence in _FAILURES:
            new_condition = partial(self._decides_exit_code, recurrence, has_raised)
            condition = self._conditions.setdefault(case.symptom.identity, new_condition)
            note_unnoticed(case.returned.call.future, self._error_for(case), condition)
            if kind == ENDED:  # only calls that were timed here can show it, so others may hide it
                doubt = notes.OTHERS_MAY_HAVE_GIVEN_UP
        elif recurrence is Recurrence.UNKNOWN:
            doubt = notes.uncompared(self._describe(case), reason)
        if doubt and has_raised:  # exceptions are never reused, so the doubt need not be stored
            text = notes.uncompared("has raised", reason)
            self.show(Alert(f"{self.function.name}() {text}"))
        elif doubt:
            reports = self.comparer.context.reports
            for warning in reports.store(case.archive, {Doubt.SYMPTOM: doubt}):
                self.show(warning)

    def _decides_exit_code(self, recurrence: Recurrence, has_raised: bool) -> bool:
        # Chance may end some calls early, but hardly all of them.
        may_be_chance = recurrence is Recurrence.PREMATURE and self.known.has_sound_result
        return not may_be_chance and (not has_raised or self.raised.are_overlooked())

    def _error_for(self, case: _Case) -> SlaveError:
        index = case.job.index if case.job else None
        description = self._describe(case)
        text = notes.host_only_failure(self.function, description, index)
        return SlaveError(text)

    def _stop(self) -> None:
        if self._running:
            _, task = self._running
            task.cancel()
            self._running = None

    def cancel(self) -> None:
        self._stop()
        self._cases.clear()


def longest_time(attempts: Iterable[Attempt]) -> float | None:
    """Return an upper bound for the duration of a job's calls; None if there is none."""
    return float(max((attempt.elapsed for attempt in attempts), default=0)) or None
