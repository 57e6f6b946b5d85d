"""Tests GPU jobs on a stand-in BOINC project, and ``pyboinc setup --gpu``.

GPU jobs belong to a second app, whose ID is 2.  ``test_policy_daemon.py`` tests their scheduling.
"""

from __future__ import annotations

from collections.abc import Callable
from xml.etree import ElementTree

import pytest
from boinc_project.place import StandIn
from click.testing import Result
from runs.cli_apps import run_cli
from servers.contract import BoincHarness

from pyboinc.backends.boinc.configuration.daemon_config import identify_validator
from pyboinc.backends.boinc.project import Project
from pyboinc.errors import ConfigurationError

SubmitBatch = Callable[..., BoincHarness]

SLAVE = """
import os
from pyboinc import pyboinc_return_output

pyboinc_return_output(os.environ.get("CUDA_VISIBLE_DEVICES") == "")
"""


@pytest.fixture
def harness(submit_batch: SubmitBatch) -> BoincHarness:
    """A batch without jobs, at a project that has an app version, but no GPU app yet."""
    harness = submit_batch()
    harness.project.install_app_version()
    return harness


def run_setup(project: StandIn, *flags: object) -> Result:
    return run_cli("setup", project.root, "--yes", *flags)


def gpu_versions(project: StandIn) -> list[tuple[int, str]]:
    query = "select version_num, plan_class from app_version where appid=2 and not deprecated"
    return project.select(query)


def apps_of_jobs(project: StandIn) -> dict[str, int]:
    return dict(project.select("select name, appid from workunit where error_mask=0"))


