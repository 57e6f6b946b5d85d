"""The simulator's cached state machine agrees with the rules in ``pyboinc.jobs.project``.

That state machine is the *table*, a ``StateTable``.  Random sequences of events are applied both to
it and directly to a job's database rows: its *workunit*, and one *result* for each instance.  A
*pass* is one daemon's round of work on the job.
"""

from __future__ import annotations

import random
from dataclasses import replace

import pytest
from pyboinc_simulator.world.policies import JobTemplate, Policies
from pyboinc_simulator.world.state_table import (
    DAEMONS,
    RIGHT_OUTPUT,
    UNUSABLE_OUTPUT,
    JobEvent,
    StateTable,
    client_report,
)

from pyboinc.jobs.project import (
    NEVER,
    Daemon,
    Outcome,
    Output,
    Result,
    Results,
    ServerState,
    Workunit,
    assimilate,
    create_workunit,
    delete_files,
    expire,
    has_work,
    report,
    send,
    settle,
    transition,
    validate,
)

TEMPLATE = JobTemplate(
    min_quorum=2,
    target_nresults=3,
    max_error_results=3,
    max_total_results=8,
    max_success_results=6,
    delay_bound=1000.0,
)
SEPARATE_PASSES = Policies(deleter_interval=6.0)
"""Unequal intervals of the daemons keep the table from merging their passes into one event."""
INSTANT_DAEMONS = Policies(
    transitioner_interval=0, validator_interval=0, assimilator_interval=0, deleter_interval=0
)


class ReferenceJob:
    """A job whose rows are changed by the rules directly, with real times and host names."""

    def __init__(self) -> None:
        self.now = 5.0
        self.workunit = create_workunit(7, "seven", self.now, **TEMPLATE.workunit_columns())
        self.results: Results = ()

    def apply(self, event: JobEvent, number: int) -> None:
        """Apply *event* to instance *number*, shortly after the previous event."""
        self.now += 0.01
        # The first events are the daemons' passes, numbered as in DAEMONS.
        if event < len(DAEMONS):
            self._run_daemon(DAEMONS[event])
        elif event == JobEvent.SEND:
            host = f"host-{number}"
            self.workunit, self.results = send(self.workunit, self.results, number, host, self.now)
        elif event == JobEvent.EXPIRE:
            self.workunit, self.results = expire(self.workunit, self.results, [number], self.now)
        else:
            reported = client_report(event, number)
            self.workunit, self.results, _ = report(self.workunit, self.results, reported, self.now)

    def _run_daemon(self, daemon: Daemon) -> None:
        if daemon is Daemon.TRANSITIONER:
            self.workunit, self.results = transition(self.workunit, self.results, self.now)
        elif daemon is Daemon.VALIDATOR:
            self.workunit, self.results = validate(
                self.workunit, self.results, self.now, valid=is_usable
            )
        elif daemon is Daemon.ASSIMILATOR:
            self.workunit, _ = assimilate(self.workunit, self.results, self.now)
        else:
            self.workunit, self.results = delete_files(self.workunit, self.results)


def is_usable(output: Output) -> bool:
    return output is not None and output != UNUSABLE_OUTPUT


def without_times(workunit: Workunit, results: Results, now: float) -> tuple[object, ...]:
    """Return the content of the rows without their times, names and hosts, as the table has it."""
    due = workunit.transition_time <= now
    rows = [
        (
            row.instance,
            row.server_state,
            row.outcome,
            row.client_state,
            row.validate_state,
            row.file_delete_state,
            row.output,
            row.credited,
            row.received_time is None,
        )
        for row in results
    ]
    of_workunit = (
        workunit.target_nresults,
        workunit.need_validate,
        workunit.canonical_instance,
        due,
        workunit.error_mask,
        workunit.assimilate_state,
        workunit.file_delete_state,
    )
    return (of_workunit, *rows)


def apply_instant_passes(reference: ReferenceJob) -> None:
    """Do the daemons' work that the table does immediately, instead of in separate events.

    That is cleaning up a finished job, and a pass of the transitioner that changes nothing.
    """
    workunit = reference.workunit
    rows = reference.results
    now = reference.now
    if workunit.delivered and all(
        row.server_state == ServerState.OVER and row.outcome != Outcome.NO_REPLY for row in rows
    ):
        reference.workunit, reference.results, _ = settle(workunit, rows, now, valid=is_usable)
    elif workunit.transition_time <= now:
        transitioned, after = transition(workunit, rows, now)
        due = replace(transitioned, transition_time=workunit.transition_time)
        if due == workunit and after == rows:
            reference.workunit = transitioned


