"""Plans for jobs that need a GPU."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from pyboinc_simulator.plan.metrics import Summary
from pyboinc_simulator.plan.plan import Plan
from pyboinc_simulator.plan.recorded_run import RecordedRun
from pyboinc_simulator.plan.simulation import simulate
from pyboinc_simulator.volunteers.availability import DAY, HostTrace
from pyboinc_simulator.volunteers.population import GpuUse, HostGroup, Population
from runs.cli_apps import run_cli

from pyboinc.config.faults.distributions import constant
from pyboinc.jobs.backend_api.attempts import Attempt


def host(gpus: int, memory: float = 8e9, cores: int = 8) -> HostGroup:
    """Return a host that never fails, and computes at 1 GFLOPS."""
    return HostGroup(
        1, constant(1.0), constant(cores), gpus=constant(gpus), gpu_memory=constant(memory)
    )


def plan_on(*hosts: HostGroup, jobs: int, scheduler: str) -> Plan:
    """Return a plan whose jobs take 1,000 s on a GPU of 8 GB."""
    plan = Plan((), jobs, 1_000, host_groups=hosts, scheduler=scheduler, gpus=1, gpu_memory=8e9)
    if scheduler == "stock":
        plan = plan.with_value("backoff_min", 1)  # its first request precedes the jobs
    return plan.with_value("report_delay", 0)


@pytest.mark.parametrize("scheduler", ["served", "lab", "project"])
def test_one_job_runs_on_each_gpu_that_has_the_memory_and_a_core(scheduler: str) -> None:
    hosts = host(0), host(2), host(4, memory=4e9), host(2, cores=1)
    metrics = simulate(plan_on(*hosts, jobs=12, scheduler=scheduler), 1).metrics
    assert metrics["least_days"] * DAY == pytest.approx(4_000)
    assert 4_000 < metrics["days"] * DAY < 4_500


@pytest.mark.parametrize("scheduler", ["lab", "stock"])
@pytest.mark.parametrize(
    ("checkpoint_minutes", "back_at", "lost"), [(0, 2_000, 800), (5, 2_000, 200), (0, 800, 0)]
)
def test_suspended_job_loses_its_work_since_the_last_checkpoint(
    scheduler: str, checkpoint_minutes: int, back_at: int, lost: int
) -> None:
    trace = HostTrace((0, back_at), (800, DAY), DAY)
    plan = plan_on(replace(host(1), availability=trace), jobs=1, scheduler=scheduler)
    run = simulate(replace(plan, checkpoint_minutes=checkpoint_minutes), 1)
    on_cpu = simulate(replace(plan, gpus=0), 1)
    assert (run.metrics["days"] - on_cpu.metrics["days"]) * DAY == pytest.approx(lost, abs=60)
    assert run.waste["restarted"] == pytest.approx(lost / (1_000 + lost), abs=0.05)


def test_run_whose_hosts_happen_to_have_no_gpu_says_so() -> None:
    run = simulate(plan_on(host(0), jobs=1, scheduler="lab"), 1)
    assert "no host has the GPU" in str(Summary((run,)).describe_lack_of_hosts())


def test_recorded_hosts_keep_their_gpus() -> None:
    jobs = [[Attempt(0, name, "success", elapsed=9, sent=1, received=10)] for name in "ab"]
    groups = RecordedRun(jobs, is_remote=True).host_groups({"a": 8, "b": 8}, 4, {"a": 2})
    assert Population(groups, seed=1).jobs_at_once(1, GpuUse(8e9)).tolist() == [2, 0]


@pytest.mark.parametrize(
    ("keys", "flags", "exit_code", "expected"),
    [
        ("gpus = 1", "--gpus=1", 0, "a job loses all its work"),
        ("gpus = 1", "--gpus=1 --policy=checkpoint_minutes=5", 0, "loses up to 5 min"),
        ('gpus = 1\ngpu_memory = "8GB"', "--gpus=1 --gpu-memory=8GB", 0, "a GPU of 8 GB each"),
        ("", "--gpu-memory=8GB", 0, "gpu_memory has no effect without --gpus 1"),
        ("", "--gpus=1", 2, "none of 2 hosts can run a job with a GPU,"),
        ("gpus = 1", "--gpus=1 --gpu-memory=8GB", 2, "have gpus and gpu_memory"),
        ("gpus = 2", "--gpus=2", 2, "one whole NVIDIA card"),
        ("gpus = 1\ngpu_memory = 8", "--gpus=1", 2, 'a size such as "8GB"'),
        ('gpu_memory = "8GB"', "--gpus=1", 2, "gpu_memory requires gpus"),
    ],
)
def test_command_compares_its_flags_with_the_file_of_hosts(
    tmp_path: Path, keys: str, flags: str, exit_code: int, expected: str
) -> None:
    hosts = tmp_path / "hosts.toml"
    hosts.write_text(f'[[hosts]]\ncount = 2\npreset = "reference"\n{keys}')
    size = "--jobs=2", "--seeds=1", "--processes=1"
    result = run_cli("plan", f"--hosts={hosts}", *size, *flags.split())
    assert result.exit_code == exit_code
    assert expected in result.stdout + result.stderr
