"""Tests how a served project groups short jobs, and what it makes of a group's outcomes."""

import re

import pytest
from job_hosts.fake_client import Report, names_in_reply
from servers import served_bench
from servers.served_bench import INPUT, ServedBench, output

from pyboinc.config.limits import MIN_ESTIMATED_FPOPS
from pyboinc.server.batch_database.trickles import load_for_job
from pyboinc.slave.group_format import FollowerReport, pack, unpack
from pyboinc.slave.seal import MAX_SEALED_BYTES, Seal

LEADER = "1_0_0"
SUCCESS = [("OVER", "SUCCESS")]
UNSENT = [("UNSENT", "INIT")]


@pytest.fixture
def bench(tmp_path, monkeypatch):
    monkeypatch.setattr(served_bench, "MAX_OUTPUT", MAX_SEALED_BYTES)
    return ServedBench(tmp_path)


def ended(position, stderr=b"", seconds=0.1, **fields):
    fields.setdefault("output", output(position + 1))
    return FollowerReport(position, Seal(stderr, seconds, seconds), **fields)


class Group:
    """The first task of a new client with one core."""

    def __init__(self, bench, jobs=4):
        bench.create(jobs)
        self.client = bench.client()
        answer = self.client.ask()
        self.files = re.findall(
            r"<name>(1_0_0_g\w+r[01])</name>.*?<xml_signature>\n(.*?)</xml_signature>",
            answer,
            re.DOTALL,
        )

    def end_leader(self, seconds=0.1):
        self.client.upload_sealed(LEADER, output(0) + Seal(b"", seconds, seconds).to_bytes())

    def upload(self, *reports, number=0, **lies):
        name, signature = self.files[number]
        data = pack(report.to_bytes() for report in reports)
        return self.client.upload(LEADER, data, **{"name": name, "xml_signature": signature} | lies)


def followers_of(bench, task):
    if "followers" not in task.files:
        return []
    name = task.files["followers"].rpartition("/")[2]
    return [job.details.sequence for job in bench.project.groups.find_file(name).followers]


@pytest.mark.parametrize("is_expected", [False, True])
def test_each_core_gets_an_equal_share(bench, is_expected):
    client = bench.client(cpus=2)
    if is_expected:
        client.ask()
        bench.reopen()
    bench.create(8)
    client.ask()
    groups = {name: followers_of(bench, task) for name, task in client.tasks.items()}
    assert groups == {"1_0_0": [1, 2, 3], "1_4_0": [5, 6, 7]}
    *_, secret, name = client.tasks[LEADER].files["followers"].split("/")
    assert unpack(bench.project.read_group_inputs(name, secret))[1:] == [INPUT] * 3
    assert bench.project.read_group_inputs(name, "0" * 32) is None


@pytest.mark.parametrize("limits", [{"memory": 2e8}, {"quorum": 2}, {"delay_bound": 9999}])
def test_only_jobs_that_are_alike_share_a_task(bench, limits):
    for each in {}, limits, {}:
        bench.create(1, **each)
    client = bench.client()
    client.ask()
    assert followers_of(bench, client.tasks[LEADER]) == [2]


@pytest.mark.parametrize(("fpops", "followers"), [(1e12, []), (MIN_ESTIMATED_FPOPS, [1, 2, 3])])
def test_jobs_that_are_estimated_to_be_long_are_not_grouped(bench, fpops, followers):
    """A master's own estimate has a minimum, which says only that its jobs are short."""
    bench.create(4, fpops=fpops)
    client = bench.client()
    client.ask()
    assert followers_of(bench, client.tasks[LEADER]) == followers


def test_each_follower_has_its_own_outcome_and_attempts(bench):
    group = Group(bench)
    group.end_leader()
    bench.jobs._clock_offset += 10
    failed = ended(1, b"ValueError: it fails\n", output=b"")
    for _ in range(2):  # a client may repeat an upload
        assert "<status>0</status>" in group.upload(ended(0, b"hello\n", seconds=3), failed)
    bench.reopen()
    assert (bench.path / "new/1_1.out").read_bytes() == output(1)
    execution = bench.jobs.store.find_job("1_1").executions[0]
    assert (execution.stderr, execution.elapsed) == ("hello\n", 3)
    assert [bench.states(sequence) for sequence in (1, 2, 3)] == [
        SUCCESS,
        [("OVER", "CLIENT_ERROR"), *UNSENT],
        UNSENT,
    ]
    bench.check()


@pytest.mark.parametrize(("line", "status"), [("ended by signal 11", 11), ("exit status 3", 3)])
def test_followers_exit_status_is_recorded(bench, line, status):
    Group(bench).upload(ended(0, f"\npyboinc: {line}\n".encode(), output=b""))
    assert bench.jobs.store.find_job("1_1").results[0].exit_status == status


def test_next_round_is_grouped_too(bench):
    group = Group(bench, jobs=2)
    group.end_leader()
    assert bench.project.groups.count_running() == 1
    group.upload(ended(0))
    assert bench.project.groups.count_running() == 0
    bench.create(3)
    group.client.ask()
    assert followers_of(bench, group.client.tasks["1_2_0"]) == [3, 4]


