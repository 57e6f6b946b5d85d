"""When a run with ``--slurm`` submits again, and when it gives up.  Slurm is replaced by a list."""

from __future__ import annotations

import json
import shlex
import sys
from contextlib import nullcontext
from itertools import count
from types import SimpleNamespace

import pytest

from pyboinc.errors import BackendError, ConfigurationError
from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.lab.clients import slurm
from pyboinc.lab.clients.lent_allocation import AllocationReport, RunOrder, Stage
from pyboinc.lab.clients.seats import Seat
from pyboinc.lab.clients.slurm import SlurmEntry
from pyboinc.lab.private import slurm_allocations
from pyboinc.lab.private.slurm_allocations import Allocations, Workload


class Bench:
    """*errors* has, by command, whether each of its next failures takes effect all the same."""

    def __init__(self, path, monkeypatch):
        self.paths = JobPaths(path).private_lab
        self.queue = {}
        self.cancelled = []
        self.shown = []
        self.options = []
        self.query_times = []
        self.errors = {"sbatch": [], "squeue": [], "scancel": []}
        self.while_submitting = lambda on_delay: None
        self.now = 0.0
        self._numbers = count(1)
        monkeypatch.setenv("XDG_CACHE_HOME", str(path / "cache"))
        monkeypatch.setattr(slurm, "submit", self._submit)
        monkeypatch.setattr(slurm, "list_allocations", self._list)
        monkeypatch.setattr(slurm, "cancel", self._cancel)
        clock = SimpleNamespace(monotonic=lambda: self.now, sleep=lambda seconds: None)
        monkeypatch.setattr(slurm_allocations, "time", clock)
        self.begin_run()

    def begin_run(self):
        order = RunOrder([], "", "", None)
        self.allocations = Allocations(self.paths, "", order, self.paths.start / "a.sh", self._show)

    def _show(self, text, is_trouble):
        self.shown.append(text)

    def _fail_if_planned(self, command, take_effect=lambda: None):
        if self.errors[command]:
            if self.errors[command].pop(0):
                take_effect()
            raise BackendError(f"{command} says: Socket timed out")

    def _submit(self, script, options, on_delay):
        def add():
            number = str(next(self._numbers))
            self.queue[number] = SlurmEntry(*[number] * 3, "PENDING", "", "Priority", str(script))
            return number

        self.options.append(options)
        self.while_submitting(on_delay)
        self._fail_if_planned("sbatch", add)
        return add()

    def _list(self):
        self.query_times.append(self.now)
        self._fail_if_planned("squeue")
        return list(self.queue.values())

    def _cancel(self, submissions):
        if submissions:
            self._fail_if_planned("scancel")
            self.cancelled += submissions

    def end(self, state, **report):
        number = max(self.queue)
        self.queue[number] = self.queue[number]._replace(state=state, node="node1")
        if report:
            text = json.dumps(AllocationReport(node="node1", seat="slurm-1", **report))
            (self.paths.slurm / f"{number}.json").write_text(text)

    def add_element(self, state, node):
        number = str(next(self._numbers))
        self.queue[number] = self.queue["1"]._replace(id=number, state=state, node=node)

    def review(self, unfinished=5, finished=0):
        """Return what the reviews return up to the next query, or in a minute."""
        killed = set()
        query_count = len(self.query_times)
        submission_count = len(self.options)
        for _ in range(60):
            self.now += 1
            killed |= self.allocations.review(Workload(unfinished, finished))
            if (len(self.query_times), len(self.options)) != (query_count, submission_count):
                break
        return killed


@pytest.fixture
def bench(tmp_path, monkeypatch):
    return Bench(tmp_path, monkeypatch)


def test_nothing_is_submitted_without_work(bench):
    bench.review(unfinished=0)
    assert bench.queue == {}


def test_pending_allocation_is_shown_once_with_its_reason(bench):
    for _ in range(3):
        bench.review()
    assert bench.shown == ["submitted to Slurm as 1", "Slurm: 1 is pending (Priority)"]


@pytest.mark.parametrize("reason", ["PartitionTimeLimit", "QOSMaxWallDurationPerJobLimit"])
def test_allocation_that_asks_for_too_much_time_gets_a_next_step(bench, reason):
    bench.review()
    bench.queue["1"] = bench.queue["1"]._replace(reason=reason)
    for _ in range(3):
        bench.review()
    _, warning = bench.shown
    assert f"1 is pending ({reason})" in warning and "less time with -t" in warning


