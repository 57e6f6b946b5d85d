"""A lazily built state machine for workunits, which caches BOINC's rules for the simulator.

The rules in :mod:`pyboinc.project` use the time only to detect missed deadlines.  The simulator
treats a missed deadline as an explicit event, so times and names can be dropped from a workunit's
database rows.  That leaves a few hundred distinct *states*.  The rules run once per pair of state
and event, and the resulting change is cached.

In a state's rows, every time is either 0 (reached) or NEVER.  Outputs are replaced by labels: all
right outputs are equal, and every wrong output is unique.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from enum import IntEnum
from typing import Any, Final, NamedTuple

from pyboinc.project import (
    DEFAULT_ORDER,
    NEVER,
    AbortRequest,
    Assimilation,
    ClientState,
    Daemon,
    Outcome,
    Output,
    Report,
    Result,
    Results,
    ServerState,
    ValidateState,
    Workunit,
    abort_request,
    assimilate,
    cancel,
    delete_files,
    expire,
    has_work,
    may_send,
    reissue,
    report,
    send,
    settle,
    transition,
    validate,
)
from pyboinc.project.states import result_columns, workunit_columns


class Event(IntEnum):
    """What can happen to a workunit.

    Each event comes with a number: the instance number, unless stated otherwise.
    """

    SEND = 0
    RIGHT = 1
    """Reported with the right output."""
    WRONG = 2
    """Reported with a wrong output, which equals no other."""
    GARBAGE = 3
    """Reported with an output that can not be used."""
    NO_FILE = 4
    """Reported as a success, without a file."""
    ERROR = 5
    """Reported as a client error."""
    UPLOAD_FAILED = 6
    """Reported as a client error because its file could not be uploaded."""
    ABORTED = 7
    """Reported as aborted by the volunteer."""
    EXPIRE = 8
    """The instance's deadline passes."""
    DAEMON_PASS = 9
    """A daemon processes the workunit.  The number is the daemon's index in DAEMONS."""
    REPLICATE = 10
    """Adaptive replication requires several hosts.  The number says how many."""
    CANCEL = 11
    """The workunit is cancelled.  The number is unused (0)."""
    REISSUE = 12
    """The finished workunit is run again.  The number is unused (0)."""


FIRST_ERROR: Final = 5
"""Report events from this value up are client errors.  An int is faster than an enum member."""
assert int(Event.ERROR) == FIRST_ERROR

RIGHT_OUTPUT, UNUSABLE_OUTPUT = "right", "garbage"
"""Labels of outputs; a wrong one is ("wrong", instance)."""

DAEMONS = DEFAULT_ORDER


class StateChange:
    """What an event does to a workunit.

    ``new_instances`` lists the numbers of newly created instances.  ``verdicts`` lists ``(instance,
    is_valid)`` for each new or revised verdict of the validator.  ``assimilation`` is the
    workunit's outcome, if it just got one.  ``has_effects`` is true if any of these three is
    present. ``is_report_ignored`` is true if the server ignored a report.
    """

    __slots__ = (
        "assimilation",
        "has_effects",
        "is_report_ignored",
        "new_instances",
        "new_state",
        "verdicts",
    )

    def __init__(
        self,
        new_state: WorkunitState,
        new_instances: tuple[int, ...],
        verdicts: tuple[tuple[int, bool], ...],
        assimilation: Assimilation | None,
        is_report_ignored: bool,
    ) -> None:
        self.new_state = new_state
        self.new_instances = new_instances
        self.verdicts = verdicts
        self.assimilation = assimilation
        self.is_report_ignored = is_report_ignored
        self.has_effects = bool(new_instances or verdicts or assimilation is not None)