def test_promises_and_outcomes_count_although_the_server_has_restarted(bench):
    group = Group(bench)
    bench.reopen()
    assert len(bench.jobs.unsent) == 0
    group.upload(ended(0), ended(1))
    group.end_leader()
    bench.reopen()
    assert (bench.jobs.tally.done, len(bench.jobs.unsent)) == (3, 1)


def test_outcomes_of_replaced_code_are_ignored(bench):
    group = Group(bench)
    group.end_leader()
    bench.change_slave()
    group.upload(ended(0))
    assert bench.states(1) == UNSENT


def test_host_can_report_only_its_own_followers(bench):
    group = Group(bench, jobs=2)
    bench.create(2)
    assert "invalid signature" in group.upload(name=group.files[0][0].replace("_g1x", "_g7x"))
    group.upload(ended(1), ended(2))
    assert bench.states(2) == bench.states(3) == UNSENT


@pytest.mark.parametrize("data", [b"", b"\xff" * 9, pack([b"short"]), pack([pack([b""] * 4)])])
def test_malformed_outcomes_return_the_followers_to_the_queue(bench, data):
    group = Group(bench)
    name, signature = group.files[0]
    group.client.upload(LEADER, data + b"\0", name=name, xml_signature=signature)
    assert len(bench.jobs.unsent) == 3


def _fail_leader(bench, group):
    group.client.fail(LEADER)
    group.client.ask(seconds=0)


def _lose_task(bench, group):
    group.client.tasks.clear()
    group.client.ask(seconds=0)


def _fall_silent(bench, group):
    bench.jobs._clock_offset += 61
    bench.work.review()


def _end_long_leader(bench, group):
    group.end_leader(seconds=6)


def _leave(bench, group):
    group.end_leader()
    group.client.more = "<pyboinc_goodbye>1</pyboinc_goodbye>"
    group.client.ask()


@pytest.mark.parametrize(
    "event", [_fail_leader, _lose_task, _fall_silent, _end_long_leader, _leave]
)
def test_followers_that_do_not_run_go_to_others_without_a_trace(bench, event):
    group = Group(bench)
    assert len(bench.jobs.unsent) == 0
    event(bench, group)
    assert bench.jobs.unsent.take().result.name == "1_1_0"
    assert bench.states(3) == UNSENT


def test_leaders_time_decides_how_many_followers_stay_promised(bench):
    Group(bench, jobs=10).end_leader(seconds=5)
    assert bench.jobs.unsent.take().result.name == "1_3_0"


def test_later_host_gets_work_although_all_was_promised(bench):
    Group(bench, jobs=9)
    other = bench.client(cpid="2" * 32)
    other.ask()
    assert list(other.tasks) == ["1_5_0"]


def test_host_holds_two_groups_for_each_core(bench):
    group = Group(bench, jobs=1000)
    group.end_leader()
    for _ in range(3):
        group.client.ask()
    assert len(group.client.tasks) == 2


def test_long_follower_is_in_progress_until_its_outcome_arrives(bench):
    group = Group(bench, jobs=3)
    group.end_leader()
    group.upload(ended(0), FollowerReport(1))
    bench.reopen()
    group.client.trickles[1] = LEADER, "<variety>pyboinc</variety>\nearly"
    assert not re.search("<result>|abort", group.client.ask()), "it has not been lost"
    assert bench.states(2) == [("IN_PROGRESS", "INIT")]
    group.upload(ended(1, seconds=3600, trickle=b"<variety>pyboinc</variety>\nhi"), number=1)
    assert bench.states(2) == SUCCESS
    job_id = bench.jobs.store.find_job("1_2").workunit.id
    assert [each.text for each in load_for_job(bench.jobs.store, job_id)] == ["early", "hi"]
    bench.check()


def test_cancelled_long_follower_has_its_task_aborted(bench):
    group = Group(bench, jobs=2)
    group.end_leader()
    group.upload(FollowerReport(0))
    bench.jobs.cancel()
    assert list(names_in_reply(group.client.ask(), "result_abort")) == [LEADER]


def test_long_follower_that_has_gone_to_another_host_has_its_task_aborted(bench):
    group = Group(bench, jobs=2)
    group.end_leader()
    _fall_silent(bench, group)
    bench.client(cpid="2" * 32).ask()
    group.upload(FollowerReport(0))
    assert list(names_in_reply(group.client.ask(), "result_abort")) == [LEADER]
    group.client.ask()
    bench.reopen()
    assert bench.project.groups.long_followers == {}


def test_long_follower_is_sent_again_if_its_task_ends_without_it(bench):
    group = Group(bench, jobs=2)
    group.end_leader()
    group.upload(FollowerReport(0))
    group.client.reports.append(Report(LEADER, status=196, state=6))
    group.client.ask()
    assert list(group.client.tasks) == ["1_1_0"]