@pytest.mark.parametrize(
    ("state", "report", "finished"),
    [
        ("COMPLETED", {"stage": Stage.OUT_OF_TIME}, 1),
        ("COMPLETED", {"stage": Stage.OUT_OF_TIME, "checkpoints": ["a"]}, 0),
        ("TIMEOUT", {"stage": Stage.WORKING}, 1),
    ],
)
def test_next_round_follows_progress_but_not_a_standstill(bench, state, report, finished):
    bench.review()
    bench.end(state, **report)
    bench.review(finished=finished)
    bench.review(finished=finished)
    assert list(bench.queue) == ["1", "2"]
    bench.end(state, **report)
    with pytest.raises(BackendError):
        bench.review(finished=finished)


@pytest.mark.parametrize(
    ("state", "report", "text"),
    [
        ("COMPLETED", {"stage": Stage.OUT_OF_TIME, "has_lost_work": True}, "more time with -t"),
        ("COMPLETED", {"stage": Stage.IDLE}, "no waiting job fits"),
        ("CANCELLED", {}, "have ended (CANCELLED)"),
    ],
)
def test_round_without_progress_ends_the_run_with_its_cause(bench, state, report, text):
    bench.review()
    bench.end(state, **report)
    with pytest.raises(BackendError) as error:
        bench.review()
    assert text in " ".join([*bench.shown, str(error.value)]) and len(bench.queue) == 1


@pytest.mark.parametrize(
    ("state", "report", "log", "text"),
    [
        ("FAILED", {"stage": Stage.FAILED, "cause": "no route"}, "", "node1: not used: no route"),
        (
            "FAILED",
            {},
            None,
            "node1: not used: it wrote no log, so it may lack the job directory /",
        ),
        ("FAILED", {}, "exec: not found", f"node1: not used: your Python, {sys.executable}"),
        ("NODE_FAIL", {}, None, "have ended (NODE_FAIL)"),
        ("PREEMPTED", {"stage": Stage.WORKING}, "", "have ended (PREEMPTED)"),
    ],
)
def test_run_ends_only_at_the_third_failure(bench, state, report, log, text):
    def fail(number):
        bench.review()
        bench.end(state, **report)
        if log is not None:
            (bench.paths.slurm / f"{number}.log").write_text(log)
        bench.review()

    fail(1)
    fail(2)
    with pytest.raises(BackendError) as error:
        fail(3)
    assert " ".join([*bench.shown, str(error.value)]).count(text) == 1
    assert list(bench.queue) == ["1", "2", "3"]


@pytest.mark.parametrize(
    ("state", "node", "text"),
    [
        ("PENDING", "", "allocation 1: not used: Slurm no longer lists it, and it was not seen to"),
        ("FAILED", "", "allocation 1: not used: Slurm lists it as FAILED (Priority), and it was"),
        ("RUNNING", "node1", "node1: not used: it wrote no log"),
    ],
)
def test_disk_is_blamed_only_if_the_allocation_was_seen_to_start(bench, state, node, text):
    bench.review()
    bench.queue["1"] = bench.queue["1"]._replace(state=state, node=node)
    bench.review()
    bench.queue.clear()
    bench.review()
    bench.review()
    (line,) = [line for line in bench.shown if "not used" in line]
    assert line.startswith(text)


def test_words_of_a_waiting_sbatch_are_shown_once_and_hold_until_it_succeeds(bench):
    errors = []

    def complain(on_delay):
        on_delay("sbatch says: retrying")
        errors.append(bench.allocations.sbatch_error)

    bench.while_submitting = complain
    bench.errors["sbatch"] = [False]
    for _ in range(3):
        bench.review()
        errors.append(bench.allocations.sbatch_error)
    waiting, failed = "sbatch says: retrying", "sbatch says: Socket timed out"
    assert errors == [waiting, failed, failed, waiting, ""]
    assert bench.shown == [f"{waiting}; waiting for it", "submitted to Slurm as 1"]


def test_bad_node_is_avoided_unless_slurm_refuses_that(bench):
    bench.review()
    bench.end("FAILED")
    for _ in range(5):
        bench.add_element("FAILED", "node1")
    bench.errors["sbatch"] = [False]
    for _ in range(4):
        bench.review()
    assert [options.strip() for options in bench.options] == ["", "--exclude=node1", ""]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("-c 2", "--exclude=node1 -c 2"),
        ("--exclusive", "--exclude=node1 --exclusive"),
        ("-c 2 --exclude=gpu1", "--exclude=node1 -c 2 --exclude=node1,gpu1"),
        ("--exclude gpu1", "--exclude=node1 --exclude node1,gpu1"),
        ("-x 'gpu[1-2]' -c 2", "--exclude=node1 -x node1,gpu[1-2] -c 2"),
        ("-xgpu1", "--exclude=node1 -xnode1,gpu1"),
        ("-x ./nodes.txt", "--exclude=node1 -x ./nodes.txt"),
    ],
)
def test_bad_node_joins_those_that_the_user_excludes(options, expected):
    assert shlex.split(slurm.excluding({"node1"}, options)) == expected.split()


