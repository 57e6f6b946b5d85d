"""Property-based tests of the project model, with random limits, events and orders of daemons.

As in BOINC, a job is a *workunit*, and its instances are *results*.  A workunit is *decided*
(``finished``) once it has succeeded or failed, and ``delivered`` once the assimilator has processed
it.  `settle` runs the daemons until none has anything to do, and `reissue` makes a decided workunit
run again.  docs/internals/project_model.md explains the daemons and their rules.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
)

from pyboinc.jobs.project import (
    NEVER,
    AssimilateState,
    ClientState,
    Daemon,
    FileDeleteState,
    Outcome,
    Report,
    Result,
    ServerState,
    ValidateState,
    Workunit,
    cancel,
    create_workunit,
    detach,
    expire,
    reissue,
    report,
    send,
    settle,
)

OUTPUTS = st.sampled_from(["A", "A", "A", "B", "C", None])
FAILURES = st.sampled_from(
    [
        Report.error(0),
        Report.error(0, 0, ClientState.UPLOAD_FAILED),
        Report.error(0, 1, ClientState.FILES_UPLOADED),
        Report.abort(0),
        Report.aborted_by_project(0),
    ]
)
ORDERS = st.permutations(list(Daemon)[1:]).map(lambda rest: (Daemon.TRANSITIONER, *rest))
"""The orders in which the daemons get to run; the transitioner is always first."""


@st.composite
def limits(draw: st.DrawFn) -> dict[str, int]:
    """Draw limits that BOINC accepts, with a quorum that is at most ``target_nresults``."""
    total = draw(st.integers(1, 8))
    success = draw(st.integers(1, total))
    target = draw(st.integers(1, success))
    return {
        "max_total_results": total,
        "max_success_results": success,
        "target_nresults": target,
        "min_quorum": draw(st.integers(1, target)),
        "max_error_results": draw(st.integers(1, total)),
    }


def copy_rows(workunit: Workunit, results: tuple[Result, ...]) -> tuple[Workunit, list[Result]]:
    return workunit.copy(), [row.copy() for row in results]


class WorkunitMachine(RuleBasedStateMachine):
    """Applies random events to one workunit, and runs the daemons after each event."""

    @initialize(limits=limits(), order=ORDERS)
    def creation(self, limits: dict[str, int], order: tuple[Daemon, ...]) -> None:
        self.now = 0.0
        self.order = order
        self.assimilations = 0
        self.reissued = False
        self.workunit = create_workunit(1, "job", self.now, delay_bound=1000.0, **limits)
        self.results: tuple[Result, ...] = ()
        self.run_daemons()

    def instances_where(self, wanted: Callable[[Result], bool]) -> list[int]:
        return [row.instance for row in self.results if wanted(row)]

    def unsent(self) -> list[int]:
        return self.instances_where(lambda row: row.server_state == ServerState.UNSENT)

    def running(self) -> list[int]:
        return self.instances_where(lambda row: row.server_state == ServerState.IN_PROGRESS)

    def timed_out(self) -> list[int]:
        return self.instances_where(lambda row: row.outcome == Outcome.NO_REPLY)

    def apply_event(self, event: Callable[..., tuple], *arguments: object) -> None:
        """Apply *event* and run the daemons, checking that neither modifies its input rows."""
        self.now += 1.0
        before = copy_rows(self.workunit, self.results)
        rows = event(self.workunit, self.results, *arguments, self.now)
        assert (self.workunit, list(self.results)) == before
        self.workunit, self.results = rows[:2]
        self.run_daemons()

    def run_daemons(self) -> None:
        earlier_canonical = self.workunit.canonical_instance
        before = copy_rows(self.workunit, self.results)
        given_rows = (self.workunit, self.results)
        settled = settle(*given_rows, self.now, order=self.order)
        assert (given_rows[0], list(given_rows[1])) == before
        self.workunit, self.results = settled[:2]
        self.assimilations += len(settled.assimilations)
        if earlier_canonical is None and self.workunit.succeeded:
            self.check_delivered_output(settled.assimilations[-1].output)

    def check_delivered_output(self, output: object) -> None:
        """Check that an output was delivered, unless the file deleter may have removed it first."""
        deleter, assimilator = map(self.order.index, (Daemon.FILE_DELETER, Daemon.ASSIMILATOR))
        assert output is not None or deleter < assimilator

    @precondition(lambda self: self.unsent())
    @rule(data=st.data())
    def sending(self, data: st.DataObject) -> None:
        instance = data.draw(st.sampled_from(self.unsent()))
        self.apply_event(lambda *rows_and_now: send(*rows_and_now[:2], instance, "host", self.now))

    @precondition(lambda self: self.running() or self.timed_out())
    @rule(data=st.data(), output=OUTPUTS)
    def success(self, data: st.DataObject, output: str | None) -> None:
        instance = data.draw(st.sampled_from(self.running() + self.timed_out()))
        self.apply_event(report, Report.success(instance, output))

    @precondition(lambda self: self.running() or self.timed_out())
    @rule(data=st.data(), failure=FAILURES)
    def failure(self, data: st.DataObject, failure: Report) -> None:
        instance = data.draw(st.sampled_from(self.running() + self.timed_out()))
        self.apply_event(report, failure._replace(instance=instance))

    @precondition(lambda self: len(self.running()) > 1)
    @rule(outputs=st.lists(OUTPUTS, min_size=8, max_size=8))
    def report_all_in_one_request(self, outputs: list[str | None]) -> None:
        reports = [Report.success(n, outputs[n % 8]) for n in self.running()]
        self.apply_event(report, reports)

    @precondition(lambda self: self.running())
    @rule(data=st.data())
    def time_out(self, data: st.DataObject) -> None:
        self.apply_event(expire, data.draw(st.sets(st.sampled_from(self.running()), min_size=1)))

    @precondition(lambda self: self.running())
    @rule()
    def wait_for_deadline(self) -> None:
        """Advance the clock to ``transition_time``, at which some instance must time out."""
        running = self.running()
        self.now = self.workunit.transition_time
        self.run_daemons()
        assert len(self.running()) < len(running)

    @precondition(lambda self: self.running())
    @rule()
    def the_host_detaches(self) -> None:
        self.apply_event(detach, "host")

    @rule(chance=st.integers(0, 7))
    def cancellation(self, chance: int) -> None:
        if chance == 0:
            self.apply_event(cancel)

    @precondition(lambda self: self.workunit.finished)
    @rule(chance=st.integers(0, 3))
    def run_again(self, chance: int) -> None:
        if chance == 0:
            self.assimilations = 0
            self.reissued = True
            self.apply_event(reissue)

    @rule(instance=st.integers(0, 7), output=OUTPUTS)
    def report_from_wrong_host_is_ignored(self, instance: int, output: str | None) -> None:
        if instance < len(self.results):
            forged_report = Report.success(instance, output, host="stranger")
            answer = report(self.workunit, self.results, forged_report, self.now)
            assert answer.workunit is self.workunit
            assert answer.results is self.results
            assert [number for number, _ in answer.ignored] == [instance]

    # These invariants hold whenever the daemons are idle.

    @invariant()
    def settling_again_changes_nothing(self) -> None:
        again = settle(self.workunit, self.results, self.now, order=self.order)
        assert again.workunit is self.workunit
        assert again.results is self.results
        assert again.assimilations == ()

    @invariant()
    def instances_are_numbered_without_gaps_up_to_the_limit(self) -> None:
        numbers = [row.instance for row in self.results]
        assert numbers == list(range(len(numbers)))
        assert len(numbers) <= self.workunit.max_total_results

    @invariant()
    def decided_workunit_has_no_unsent_instance(self) -> None:
        if self.workunit.finished:
            assert not self.unsent()

    @invariant()
    def undecided_workunit_has_an_unsent_or_running_instance(self) -> None:
        assert self.workunit.finished or self.unsent() or self.running()

    @invariant()
    def decided_workunit_is_assimilated(self) -> None:
        assert self.workunit.delivered == self.workunit.finished
        assert (self.assimilations >= 1) == self.workunit.finished
        # A failed workunit is assimilated a second time if a late output makes it succeed.
        assert self.assimilations <= 2

    @invariant()
    def the_canonical_result_is_a_valid_one(self) -> None:
        if self.workunit.canonical_instance is not None:
            row = self.results[self.workunit.canonical_instance]
            assert (row.outcome, row.validate_state) == (Outcome.SUCCESS, ValidateState.VALID)

    @invariant()
    def credit_is_for_valid_results(self) -> None:
        valid = self.instances_where(lambda row: row.validate_state == ValidateState.VALID)
        credited = self.instances_where(lambda row: row.credited)
        # `reissue` makes the earlier outputs invalid, but they keep their credit.
        assert credited == valid or self.reissued
        assert set(valid) <= set(credited)
        assert bool(valid) == self.workunit.succeeded

    @invariant()
    def unvalidated_successes_get_no_credit_and_are_not_errors(self) -> None:
        skipped = (ValidateState.TOO_LATE, ValidateState.NO_CHECK)
        for row in self.results:
            if row.validate_state in skipped:
                assert row.outcome == Outcome.SUCCESS
                assert not row.credited

    @invariant()
    def every_success_of_a_decided_workunit_has_a_verdict(self) -> None:
        pending = (ValidateState.INIT, ValidateState.INCONCLUSIVE)
        if self.workunit.finished:
            for row in self.results:
                assert row.outcome != Outcome.SUCCESS or row.validate_state not in pending

    @invariant()
    def transition_time_matches_the_next_deadline(self) -> None:
        deadlines = [self.results[n].report_deadline for n in self.running()]
        transition_time = self.workunit.transition_time
        assert transition_time > self.now
        if deadlines:
            assert transition_time == min(deadlines)
        elif self.workunit.finished:
            assert transition_time == NEVER
        else:
            assert transition_time != NEVER

    @invariant()
    def files_are_deleted_once_unneeded(self) -> None:
        """Inputs are deleted once the job is delivered and nothing runs; no deletion is pending."""
        inputs_deleted = self.workunit.file_delete_state == FileDeleteState.DONE
        if not self.reissued:
            assert inputs_deleted or not self.workunit.delivered or self.running()
        assert self.workunit.assimilate_state != AssimilateState.READY
        for row in self.results:
            assert row.file_delete_state in (FileDeleteState.INIT, FileDeleteState.DONE)
            assert row.output is None or row.file_delete_state == FileDeleteState.INIT


WorkunitMachine.TestCase.settings = settings(max_examples=50, stateful_step_count=40)
TestWorkunitMachine = WorkunitMachine.TestCase


def reference_verdicts(quorum: int, outputs: list[str | None]) -> list[str]:
    """Return the expected validate states of *outputs* that are all reported at once.

    This is an independent implementation of the quorum rule.  Missing outputs (None) are invalid.
    If the others reach the quorum, the winner is the first output that more than half of the quorum
    share.
    """
    counts = Counter(output for output in outputs if output is not None)
    winner = None
    if sum(counts.values()) >= quorum:
        candidates = (output for output in outputs if counts.get(output, 0) > quorum // 2)
        winner = next(candidates, None)
    if len(outputs) < quorum:
        return ["INIT"] * len(outputs)
    return [
        "INVALID"
        if output is None or (winner is not None and output != winner)
        else ("INCONCLUSIVE" if winner is None else "VALID")
        for output in outputs
    ]


@given(
    quorum=st.integers(1, 7),
    outputs=st.lists(st.sampled_from(["A", "B", "C", None]), min_size=1, max_size=9),
)
def test_quorum_decision_matches_reference_count(quorum: int, outputs: list[str | None]) -> None:
    count = len(outputs)
    workunit = create_workunit(
        1,
        "job",
        0.0,
        min_quorum=quorum,
        target_nresults=max(count, quorum),
        max_error_results=30,
        max_total_results=30,
        max_success_results=30,
    )
    workunit, results, _ = settle(workunit, (), 0.0)
    for instance in range(count):
        workunit, results = send(workunit, results, instance, "host", 1.0)
    reports = [Report.success(n, output) for n, output in enumerate(outputs)]

    workunit, results, _ = settle(*report(workunit, results, reports, 2.0)[:2], 2.0)

    expected = reference_verdicts(quorum, outputs)
    assert [row.validate_state.name for row in results[:count]] == expected
    assert [row.outcome == Outcome.VALIDATE_ERROR for row in results[:count]] == [
        output is None and count >= quorum for output in outputs
    ]
    canonical = expected.index("VALID") if "VALID" in expected else None
    assert workunit.canonical_instance == canonical


REPORT_OR_TIMEOUT = st.one_of(
    OUTPUTS.map(lambda output: Report.success(0, output)), FAILURES, st.none()
)


@given(limits=limits(), order=ORDERS, answers=st.lists(REPORT_OR_TIMEOUT, min_size=1, max_size=20))
def test_workunit_terminates_while_hosts_compute(
    limits: dict[str, int], order: tuple[Daemon, ...], answers: list[Report | None]
) -> None:
    """Each instance is reported or times out (None), and the number of instances is limited."""
    now = 0.0
    turns = 0
    workunit = create_workunit(1, "job", now, **limits)
    workunit, results, _ = settle(workunit, (), now, order=order)
    while not workunit.finished:
        assert turns < limits["max_total_results"]
        now += 1.0
        instance = next(row.instance for row in results if row.server_state == ServerState.UNSENT)
        workunit, results = send(workunit, results, instance, "host", now)
        answer = answers[turns % len(answers)]
        if answer is None:
            workunit, results = expire(workunit, results, [instance], now)
        else:
            answer = answer._replace(instance=instance)
            workunit, results, _ = report(workunit, results, answer, now)
        workunit, results, _ = settle(workunit, results, now, order=order)
        turns += 1

    assert workunit.delivered


@given(limits=limits(), order=ORDERS, failures=st.integers(0, 9))
def test_reissue_restores_attempt_budget(
    limits: dict[str, int], order: tuple[Daemon, ...], failures: int
) -> None:
    """After `reissue`, a workunit tolerates as many errors as a new one does."""
    now = 0.0
    workunit = create_workunit(1, "job", now, **limits)
    workunit, results, _ = settle(*cancel(workunit, (), now), now, order=order)
    # Each failure uses up one instance, in addition to the instances that the quorum needs.
    allowed_failures = min(
        limits["max_error_results"], limits["max_total_results"] - limits["min_quorum"]
    )
    failures = min(failures, allowed_failures)

    workunit, results, _ = settle(*reissue(workunit, results, now), now, order=order)
    while not workunit.finished:
        now += 1.0
        instance = next(row.instance for row in results if row.server_state == ServerState.UNSENT)
        workunit, results = send(workunit, results, instance, "host", now)
        answer = Report.error(instance) if failures > 0 else Report.success(instance, "A")
        failures -= 1
        workunit, results, _ = report(workunit, results, answer, now)
        workunit, results, _ = settle(workunit, results, now, order=order)

    assert workunit.succeeded