def test_batch_mixes_gpu_jobs_with_cpu_jobs_that_see_no_device(
    harness: BoincHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    harness.world.compute = None
    (harness.path / "app_slave.py").write_text(SLAVE)
    harness.call(0)
    harness.submit()
    harness.project.set_up(gpu=True)
    harness.call(1)
    harness.call(2, gpus=1)
    harness.submit()
    assert apps_of_jobs(harness.project) == {"pyb_1_0": 1, "pyb_1_1": 1, "pyb_1_2": 2}
    harness.wait_for_outcomes(3)
    assert harness.outcomes() == {"0.out": False, "1.out": True, "2.out": False}


def test_waiting_job_follows_the_setting_and_can_be_cancelled(harness: BoincHarness) -> None:
    harness.project.set_up(gpu=True)
    harness.call(0)
    for gpus, expected in ((1, {"pyb_1_0": 2}), (0, {"pyb_1_0_1": 1}), (1, {"pyb_1_0_2": 2})):
        harness.directory.run_record.limits["gpus"] = gpus
        harness.open()
        harness.submit()
        assert apps_of_jobs(harness.project) == expected
    assert harness.backend.cancel() == 1


def test_job_is_refused_until_the_project_can_run_it(submit_batch: SubmitBatch) -> None:
    harness = submit_batch()
    project = harness.project
    project.install_app_version(is_released=True)
    harness.call(0, gpus=1, gpu_memory=8e9)

    def assert_refused(pattern: str) -> None:
        with pytest.raises(ConfigurationError, match=pattern):
            harness.submit()
        assert project.workunits() == []

    assert_refused("not set up for GPUs; .* --gpu --gpu-memory 8000000000$")
    assert "no app version supports GPUs yet" in run_setup(project, "--gpu-memory", "4GB").output
    assert_refused("needs 8 GB of GPU memory, .* as little as 4 GB")
    project.set_up(gpu_memory=8e9)
    assert_refused("no app version .* supports GPUs; its owner must run: pyboinc build")
    project.install_app_version("1.1")
    project.execute("update app_version set deprecated=1 where appid=2")
    assert_refused("supports GPUs; its owner must run: pyboinc setup")
    project.set_up()
    harness.submit()
    assert apps_of_jobs(project) == {"pyb_1_0": 2}
    for flags in (["--gpu-memory", 0], ["--cores", 2]):
        assert "pyboinc_nvidia has 1 unfinished job" in run_setup(project, *flags).stderr


def test_gpu_app_follows_later_setups_until_it_is_removed(harness: BoincHarness) -> None:
    project = harness.project
    harness.backend.retire()
    assert "feeder --allapps" in run_setup(project, "--gpu-memory", 2**33).output
    assert gpu_versions(project) == [(100, "pyboinc_nvidia")]

    assert run_setup(project, "--cores", 2, "--validator", "bitwise").exit_code == 0
    project.install_app_version("1.1")
    assert run_setup(project, "--prune").exit_code == 0
    assert "There is nothing to do." in run_setup(project, "--gpu").output
    assert gpu_versions(project) == [(101, "pyboinc_nvidia")]
    classes = ElementTree.parse(project.root / "plan_class_spec.xml")
    assert classes.findtext("*/min_gpu_ram_mb") == "8192.0"
    assert classes.findtext("*/avg_ncpus") == "2"
    daemons = Project(project.root, "pyboinc").read_daemons()
    gpu_daemons = [daemon for daemon in daemons if daemon.app == "pyboinc_nvidia"]
    assert list(map(identify_validator, gpu_daemons)) == ["bitwise", None]

    assert "separate command" in run_setup(project, "--gpu", "--remove").stderr
    assert run_setup(project, "--remove").exit_code == 0
    assert (gpu_versions(project), list(project.root.glob("plan_class*"))) == ([], [])
    assert "nvidia" not in (project.root / "config.xml").read_text()


def test_gpu_jobs_do_not_escape_the_owners_validator(harness: BoincHarness) -> None:
    path = harness.project.root / "config.xml"
    path.write_text(path.read_text().replace("script_validator", "my_validator"))
    assert "has a validator of your own" in run_setup(harness.project, "--gpu").stderr


def test_job_says_why_it_waits_for_a_gpu(harness: BoincHarness) -> None:
    project = harness.project
    project.set_up(gpu_memory=8e9)
    harness.call(0, 1, gpus=1)
    harness.submit()
    harness.world.daemons()
    for change, expected in (
        ("result set create_time=create_time-100", "NVIDIA GPU"),
        ("host set serialnum='[CUDA|T4|1|4096MB|1]'", "--gpu-memory 4294967296 --force"),
        ("host set serialnum='[CUDA|T4|1|8192MB|1]'", "GPU work, which BOINC may be set not to do"),
        ("result set server_state=4, hostid=1 limit 1", "1 job waits for a free GPU on 1 host"),
        ("host set serialnum='' where id=1", "#1, where BOINC no longer finds an NVIDIA GPU"),
    ):
        project.execute(f"update {change}")
        assert expected in harness.backend.wait_reasons()[0].text


def test_gpus_are_read_in_both_of_boincs_formats(harness: BoincHarness) -> None:
    project = harness.project
    project.execute("update host set domain_name=id")
    project.execute("update host set serialnum='[BOINC|7.20][CUDA|T4|2|8191MB|572|300]' where id=1")
    assert harness.backend.host_gpus(since=0) == {"1#1": 2}
    project.execute("alter table host add column misc text not null default ''")
    for host, maker in ((2, "nvidia"), (3, "amd")):
        text = f'{{"gpus": [{{"type": "{maker}",\n "model": "X",\n "count": 3,\n "ram_mb": 9}}]}}'
        project.execute("update host set misc=%s where id=%s", text, host)
    assert harness.backend.host_gpus(since=0) == {"1#1": 2, "2#2": 3}


def test_doctor_checks_the_hosts_the_versions_and_the_plan_class(harness: BoincHarness) -> None:
    project = harness.project

    def report() -> str:
        return run_cli("doctor", "--project", project.root).output

    project.set_up(gpu=True)
    project.execute("update host set serialnum='[CUDA|T4|2|8192MB|1]' where id=1")
    assert "active hosts have 2 NVIDIA GPUs" in report()
    project.execute("update host set serialnum=''")
    project.execute("update app_version set deprecated=1 where appid=2")
    output = report()
    assert "app versions for GPU jobs: none" in output
    assert "GPU jobs wait until a host" in output
    path = project.root / "plan_class_spec.xml"
    path.write_text(path.read_text().replace("0.0", "8GB"))
    assert "cannot tell whether GPU jobs can run" in report()
