"""Tests the policy daemon, which limits jobs per core and creates backup instances.

The tests use a stand-in BOINC project: a real database, in which ``world`` imitates BOINC's daemons
and hosts.  ``harness`` plays the master.  A *review* is one pass of the policy daemon.  When one
instance of a job succeeds, the other one is the *loser*.  Instance 2 of job 0 is written ``0_2``,
and is called ``pyb_1_0_2`` in the database.

The SQL uses BOINC's names and numbers, so a row of the table ``result`` is an instance.  Its
``server_state`` is 2 for unsent, 4 for in progress, and 5 for over.  Its ``outcome`` is 1 for
success, 3 for a client error, 4 for no reply, and 5 for not needed.  ``rpc_time`` is when a host
last contacted the scheduler, and ``opaque`` counts a workunit's backups.
"""

from __future__ import annotations

import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from boinc_project import mariadb
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn
from runs.cli_apps import run_cli
from servers.contract import BoincHarness

from pyboinc import codec
from pyboinc.backends import WITHDRAWN, Counts
from pyboinc.backends.boinc.configuration.job_limit import write_job_limit
from pyboinc.backends.boinc.database import Database
from pyboinc.backends.boinc.policy_daemon import PolicyDaemon
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.queries import hosts
from pyboinc.errors import ConfigurationError


class Scenario:
    """A batch of 20-second jobs at a project with three hosts.  Nothing runs in the background."""

    def __init__(self, harness: BoincHarness, database: Database) -> None:
        self.harness = harness
        self.world = harness.world
        self.root = harness.project.root
        self.select = harness.project.select
        self.execute = harness.project.execute
        self.database = database
        self.daemon = PolicyDaemon(Project(self.root, "pyboinc"), database)
        self.execute("delete from host where id>3")
        self.world.compute = lambda data: codec.encode(1)

    def submit(self, jobs: int, **limits: Any) -> None:
        self.harness.call(*range(jobs), fpops=20e9, **limits)
        self.harness.open()
        self.harness.submit()
        self.world.daemons()

    def review(self) -> None:
        self.daemon.review(time.time())
        self.world.daemons()

    def send(self, job: int, instance: int, host: int) -> None:
        """Mark an instance of a job as being in progress on *host*."""
        self.execute(
            "update result set server_state=4, hostid=%s, userid=%s, sent_time=unix_timestamp(), "
            "report_deadline=unix_timestamp()+9999 where name=%s",
            host,
            host,
            f"pyb_1_{job}_{instance}",
        )

    def report(self, job: int, instance: int, fate: str = "run") -> None:
        """Have a host report an instance, with a later time than all earlier reports.

        *fate* is "run" for a correct output, "garbage" for an unreadable one, or "error".
        """
        self.execute("update result set received_time=received_time-5 where received_time>0")
        self.world.report_late(f"pyb_1_{job}", instance, fate)
        self.world.daemons()

    def switch_off(self, host: int) -> None:
        """Make it look as if *host* was switched off 200 seconds ago."""
        self.execute("update host set rpc_time=rpc_time-200 where id=%s", host)
        self.execute("update result set sent_time=sent_time-200 where hostid=%s", host)

    def unsent(self) -> list[str]:
        rows = self.select("select name from result where server_state=2 order by name")
        return [name.removeprefix("pyb_1_") for (name,) in rows]

    def counts(self) -> Counts:
        backend: Any = self.harness.backend
        backend._session.watcher.scan_soon()
        while not backend._session.watcher.has_counted_all:
            backend.wait(0.01)
        return self.harness.backend.counts()

    def limit(self) -> int:
        """Return the limit of jobs per core that the daemon has written."""
        return int(re.findall(r"<jobs>(\d+)<", (self.root / "config_aux.xml").read_text())[-1])

    def back_up_one_job(self) -> None:
        """Have host 1 vanish with the only job, and host 2 take its backup."""
        self.submit(1)
        self.send(0, 0, host=1)
        self.switch_off(1)
        self.review()
        self.send(0, 1, host=2)
        self.review()


CreateScenario = Callable[..., Scenario]