class WorkunitState:
    """The state of a workunit: its rows without times, hosts and names.

    ``changes[event][number]`` caches the results of :meth:`after`.  ``unsent`` lists the instances
    that may be sent, and ``unneeded`` those that clients should abort if not yet started.
    ``daemons_due`` lists the daemons with work to do, as indices into DAEMONS.
    """

    __slots__ = ("_table", "changes", "daemons_due", "results", "unneeded", "unsent", "workunit")

    def __init__(self, workunit: Workunit, results: Results, table: StateTable) -> None:
        self.workunit = workunit
        self.results = results
        self._table = table
        self.changes: list[dict[int, StateChange]] = [{} for _ in range(len(Event))]
        sendable = results if may_send("", workunit, results) else ()
        self.unsent = tuple(
            row.instance for row in sendable if row.server_state == ServerState.UNSENT
        )
        self.unneeded = tuple(
            row.instance for row in results if abort_request(workunit, row) is not AbortRequest.NONE
        )
        self.daemons_due = tuple(
            number
            for number, daemon in enumerate(DAEMONS)
            if has_work(daemon, workunit, results, 0.0)
        )

    def after(self, event: int, number: int) -> StateChange:
        """Return the change that an event causes in this state, computing it on first use."""
        change = self.changes[event].get(number)
        if change is None:
            change = self._table.compute_change(self, event, number)
            self.changes[event][number] = change
        return change


class _Rows(NamedTuple):
    """A workunit's rows after an event, and the event's side effects."""

    workunit: Workunit
    results: Results
    assimilation: Assimilation | None = None
    is_report_ignored: bool = False


class StateTable:
    """Interns all workunit states seen so far.  With *instant_daemons*, daemons act immediately."""

    def __init__(self, instant_daemons: bool = False) -> None:
        self._instant_daemons = instant_daemons
        self._states: dict[Any, WorkunitState] = {}

    def first_change(self, workunit: Workunit) -> StateChange:
        """Return the change that creates *workunit*, with its first state and any instances."""
        return self._change_to(_Rows(_without_name(workunit), ()), results_before=())

    def compute_change(self, state: WorkunitState, event: int, number: int) -> StateChange:
        """Apply the rules to see what an event does to a workunit in *state*."""
        rows = _apply_event(state.workunit, state.results, event, number)
        return self._change_to(rows, state.results)

    def _change_to(self, rows: _Rows, results_before: Results) -> StateChange:
        workunit, results, assimilation, is_report_ignored = rows
        if self._instant_daemons:
            workunit, results, assimilations = settle(workunit, results, 0.0, valid=_is_usable)
            assimilation = assimilations[-1] if assimilations else assimilation
        workunit, results = _skip_idle_passes(*_without_times(workunit, results))
        return StateChange(
            self._find_state(workunit, results),
            tuple(row.instance for row in results[len(results_before) :]),
            _new_verdicts(results_before, results),
            assimilation,
            is_report_ignored,
        )

    def _find_state(self, workunit: Workunit, results: Results) -> WorkunitState:
        """Return the unique state with these rows, creating it if necessary."""
        key = workunit_columns(workunit), *map(result_columns, results)
        state = self._states.get(key)
        if state is None:
            state = self._states[key] = WorkunitState(workunit, results, self)
        return state


def _skip_idle_passes(workunit: Workunit, results: Results) -> tuple[Workunit, Results]:
    """Apply at once the daemon passes whose timing is irrelevant, to save their events.

    This covers every pass over a permanently finished workunit, and any transitioner pass that
    changes nothing (an intervening event would schedule another pass anyway).
    """
    if workunit.delivered and all(_is_closed(row) for row in results):
        workunit, results, _ = settle(workunit, results, 0.0, valid=_is_usable)
        return _without_times(workunit, results)
    if workunit.transition_time <= 0.0:
        new_workunit, new_results = transition(workunit, results, 0.0)
        new_workunit.transition_time = 0.0
        if new_workunit == workunit and new_results == results:
            new_workunit.transition_time = NEVER
            return new_workunit, results
    return workunit, results


def _is_closed(row: Result) -> bool:
    """Return whether an instance is over and can't be revived by a late report."""
    return row.server_state == ServerState.OVER and row.outcome != Outcome.NO_REPLY