@pytest.mark.parametrize(("nodes", "gives_up"), [("aaaa", False), ("ab", False), ("abc", True)])
def test_pending_allocation_keeps_its_place_unless_several_nodes_fail(bench, nodes, gives_up):
    bench.review()
    for node in nodes:
        bench.add_element("FAILED", node)
    with pytest.raises(BackendError, match="several") if gives_up else nullcontext():
        bench.review()
    assert len(bench.options) == 1 and not bench.cancelled


@pytest.mark.parametrize("takes_effect", [False, True])
@pytest.mark.parametrize("failed_queries", [0, 2])
def test_failed_sbatch_leads_to_one_allocation(bench, takes_effect, failed_queries):
    bench.errors |= {"sbatch": [takes_effect], "squeue": [False] * failed_queries}
    for _ in range(7):
        bench.review()
    assert bench.shown == ["submitted to Slurm as 1", "Slurm: 1 is pending (Priority)"]
    assert list(bench.queue) == ["1"]


def test_submission_that_a_returning_controller_lists_late_is_not_repeated(bench):
    bench.errors |= {"sbatch": [True], "squeue": [False]}
    bench.review()
    late = bench.queue.popitem()
    bench.review()
    bench.review()
    bench.queue.update([late])
    bench.review()
    assert len(bench.options) == 1 and bench.shown[0] == "submitted to Slurm as 1"


def test_options_are_blamed_at_the_third_refusal(bench):
    bench.errors["sbatch"] = [False] * 3
    for _ in range(5):
        bench.review()
    with pytest.raises(ConfigurationError, match="check the options"):
        bench.review()


def test_refused_submission_that_slurm_lists_as_failed_is_no_allocation(bench):
    bench.errors["sbatch"] = [True] * 3
    for _ in range(5):
        bench.review()
        for number, entry in bench.queue.items():
            bench.queue[number] = entry._replace(state="FAILED", reason="BadConstraints")
    with pytest.raises(ConfigurationError, match=r"sbatch says: .* check the options"):
        bench.review()
    assert not bench.shown


def test_allocation_of_a_failed_sbatch_is_cancelled_despite_further_failures(bench):
    bench.errors = {"sbatch": [True], "squeue": [False], "scancel": [False]}
    bench.review()
    bench.allocations.cancel()
    assert bench.cancelled == ["1"] and not bench.shown


def test_controller_is_asked_once_a_minute_while_nothing_changes(bench):
    for _ in range(6):
        bench.review()
    assert [time - 1 for time in bench.query_times] == [3, 18, 78, 138, 198]


def test_allocation_has_ended_once_it_is_missing_from_two_answers(bench):
    seat = Seat.claim("project", "1")
    bench.review()
    bench.end("RUNNING", stage=Stage.WORKING)
    bench.review()
    bench.queue.clear()
    assert [bench.review(finished=1), bench.review(finished=1)] == [set(), {seat.name}]
    assert not Seat.holders()


@pytest.mark.parametrize("state", ["NODE_FAIL", "PENDING"])
def test_seat_of_a_killed_or_requeued_allocation_is_named_once(bench, state):
    bench.review()
    bench.end(state, stage=Stage.WORKING)
    assert [bench.review(finished=1), bench.review(finished=1)] == [{"slurm-1"}, set()]


def test_next_run_cancels_only_its_own_leftovers(bench):
    bench.review()
    bench.queue["9"] = SlurmEntry("9", "9", "9", "RUNNING", "node1", "None", "/home/ann/other.sh")
    bench.begin_run()
    assert bench.cancelled == ["1"]


def test_result_that_no_client_could_report_counts_as_progress(bench):
    bench.review()
    bench.paths.call_logs.mkdir()
    (bench.paths.call_logs / "1_0_0.99").write_bytes(b"a record")
    bench.end("COMPLETED", stage=Stage.OUT_OF_TIME, has_lost_work=True)
    bench.review()
    bench.review()
    assert list(bench.queue) == ["1", "2"]