@pytest.fixture
def create_scenario(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CreateScenario]:
    """Return a function that creates a :class:`Scenario`.

    It takes the project's kind of validator ("bitwise" or "script"), and the master's settings.
    """
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    with ExitStack() as stack:
        stack.callback(StandIn.close_all)

        def create(validator: str | None = None, **settings: Any) -> Scenario:
            harness = stack.enter_context(closing(BoincHarness(tmp_path / "job", **settings)))
            if validator:
                harness.project.set_up(validator=validator)
            login = Project(harness.project.root, "pyboinc").login
            return Scenario(harness, stack.enter_context(closing(Database(login))))

        yield create


def test_limit_follows_measured_times_and_shrinks_near_the_end(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_scenario()
    scenario.submit(30)
    scenario.review()
    assert scenario.limit() == 6  # half of the 200 s that three cores need for the queue
    scenario.send(0, 0, host=1)
    scenario.report(0, 0)
    scenario.execute("update result set elapsed_time=100, sent_time=sent_time-100 where outcome=1")
    scenario.review()
    assert scenario.limit() == 2
    scenario.execute("update result set server_state=5, outcome=5 where server_state=2 limit 28")
    scenario.daemon.review(time.time())
    assert scenario.limit() == 1


@pytest.mark.parametrize(("delay_bound", "limit"), [(86400, 2), (900, 1)])
def test_core_may_queue_a_job_of_minutes_unless_its_deadline_is_near(
    create_scenario: CreateScenario, delay_bound: int, limit: int
) -> None:
    scenario = create_scenario()
    scenario.submit(30, delay_bound=delay_bound)
    scenario.send(0, 0, host=1)
    scenario.report(0, 0)
    scenario.execute("update result set elapsed_time=600, sent_time=sent_time-600 where outcome=1")
    scenario.send(1, 0, host=1)
    scenario.review()
    assert scenario.limit() == limit


def test_limit_per_core_shrinks_if_each_job_occupies_several(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_scenario()
    scenario.harness.project.set_up(cores=2)
    scenario.execute("update host set p_ncpus=2")
    scenario.submit(30)
    scenario.review()
    assert scenario.limit() == 3  # a host runs one job at a time, and may hold six


@pytest.mark.parametrize(("idle_cores", "backups"), [(1, []), (2, ["0_1"])])
def test_backup_is_made_only_for_a_host_with_the_cores_of_a_job(
    create_scenario: CreateScenario, idle_cores: int, backups: list[str]
) -> None:
    scenario = create_scenario()
    scenario.harness.project.set_up(cores=2)
    scenario.execute("update host set p_ncpus=if(id=1, 2, %s)", idle_cores)
    scenario.submit(1)
    scenario.send(0, 0, host=1)
    scenario.switch_off(1)
    scenario.review()
    assert scenario.unsent() == backups


def test_job_that_waits_behind_a_long_one_gets_a_backup(create_scenario: CreateScenario) -> None:
    scenario = create_scenario()
    scenario.submit(2)
    scenario.send(0, 0, host=1)
    scenario.send(1, 0, host=1)
    scenario.execute("update result set sent_time=sent_time-1000")
    scenario.review()
    assert scenario.unsent() == ["0_1", "1_1"]


@pytest.mark.parametrize("loser", ["absent", "aborted", "timed out", "error", "run"])
def test_backup_wins_once_and_loser_is_not_counted_as_retry(
    create_scenario: CreateScenario, loser: str
) -> None:
    scenario = create_scenario()
    scenario.back_up_one_job()
    assert scenario.unsent() == []
    scenario.report(0, 1)
    if loser == "timed out":
        scenario.execute("update result set received_time=0 where server_state=4")
        scenario.execute("update result set server_state=5, outcome=4 where server_state=4")
    elif loser != "absent":
        scenario.report(0, 0, "run" if loser == "run" else "error")
    if loser == "aborted":
        scenario.execute("update result set exit_status=202 where outcome=3")  # aborted by project
    scenario.review()
    assert scenario.counts() == Counts(total=1, done=1, backups=1)
    assert (list(scenario.harness.backend.retried()), scenario.harness.backend.first_errors) == (
        [],
        [],
    )
    outcomes = [attempt.outcome for attempt in scenario.harness.backend.describe("1_0")]
    assert outcomes == ["success" if loser == "run" else WITHDRAWN, "success"]
    assert list(scenario.harness.outcomes().values()) == [1]


def test_instance_that_fails_is_not_replaced_while_its_backup_runs(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_scenario()
    scenario.back_up_one_job()
    scenario.report(0, 0, "error")
    assert scenario.unsent() == []
    scenario.report(0, 1, "error")  # max_errors is 1, and the backup does not count against it
    assert scenario.unsent() == ["0_2"]
    assert (scenario.counts().retries, scenario.counts().failed) == (1, 0)


def test_restarted_master_keeps_the_limits_that_backups_raised(
    create_scenario: CreateScenario,
) -> None:
    """A backup adds one to its job's limits on instances, also after ``max_errors`` changes."""
    scenario = create_scenario()
    scenario.back_up_one_job()
    query = "select max_error_results, max_total_results, max_success_results from workunit"
    assert scenario.select(query) == [(2, 13, 13)]
    scenario.harness.directory.run_record.limits["max_errors"] = 3
    scenario.harness.open()
    scenario.harness.submit()
    assert scenario.select(query) == [(4, 15, 15)]


@pytest.mark.parametrize("max_backups", [0, 1, 2])
def test_max_backups_of_the_batch_bounds_extra_work(
    create_scenario: CreateScenario, max_backups: int
) -> None:
    scenario = create_scenario(max_backups=max_backups)
    scenario.execute(
        "insert into host (userid, rpc_time, domain_name, os_name) values (3, %s, '', '')",
        time.time(),
    )
    scenario.submit(1)
    for host in (1, 2, 3):
        scenario.send(0, host - 1, host)
        scenario.switch_off(host)
        scenario.review()
        scenario.review()
    assert scenario.select("select count(*) from result") == [(1 + max_backups,)]


def test_no_backup_while_a_job_of_another_app_waits(create_scenario: CreateScenario) -> None:
    scenario = create_scenario()
    scenario.submit(2)
    scenario.execute("update workunit set appid=99 where name='pyb_1_1'")
    scenario.send(0, 0, host=1)
    scenario.switch_off(1)
    scenario.review()
    assert scenario.unsent() == ["1_0"]
    scenario.send(1, 0, host=2)
    scenario.review()
    assert scenario.unsent() == ["0_1"]


def test_job_that_no_host_can_take_does_not_block_backups(create_scenario: CreateScenario) -> None:
    scenario = create_scenario(max_errors=5)
    scenario.submit(2)
    scenario.send(0, 0, host=1)
    scenario.switch_off(1)
    for instance, host in enumerate((2, 3)):
        scenario.send(1, instance, host)
        scenario.report(1, instance, "error")
    scenario.review()
    assert scenario.unsent() == ["0_1", "1_2"]


def test_no_backup_without_a_computing_host(create_scenario: CreateScenario) -> None:
    scenario = create_scenario()
    scenario.submit(1)
    scenario.send(0, 0, host=1)
    for host in (1, 2, 3):
        scenario.switch_off(host)
    scenario.review()
    assert (scenario.unsent(), scenario.limit()) == ([], 1)


@pytest.mark.parametrize(("active_fraction", "backups"), [(1.0, 0), (0.999931, 3)])
def test_suspended_host_loses_all_its_jobs(
    create_scenario: CreateScenario, active_fraction: float, backups: int
) -> None:
    """Each job of a host that keeps in contact, but does not compute, gets a backup.

    ``active_frac`` is the share of its time in which a host computes, as its client reports it.  It
    falls from 1 to 0.999931 if the host computes nothing for a minute.
    """
    scenario = create_scenario()
    scenario.submit(3)
    for job in range(3):
        scenario.send(job, 0, host=1)
    scenario.execute("update host set rpc_time=rpc_time-60 where id=1")
    scenario.review()
    scenario.execute(
        "update host set rpc_time=rpc_time+60, active_frac=%s where id=1", active_fraction
    )
    scenario.review()
    assert len(scenario.unsent()) == backups


def test_hosts_get_time_to_come_back_after_an_outage_of_the_server(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_scenario()
    scenario.submit(1)
    scenario.send(0, 0, host=1)
    for host in (1, 2, 3):
        scenario.switch_off(host)
    scenario.review()
    scenario.execute("update host set rpc_time=unix_timestamp() where id=2")
    scenario.review()
    assert scenario.unsent() == []
    scenario.execute("update host set rpc_time=rpc_time+700 where id=2")
    scenario.daemon.review(time.time() + 700)
    scenario.world.daemons()
    assert scenario.select("select opaque from workunit") == [(1,)]


def test_host_that_vanishes_after_it_has_come_back_from_an_outage_is_not_awaited(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_scenario()
    scenario.submit(1)
    scenario.execute("update host set rpc_time=rpc_time-1000")
    scenario.daemon.note_interruption()
    scenario.daemon.review(time.time() - 400)
    scenario.execute("update host set rpc_time=unix_timestamp()")
    scenario.send(0, 0, host=1)
    scenario.switch_off(1)
    scenario.review()
    assert scenario.unsent() == ["0_1"]


@pytest.mark.parametrize(("held", "backups"), [(2, 0), (4, 1)])
def test_cores_that_a_host_does_not_fill_are_not_idle(
    create_scenario: CreateScenario, held: int, backups: int
) -> None:
    """Host 2 has four cores, and takes *held* jobs although more are waiting.

    If it takes only two, its owner must have limited it to two cores.  In the end it holds two
    jobs, so it has room for a backup only if it took four.
    """
    scenario = create_scenario()
    scenario.execute("delete from host where id=3")
    scenario.execute("update host set p_ncpus=4 where id=2")
    scenario.harness.call(*range(6), fpops=200e9)
    scenario.submit(0)
    scenario.review()
    for job in range(held):
        scenario.send(job, 0, host=2)
    scenario.review()
    scenario.send(5, 0, host=1)
    scenario.switch_off(1)
    scenario.harness.backend.withdraw([2, 3, 4])
    scenario.execute("update result set server_state=5 where name in ('pyb_1_2_0', 'pyb_1_3_0')")
    scenario.review()
    assert len(scenario.unsent()) == backups


def test_idle_host_is_found_among_many(
    create_scenario: CreateScenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each review reads one page of hosts.  With one host per page, the third finds host 3."""
    monkeypatch.setattr(hosts, "HOSTS_PER_PAGE", 1)
    scenario = create_scenario()
    scenario.submit(1)
    scenario.send(0, 0, host=1)
    scenario.execute("update result set sent_time=sent_time-900")
    scenario.switch_off(2)
    for _ in range(3):
        assert scenario.unsent() == []
        scenario.review()
    assert scenario.unsent() == ["0_1"]


def test_fastcgi_scheduler_gets_a_fixed_limit(create_scenario: CreateScenario) -> None:
    """Under FastCGI the scheduler reads the limit only when it starts, so it would miss changes."""
    scenario = create_scenario()
    (scenario.root / "html/user").mkdir()
    address = "<!-- <scheduler>http://127.0.0.1/test_cgi/fcgi</scheduler> -->"
    (scenario.root / "html/user/schedulers.txt").write_text(address)
    (scenario.root / "cgi-bin/fcgi").write_bytes(b"\x7fELF\0FCGI_Accept\0")
    scenario.review()
    assert scenario.limit() == 2
    scenario.submit(30)
    scenario.review()
    assert scenario.limit() == 2
    assert "runs under FastCGI" in run_cli("setup", scenario.root, "--dry-run").output


def test_outputs_that_disagree_get_another_instance_despite_a_backup(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_scenario("bitwise")
    scenario.submit(1, quorum=2)
    scenario.send(0, 0, host=1)
    scenario.send(0, 1, host=2)
    scenario.switch_off(1)
    scenario.review()
    scenario.send(0, 2, host=3)
    scenario.report(0, 1)
    # The backup has raised the job's wanted number of instances (target_nresults) to 3, so the
    # validator asks for no further one when the two outputs disagree.
    scenario.report(0, 2, "garbage")
    scenario.review()
    scenario.report(0, 0, "error")
    assert scenario.unsent() == ["0_3"]


@pytest.mark.parametrize(("validator", "script"), [("bitwise", "same"), ("script", "compare")])
def test_outputs_may_differ_only_at_quorum_1(
    create_scenario: CreateScenario, validator: str, script: str
) -> None:
    """At quorum 1, the script that compares outputs accepts both a job's and its backup's.

    Both hosts then get credit, even if their outputs differ.
    """
    scenario = create_scenario(validator)
    scenario.submit(1)
    paths = [scenario.root / "upload" / f"pyb_1_0_{number}_r1_0" for number in range(2)]
    for number, path in enumerate(paths):
        path.write_bytes(codec.encode(number))
    assert scenario.world._script_accepts(f"pyboinc_{script}", *map(str, paths))
    scenario.execute("update workunit set min_quorum=2")
    assert not scenario.world._script_accepts(f"pyboinc_{script}", *map(str, paths))


def test_failure_is_shown_and_retried_before_the_quorum_is_complete(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_scenario("bitwise")
    scenario.submit(1, quorum=2)
    scenario.send(0, 0, host=1)
    scenario.send(0, 1, host=2)
    scenario.execute(
        "update result set server_state=5, outcome=1, stderr_out=%s where hostid=1",
        "<stderr_txt>\nTraceback (most recent call last):\nKeyError: 7\n</stderr_txt>",
    )
    scenario.counts()
    scenario.world.daemons()
    assert (scenario.counts().retries, scenario.unsent()) == (1, ["0_2"])
    assert scenario.harness.backend.first_errors == ["1_0_0: KeyError: 7"]
    assert [name for name, _ in scenario.harness.backend.retried()] == ["1_0"]


@pytest.mark.parametrize(
    ("daemon", "columns"),
    [
        ("transitioner", "transition_time=unix_timestamp()"),
        ("validator", "need_validate=1"),
        ("assimilator", "assimilate_state=1"),
    ],
)
def test_dead_daemon_is_named_while_other_jobs_run(
    create_scenario: CreateScenario, daemon: str, columns: str
) -> None:
    scenario = create_scenario()
    scenario.submit(2)
    scenario.send(0, 0, host=1)
    scenario.execute(
        "update result set server_state=5, outcome=1, received_time=%s where hostid=0", time.time()
    )
    scenario.execute(f"update workunit set {columns} where name='pyb_1_1'")
    backend = scenario.harness.backend
    assert backend.wait_reasons() == []
    scenario.execute("update result set received_time=received_time-100 where hostid=0")
    scenario.execute("update workunit set transition_time=transition_time-100 where id=2")
    assert f"1 job waits: the project's {daemon} daemon has not" in backend.wait_reasons()[0].text
    backend.wait(0.2)
    assert scenario.counts().running == 1 + (daemon == "validator")


def test_missing_daemon_is_reported_once_with_fix(
    create_scenario: CreateScenario, capsys: pytest.CaptureFixture[str]
) -> None:
    scenario = create_scenario()
    config = scenario.root / "config.xml"
    config.write_text(
        re.sub(r"(?s)<daemon>\s*<cmd>pyboinc_policy.*?</daemon>", "", config.read_text())
    )
    scenario.submit(1)
    scenario.harness.open()
    assert capsys.readouterr().err.count(f"must run: pyboinc setup {scenario.root}\n") == 1


def test_daemon_sets_the_limit_until_it_is_stopped(create_scenario: CreateScenario) -> None:
    scenario = create_scenario()
    command = ["../bin/pyboinc_policy", "--app", "pyboinc"]
    with subprocess.Popen(command, cwd=scenario.harness.project.daemon_directory) as process:
        try:
            deadline = time.monotonic() + 60
            while not (scenario.root / "config_aux.xml").exists():
                assert process.poll() is None and time.monotonic() < deadline
                time.sleep(0.02)
            assert b"pyboinc_policy" in Path(f"/proc/{process.pid}/cmdline").read_bytes()
        finally:
            process.send_signal(signal.SIGHUP)
    assert (process.returncode, (scenario.root / "config_aux.xml").exists()) == (0, False)


def test_remove_deletes_the_limit_of_a_killed_daemon(create_scenario: CreateScenario) -> None:
    scenario = create_scenario()
    scenario.review()
    assert run_cli("setup", scenario.root, "--remove", "--force", "--yes").exit_code == 0
    assert not (scenario.root / "config_aux.xml").exists()
    assert "pyboinc_policy" not in (scenario.root / "config.xml").read_text()


ADMINISTRATORS_LIMITS = """\
<?xml version="1.0" ?>
<config>
  <!-- agreed with the lab -->
  <max_jobs_in_progress>
    <app><app_name>other</app_name><total_limit><jobs>9</jobs></total_limit></app>
  </max_jobs_in_progress>
</config>
"""


def test_limit_leaves_the_administrators_entries_alone(tmp_path: Path) -> None:
    path = tmp_path / "config_aux.xml"
    path.write_text(ADMINISTRATORS_LIMITS)
    path.chmod(0o640)
    for jobs in (5, 2):
        write_job_limit(tmp_path, "pyboinc", jobs)
    assert re.findall(r"<jobs>(\d+)<", path.read_text()) == ["9", "2"]
    write_job_limit(tmp_path, "pyboinc", None)
    write_job_limit(tmp_path, "other", 3)  # the administrator's limit for this app applies
    assert (path.read_text(), path.stat().st_mode & 0o777) == (ADMINISTRATORS_LIMITS, 0o640)


def test_limit_is_not_written_into_a_half_edited_file(tmp_path: Path) -> None:
    path = tmp_path / "config_aux.xml"
    path.write_text("<config><max_jobs")
    with pytest.raises(ConfigurationError, match=r"config_aux\.xml can not be read"):
        write_job_limit(tmp_path, "pyboinc", 2)
    assert path.read_text() == "<config><max_jobs"


def create_with_gpu_app(create_scenario: CreateScenario) -> Scenario:
    scenario = create_scenario()
    scenario.harness.project.install_app_version()
    scenario.harness.project.set_up(gpu=True)
    return scenario


@pytest.mark.parametrize(
    ("hosts_with_gpu", "is_off", "backups"),
    [
        pytest.param([1, 2], False, [], id="on time"),
        pytest.param([1], True, [], id="only cores are idle"),
        pytest.param([1, 2], True, ["0_1"], id="a GPU is idle"),
        pytest.param([2], False, ["0_1"], id="its GPU has disappeared"),
    ],
)
def test_late_gpu_job_gets_a_backup_for_an_idle_gpu_although_a_cpu_job_waits(
    create_scenario: CreateScenario, hosts_with_gpu: list[int], is_off: bool, backups: list[str]
) -> None:
    scenario = create_with_gpu_app(create_scenario)
    scenario.execute(
        "update host set serialnum='[CUDA|T4|1|8192MB]' where id in %s", hosts_with_gpu
    )
    scenario.harness.call(0, fpops=100e9, gpus=1)
    scenario.submit(1)
    scenario.send(0, 0, host=1)
    scenario.execute("update result set sent_time=sent_time-30 where hostid=1")
    if is_off:
        scenario.switch_off(1)
    scenario.review()
    assert scenario.unsent() == [*backups, "1_0"]


def test_waiting_gpu_job_does_not_prevent_the_backup_of_a_cpu_job(
    create_scenario: CreateScenario,
) -> None:
    scenario = create_with_gpu_app(create_scenario)
    scenario.harness.call(0, gpus=1)
    scenario.submit(1)
    scenario.send(1, 0, host=1)
    scenario.switch_off(1)
    scenario.review()
    assert scenario.unsent() == ["0_0", "1_1"]
    path = scenario.root / "config_aux.xml"
    limits = re.findall(r"(\w+)</app_name>\s*<(\w+)>", path.read_text())
    assert limits == [("pyboinc", "cpu_limit"), ("pyboinc_nvidia", "gpu_limit")]
    write_job_limit(scenario.root, "pyboinc", None)
    assert not path.exists()