def _without_name(workunit: Workunit) -> Workunit:
    """Return a copy without name, batch and priority, which do not affect its states."""
    return replace(workunit, id=0, name="", batch=0, priority=0, transition_time=0.0)


def _apply_event(workunit: Workunit, results: Results, event: int, number: int) -> _Rows:
    """Apply the project's rule for an event."""
    if event == Event.SEND:
        return _Rows(*send(workunit, results, number, "", 0.0))
    if event == Event.EXPIRE:
        return _Rows(*expire(workunit, results, (number,), 0.0))
    if event == Event.DAEMON_PASS:
        return _run_daemon(DAEMONS[number], workunit, results)
    if event == Event.REPLICATE:
        return _Rows(_with_target(workunit, number), results)
    if event == Event.CANCEL:
        return _Rows(*cancel(workunit, results, 0.0))
    if event == Event.REISSUE:
        return _Rows(*reissue(workunit, results, 0.0))
    workunit, results, ignored = report(workunit, results, client_report(event, number), 0.0)
    return _Rows(workunit, results, is_report_ignored=bool(ignored))


def _run_daemon(daemon: Daemon, workunit: Workunit, results: Results) -> _Rows:
    if daemon is Daemon.TRANSITIONER:
        return _Rows(*transition(workunit, results, 0.0))
    if daemon is Daemon.VALIDATOR:
        return _Rows(*validate(workunit, results, 0.0, valid=_is_usable))
    if daemon is Daemon.ASSIMILATOR:
        workunit, assimilation = assimilate(workunit, results, 0.0)
        return _Rows(workunit, results, assimilation)
    return _Rows(*delete_files(workunit, results))


def client_report(event: int, instance: int) -> Report:
    """Build the client report that corresponds to *event*."""
    outputs: dict[int, Output] = {
        Event.RIGHT: RIGHT_OUTPUT,
        Event.WRONG: ("wrong", instance),
        Event.GARBAGE: UNUSABLE_OUTPUT,
        Event.NO_FILE: None,
    }
    if event in outputs:
        return Report.success(instance, outputs[event])
    if event == Event.ABORTED:
        return Report.abort(instance)
    if event == Event.UPLOAD_FAILED:
        return Report.error(instance, 0, ClientState.UPLOAD_FAILED)
    return Report.error(instance)


def _with_target(workunit: Workunit, instances: int) -> Workunit:
    """Raise the quorum from one to *instances*, and wake the transitioner.

    BOINC ``sched/sched_send.cpp``, ``add_result_to_reply()``: target and quorum become the
    application's ``target_nresults``.
    """
    return replace(workunit, target_nresults=instances, min_quorum=instances, transition_time=0.0)


def _is_usable(output: Output) -> bool:
    return output is not None and output != UNUSABLE_OUTPUT


def _new_verdicts(before: Results, after: Results) -> tuple[tuple[int, bool], ...]:
    """Return ``(instance, is_valid)`` for each verdict in *after* that is not in *before*."""
    verdicts = (ValidateState.VALID, ValidateState.INVALID)
    earlier = {row.instance: row.validate_state for row in before}
    return tuple(
        (row.instance, row.validate_state == ValidateState.VALID)
        for row in after
        if row.validate_state in verdicts
        and row.outcome != Outcome.CLIENT_ERROR
        and earlier.get(row.instance) != row.validate_state
    )


def _without_times(workunit: Workunit, results: Sequence[Result]) -> tuple[Workunit, Results]:
    """Normalise the rows' times: 0 for times already reached, NEVER for future ones.

    The rules are applied at the time 0, so all times of sending and receiving are 0 already.
    """
    if 0.0 < workunit.transition_time < NEVER:
        workunit = replace(workunit, transition_time=NEVER)
    return workunit, tuple(map(_without_deadline, results))


def _without_deadline(row: Result) -> Result:
    is_awaited = row.server_state != ServerState.OVER and row.report_deadline > 0.0
    deadline = NEVER if is_awaited else 0.0
    return row if row.report_deadline == deadline else replace(row, report_deadline=deadline)
