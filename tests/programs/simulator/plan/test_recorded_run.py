"""``pyboinc plan --like`` simulates a batch with the jobs and hosts of a recorded run.

A *plan* is the batch and hosts being simulated.  In the output of ``--json``, each of the "points"
is one plan, each of its "runs" simulates it with one seed, and "least_days" is the lower bound on
its duration.  In the SQL statements, a row of "result" is an instance.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from contextlib import closing
from math import inf
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from pyboinc_simulator.plan.charts import TimeUnit
from pyboinc_simulator.plan.metrics import Summary
from pyboinc_simulator.plan.plan import Plan, describe_plan
from pyboinc_simulator.plan.recorded_run import RecordedRun
from pyboinc_simulator.plan.report import render_report
from pyboinc_simulator.plan.simulation import simulate
from pyboinc_simulator.volunteers.population import Population

from pyboinc import cli
from pyboinc.backends import WITHDRAWN, Attempt
from pyboinc.server.batch_database.store import Store

MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: [pyboinc_call("app_slave.py", n) for n in range(8)], print)
"""
SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(pyboinc_get_input())
"""


def run_plan(*words: object) -> Result:
    """Run ``pyboinc plan`` with one seed and the arguments *words*."""
    common = ["plan", "--processes", "1", "--seeds", "1"]
    return CliRunner().invoke(cli.main, [*common, *map(str, words)])


def edit_database(path: Path, *statements: str) -> None:
    """Execute SQL *statements* in the emulator's database in the job directory *path*."""
    with closing(Store(path / ".pyboinc" / "local" / "project.sqlite")) as store:
        for statement in statements:
            store.execute(statement)