def possible_events(workunit: Workunit, results: Results, now: float) -> list[tuple[JobEvent, int]]:
    """Return the events that can happen to these rows, each with the number of its instance."""
    events = [
        (JobEvent(number), 0)
        for number, daemon in enumerate(DAEMONS)
        if has_work(daemon, workunit, results, now)
    ]
    for row in results:
        if row.server_state == ServerState.UNSENT and not workunit.error_mask:
            events.append((JobEvent.SEND, row.instance))
        if row.server_state == ServerState.IN_PROGRESS:
            events.append((JobEvent.EXPIRE, row.instance))
        if row.server_state == ServerState.IN_PROGRESS or may_report_late(row):
            reports = (
                JobEvent.RIGHT,
                JobEvent.WRONG,
                JobEvent.GARBAGE,
                JobEvent.NO_FILE,
                JobEvent.ERROR,
            )
            events += [(event, row.instance) for event in reports]
    return events


def may_report_late(row: Result) -> bool:
    return row.server_state == ServerState.OVER and row.report_deadline < NEVER


def test_table_matches_rules(seed: int) -> None:
    generator = random.Random(seed)
    table = StateTable(SEPARATE_PASSES)
    for _ in range(75):
        reference = ReferenceJob()
        state = table.creation(TEMPLATE).new_state
        for _ in range(60):
            events = possible_events(reference.workunit, reference.results, reference.now)
            if not events:
                break
            event, number = generator.choice(events)
            reference.apply(event, number)
            apply_instant_passes(reference)
            state = state.after(event, number).new_state
            # The simulator may queue a job twice for one daemon.  The second pass must then find
            # nothing to do, so no daemon may be due again right after its own pass.
            assert event not in state.daemons_due
            in_table = without_times(state.workunit, state.results, 0.0)
            assert in_table == without_times(reference.workunit, reference.results, reference.now)
            work = [
                has_work(daemon, reference.workunit, reference.results, reference.now)
                for daemon in DAEMONS
            ]
            assert [n in state.daemons_due for n in range(len(DAEMONS))] == work


def test_instant_daemons_settle_immediately(seed: int) -> None:
    generator = random.Random(seed)
    table = StateTable(INSTANT_DAEMONS)
    for _ in range(50):
        reference = ReferenceJob()
        change = table.creation(TEMPLATE)
        reference.workunit, reference.results, _ = settle(
            reference.workunit, reference.results, reference.now, valid=is_usable
        )
        for _ in range(30):
            events = possible_events(reference.workunit, reference.results, reference.now)
            if not events:
                break
            event, number = generator.choice(events)
            reference.apply(event, number)
            reference.workunit, reference.results, outcomes = settle(
                reference.workunit, reference.results, reference.now, valid=is_usable
            )
            change = change.new_state.after(event, number)
            state = change.new_state
            in_table = without_times(state.workunit, state.results, 0.0)
            assert in_table == without_times(reference.workunit, reference.results, reference.now)
            assert (change.assimilation is not None) == bool(outcomes)
            assert not state.daemons_due


@pytest.mark.parametrize("quorum", [1, 2, 3])
def test_change_lists_instances_verdicts_and_outcome(quorum: int) -> None:
    table = StateTable(INSTANT_DAEMONS)
    first = table.creation(JobTemplate(min_quorum=quorum))
    assert first.new_instances == tuple(range(quorum))
    state = first.new_state
    for instance in range(quorum):
        assert state.unsent == tuple(range(instance, quorum))
        state = state.after(JobEvent.SEND, instance).new_state
    for instance in range(quorum):
        change = state.after(JobEvent.RIGHT, instance)
        state = change.new_state
    assert change.verdicts == tuple((instance, True) for instance in range(quorum))
    assert change.assimilation is not None and change.assimilation.output == RIGHT_OUTPUT
    again = state.after(JobEvent.RIGHT, 0)
    assert again.is_report_ignored and again.new_state is state


def test_transitions_are_cached() -> None:
    table = StateTable(SEPARATE_PASSES)
    state = table.creation(JobTemplate()).new_state
    assert state.after(JobEvent.TRANSITION) is state.after(JobEvent.TRANSITION)
    other = table.creation(JobTemplate(flops=1.0, priority=3))
    assert other.new_state is state
