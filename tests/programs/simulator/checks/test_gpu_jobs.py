"""``pyboinc simulate`` and the pytest fixtures run jobs that ask for a GPU."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
from pyboinc_simulator.campaign import slaves
from pyboinc_simulator.campaign.instance_ends import (
    SUSPENDED_SECONDS,
    InstanceEnd,
    InstanceSimulator,
)
from pyboinc_simulator.campaign.slaves import SlaveExit
from pyboinc_simulator.checks.findings import CheckResult
from pyboinc_simulator.checks.gpu_jobs import check_checkpoints
from pyboinc_simulator.checks.running.experiments import NotObserved
from pyboinc_simulator.probes.local_device import NO_GPU_NOTE
from pyboinc_simulator.testing.slave_runs import SlaveRunner
from runs.cli_apps import run_cli
from simulations.planted_bugs import make_program, simulate, write_program

from pyboinc.config.faults import FaultKind
from pyboinc.slave.files_left import FILES_LEFT_ADVICE
from pyboinc.worker import local_gpus

RETURNS_DEVICE = 'output = os.environ["CUDA_VISIBLE_DEVICES"]'


@pytest.fixture
def gpus(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The GPUs that this computer seems to have."""
    names: list[str] = []
    monkeypatch.setattr(local_gpus, "local_gpus", lambda min_memory: names)
    return names


@pytest.mark.usefixtures("gpus")
def test_without_a_gpu_jobs_see_none_and_the_report_says_so_once(tmp_path: Path) -> None:
    program = write_program(tmp_path, make_program(RETURNS_DEVICE, jobs=2))
    flags = "--gpus=1", "--gpu-memory=8GB", "--fpops=1e16", "--select=limits"
    result = run_cli("simulate", program, *flags)
    assert result.exit_code == 0
    assert "answer [(1, ''), (2, '')]" in result.stdout
    assert result.stdout.count(NO_GPU_NOTE) == 1
    assert "warning [limits]: a long GPU job saves no checkpoint" in result.stdout
    assert "0 errors, 1 warning" in result.stdout
    assert "--gpus=1 --gpu-memory=8000000000" in result.stdout


def test_gpu_jobs_take_turns_on_the_first_gpu_which_others_do_not_see(
    tmp_path: Path, gpus: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    gpus += "3", "5"
    monkeypatch.setattr(slaves, "_MAX_JOBS_PER_WORKER", 1)
    monkeypatch.setattr(slaves, "_BUSY_SECONDS_BEFORE_NEW_WORKER", 0)
    at_once = []
    send = slaves.Slaves._send

    def send_and_count(self: slaves.Slaves, *arguments: object) -> None:
        send(self, *arguments)
        at_once.append(sum(bool(each.job.gpu) for each in self._running.values()))

    monkeypatch.setattr(slaves.Slaves, "_send", send_and_count)
    files = make_program(RETURNS_DEVICE, jobs=3)
    files["app_master.py"] = files["app_master.py"].replace(
        '.py", number)', '.py", number, gpus=int(number > 1))'
    )
    report = simulate(write_program(tmp_path, files), "--workers=3", "--select=limits")
    assert report["answer"] == ["answer [(1, ''), (2, '3'), (3, '3')]"]
    assert max(at_once) == 1
    assert "notes" not in report


@pytest.mark.usefixtures("gpus")
def test_slave_that_is_tested_alone_sees_no_device(tmp_path: Path) -> None:
    slave = write_program(tmp_path, make_program(RETURNS_DEVICE)).with_name("app_slave.py")
    runner = SlaveRunner(slave, 1, tmp_path, gpus=1)
    assert (runner.run().output, runner.notes) == ("", [NO_GPU_NOTE])


@pytest.mark.parametrize(
    ("slave_exit", "stated_seconds", "loads", "warnings", "not_checked"),
    [
        (SlaveExit("out", 0, seconds=599), 599, [], 0, 0),
        (SlaveExit("out", 0, seconds=601), 0, NotObserved(), 1, 0),
        (SlaveExit("out", 0, seconds=601, saved_checkpoint=True), 0, NotObserved(), 0, 0),
        (SlaveExit("out", 0), 601, [], 1, 0),
        (SlaveExit("out", 0), 601, ["a load"], 0, 0),
        (SlaveExit("out", 0, stderr=FILES_LEFT_ADVICE), 601, [], 0, 1),
    ],
)
def test_long_gpu_job_needs_checkpoints(
    slave_exit: SlaveExit, stated_seconds: int, loads: object, warnings: int, not_checked: int
) -> None:
    jobs = Mock(calls=[Mock()], exit_of=lambda job: slave_exit)
    jobs.observe().observed.side_effect = [loads]
    result = CheckResult("limits")
    check_checkpoints(jobs, {0: stated_seconds}, result)
    assert (len(result.findings), len(result.not_checked)) == (warnings, not_checked)


@pytest.mark.parametrize(
    ("has_gpu", "saves", "seconds"), [(False, False, 100), (True, True, 100), (True, False, 150)]
)
def test_suspended_gpu_job_without_checkpoints_repeats_its_work(
    has_gpu: bool, saves: bool, seconds: int
) -> None:
    real_runs = Mock(exit_of=lambda job: SlaveExit("out", 0, saved_checkpoint=saves))
    half_way = Mock(details=lambda sequence, instance: (0.5, 0, 0))
    simulator = InstanceSimulator(real_runs, half_way, Mock(), Mock())
    end = InstanceEnd((FaultKind.SUSPEND,))
    fate = simulator.fate_of(Mock(cpu_seconds=100), 0, end, Mock() if has_gpu else None)
    assert fate.cpu_seconds == SUSPENDED_SECONDS + seconds