@pytest.fixture(scope="module")
def local_run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A run whose eight jobs are recorded to have taken 1 to 8 minutes."""
    path = tmp_path_factory.mktemp("run")
    (path / "app_master.py").write_text(MASTER)
    (path / "app_slave.py").write_text(SLAVE)
    subprocess.run([sys.executable, "app_master.py"], cwd=path, check=True, capture_output=True)
    edit_database(path, "update result set elapsed = 60 * (1 + workunit % 8)")
    return path


@pytest.fixture
def served_run(local_run: Path, tmp_path: Path) -> Path:
    """The same jobs, recorded as four rounds of 10 minutes on one client with two cores."""
    path = shutil.copytree(local_run, tmp_path / "served")
    edit_database(
        path,
        "insert into host (id, cpus, last_rpc) values (1, 2, 1)",
        "update result set host = 'boinc-1', elapsed = 600, sent_time = 1 + workunit % 4 * 600",
        "update result set received_time = sent_time + 600",
    )
    return path


def test_plan_has_the_jobs_of_a_local_run(local_run: Path) -> None:
    result = run_plan("--like", local_run)
    assert "8 of 8 jobs timed: median 4 min 30 s, from 1 min 0 s to 8 min 0 s" in result.stderr
    assert result.stdout.startswith("8 jobs of ")
    assert "(mean) on 200 hosts" in result.stdout
    assert "measured" not in result.stdout


def test_plan_has_the_limits_that_most_calls_were_given(tmp_path: Path) -> None:
    limits = 'n, quorum=2 if n else 1, delay_bound="3h")'
    (tmp_path / "app_master.py").write_text(MASTER.replace("n) for", f"{limits} for"))
    (tmp_path / "app_slave.py").write_text(SLAVE)
    command = [sys.executable, "app_master.py"]
    subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    result = run_plan("--like", tmp_path)
    assert "quorum 2, delay bound 3 h" in result.stdout
    assert "with the values that 7 of 8 have" in result.stderr


def test_plan_has_the_cores_and_the_files_of_calls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyboinc.cli.plan.like.count_cores", lambda: 4)
    monkeypatch.setattr("pyboinc.cli.plan.like.measure_gflops", lambda: 5.0)
    call = 'n, cores=2, include=["all.dat", f"{n}.dat"]) for n in range(2)'
    (tmp_path / "app_master.py").write_text(MASTER.replace("n) for n in range(8)", call))
    (tmp_path / "app_slave.py").write_text(SLAVE)
    for name, size in {"all": 5_000, "0": 100, "1": 300}.items():
        (tmp_path / f"{name}.dat").write_bytes(bytes(size))
    subprocess.run([sys.executable, "app_master.py"], cwd=tmp_path, check=True, capture_output=True)
    edit_database(tmp_path, "update result set elapsed = 60")
    result = run_plan("--like", tmp_path)
    assert result.stdout.startswith("2 jobs of 600 GFLOP with 2 cores each")
    assert "an input has 200 bytes" in result.stdout
    assert "each host downloads 5,000 bytes of large files once, in no time" in result.stdout


def test_size_of_a_recorded_job_counts_its_cores() -> None:
    attempts = [Attempt(0, "a", "success", elapsed=10.0)]
    run = RecordedRun([attempts, [], attempts], is_remote=False, job_cores=[1, 8, 3])
    plan = run.with_job_sizes(Plan(("1",)), gflops=1.0)
    assert (plan.job_gflop, plan.job_sizes) == (20.0, (0.5, 1.5))


@pytest.mark.parametrize(("jobs_at_once", "is_warned"), [(2, False), (8, True)])
def test_run_with_more_jobs_than_cores_is_pointed_out(
    local_run: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    jobs_at_once: int,
    is_warned: bool,
) -> None:
    monkeypatch.setattr("pyboinc.cli.plan.like.count_cores", lambda: 2)
    path = shutil.copytree(local_run, tmp_path / "crowded")
    rounds = 8 // jobs_at_once
    edit_database(
        path, f"update result set elapsed = 60, received_time = 100 + workunit % {rounds} * 90"
    )
    stderr = run_plan("--like", path).stderr
    assert ("jobs ran at once" in stderr) == is_warned
    assert ("up to 4.0 times smaller" in stderr) == is_warned


def test_plan_for_recorded_hosts_shows_the_measured_time(served_run: Path) -> None:
    output = run_plan("--like", served_run).stdout
    assert "on 1 host (as recorded)" in output
    assert "measured    40 min 0 s in the real run" in output
    (point,) = json.loads(run_plan("--like", served_run, "--json").stdout)["points"]
    assert point["runs"][0]["least_days"] == pytest.approx(point["measured_days"], rel=0.01)
    assert (
        "the real run: 40 min 0 s" in run_plan("--like", served_run, "--sweep", "jobs=8,9").stdout
    )


@pytest.mark.parametrize("flags", [("--hosts", 5), ("--jobs", 20)])
def test_other_batch_is_not_compared_with_the_run(served_run: Path, flags: tuple[str, int]) -> None:
    assert "measured" not in run_plan("--like", served_run, *flags).stdout


@pytest.mark.parametrize(("elapsed", "cpu_seconds", "alone"), [(3, 0.5, "4.0 s"), (10, 1, "48 s")])
def test_time_on_this_computer_leaves_out_a_clients_overhead(
    served_run: Path, monkeypatch: pytest.MonkeyPatch, elapsed: int, cpu_seconds: float, alone: str
) -> None:
    monkeypatch.setattr("pyboinc_simulator.plan.this_computer.count_cores", lambda: 1)
    measurements = json.dumps({"cpu_seconds": cpu_seconds})
    edit_database(served_run, f"update result set elapsed={elapsed}, measurements='{measurements}'")
    expected = f"; {alone} on this computer's 1 core, or longer if jobs sleep or wait"
    assert expected in run_plan("--like", served_run).stdout


@pytest.mark.parametrize(
    ("scheduler", "words"), [("lab", ", your own computers"), ("served", ", a served project")]
)
def test_plan_of_a_run_over_ssh_names_no_lab(scheduler: str, words: str) -> None:
    plan = Plan(hosts=("2",), scheduler=scheduler, is_private_lab=True)
    assert describe_plan(plan, [2]).endswith(words)


def test_partial_run_plans_all_jobs(served_run: Path) -> None:
    next((served_run / "old").glob("*.out")).unlink()
    result = run_plan("--like", served_run)
    assert "7 of 8 jobs timed" in result.stderr
    assert result.stdout.startswith("8 jobs of ")
    assert "measured" not in result.stdout


def test_run_without_times_is_refused(served_run: Path, tmp_path: Path) -> None:
    edit_database(served_run, "update result set elapsed = 0")
    for path, message in (served_run, "no time of a finished job"), (tmp_path, "there is no batch"):
        result = run_plan("--like", path)
        assert (result.exit_code, result.stdout) == (2, "")
        assert message in result.stderr


def test_simulating_in_a_job_directory_suggests_the_like_flag(
    local_run: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(local_run)
    assert "add --like ." in run_plan("--hosts", 2, "--days", 0.01).stderr
    assert "--like" not in run_plan("--hosts", 2, "--jobs", 1).stderr


def test_hosts_have_their_recorded_speeds_and_joining_and_leaving_times() -> None:
    """The hosts are "fast", "gone" and "slow", in that order.

    Their times count from the first instance that was sent, at 1,000 s.  "gone" never returns its
    instance, so it is taken to have left one second after receiving it.
    """

    def successes(host: str, start: float, seconds: float) -> list[list[Attempt]]:
        times = [start + n * seconds for n in range(4)]
        return [
            [Attempt(0, host, "success", elapsed=seconds, sent=sent, received=sent + seconds)]
            for sent in times
        ]

    jobs = successes("fast", 1_000, 100) + successes("slow", 1_050, 400)
    jobs[0].append(Attempt(1, "gone", WITHDRAWN, sent=1_020, received=2_000))
    # This is a backup instance that was withdrawn because the original finished first.
    jobs[-1].append(Attempt(1, "fast", WITHDRAWN, sent=2_600, received=2_650))
    run = RecordedRun(jobs, is_remote=True)
    assert run.job_seconds == pytest.approx([200] * 8)
    hosts = Population(run.host_groups({"fast": 4}, gflops=4), seed=1)
    assert hosts.flops.tolist() == [8e9, 4e9, 2e9]
    assert hosts.cores.tolist() == [4, 1, 1]
    assert hosts.joins_at.tolist() == pytest.approx([0, 20, 50], abs=0.1)
    assert hosts.leaves_at.tolist() == pytest.approx([inf, 21, inf], abs=0.1)


def test_max_backups_limits_a_plans_backups() -> None:
    def backups(*flags: object) -> float:
        result = run_plan("--jobs", 20, "--hosts", 40, "--json", *flags)
        return float(json.loads(result.stdout)["points"][0]["runs"][0]["backups"])

    assert backups("--max-backups", 0) == 0 < backups()


def test_title_counts_one_job_and_one_host() -> None:
    assert run_plan("--jobs", 1, "--hosts", 1).stdout.startswith("1 job of 3,600 GFLOP on 1 host (")


def test_report_shows_the_median_run() -> None:
    batch = Plan(("20",), jobs=40, job_gflop=300)
    runs = sorted(
        (simulate(batch, seed) for seed in (1, 2, 3)), key=lambda run: run.metrics["days"]
    )
    page = render_report("title", "pyboinc", [Summary(tuple(runs))], [batch])
    assert f"<h2>Jobs by state</h2><p>Seed {runs[1].seed}, the median run." in page
    for text in "lower bound", "backup instances", "this computer alone", ">minutes<":
        assert text in page


def test_time_axis_suits_the_batch() -> None:
    units = [TimeUnit.for_span(seconds).label for seconds in (0, 600, 36_000, 1e6)]
    assert units == ["seconds", "minutes", "hours", "days"]
