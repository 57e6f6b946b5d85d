"""Tests jobs with several cores on a BOINC project, and ``pyboinc setup --cores``.

Hosts reserve the same cores for every job of the app, because its versions have a *plan class*.
The project is a stand-in with a real database, whose ``world`` plays the daemons and the hosts.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from boinc_project.place import StandIn
from click.testing import Result
from runs.cli_apps import run_cli
from servers.contract import BoincHarness

from pyboinc.backends.boinc.setup.owned_project import OwnedProject
from pyboinc.backends.boinc.setup.setup_planner import SetupPlanner, SetupRequest
from pyboinc.errors import ConfigurationError
from pyboinc.lab.server.real_project import RealProject

SubmitBatch = Callable[..., BoincHarness]

SLAVE = """
import os
from pyboinc import pyboinc_cores, pyboinc_return_output

pyboinc_return_output((pyboinc_cores(), os.environ["OMP_NUM_THREADS"]))
"""

OWN_CLASSES = """\
<plan_classes>
  <!-- for the other app -->
  <plan_class>
    <name>mt</name>
  </plan_class>
</plan_classes>
"""


@pytest.fixture
def harness(submit_batch: SubmitBatch) -> BoincHarness:
    """A batch without jobs, whose slave returns its cores, at a project with an app version."""
    harness = submit_batch()
    harness.project.install_app_version()
    harness.world.compute = None
    (harness.path / "app_slave.py").write_text(SLAVE)
    return harness


@pytest.fixture
def project(harness: BoincHarness) -> StandIn:
    """The same project, after the batch has ended."""
    harness.backend.retire()
    return harness.project


def run_setup(project: StandIn, *flags: object) -> Result:
    return run_cli("setup", project.root, "--yes", *flags)


def active_versions(project: StandIn) -> list[tuple[int, str]]:
    query = "select version_num, plan_class from app_version where not deprecated order by 1"
    return [(number, plan_class) for number, plan_class in project.select(query)]


def test_each_job_sees_its_own_cores_whatever_the_app_reserves(harness: BoincHarness) -> None:
    harness.project.set_up(cores=4)
    harness.call(0)
    harness.call(1, cores=2)
    harness.call(2, cores=4)
    harness.submit()
    harness.wait_for_outcomes(3)
    assert harness.outcomes() == {"0.out": (1, "1"), "1.out": (2, "2"), "2.out": (4, "4")}


def test_changed_cores_apply_to_the_jobs_that_wait(harness: BoincHarness) -> None:
    harness.project.set_up(cores=4)
    harness.call(0)
    harness.call(1, cores=2)
    harness.submit()
    harness.directory.run_record.limits["cores"] = 3
    harness.open()
    harness.submit()
    harness.wait_for_outcomes(2)
    assert harness.outcomes() == {"0.out": (3, "3"), "1.out": (2, "2")}


def test_job_with_more_cores_than_the_app_is_refused(harness: BoincHarness) -> None:
    harness.project.set_up(cores=2)
    harness.call(0, cores=3)
    with pytest.raises(ConfigurationError, match=r"reserves 2 cores .* setup \S+ --cores 3$"):
        harness.submit()
    assert harness.project.workunits() == []


def test_waiting_jobs_can_not_get_more_cores_than_the_app(harness: BoincHarness) -> None:
    harness.call(0)
    harness.submit()
    harness.directory.run_record.limits["cores"] = 2
    harness.open()
    with pytest.raises(ConfigurationError, match="a job needs 2 cores, but the project"):
        harness.submit()


def test_too_many_cores_are_noticed_before_an_earlier_batch_is_set_aside(
    submit_batch: SubmitBatch,
) -> None:
    with pytest.raises(ConfigurationError, match="reserves 1 core for each job"):
        submit_batch(cores=2).create_backend().check_settings()


def test_released_app_version_gets_no_job_with_several_cores(harness: BoincHarness) -> None:
    harness.project.set_up(cores=2)
    harness.project.install_app_version("1.1", is_released=True)
    harness.call(0, cores=2)
    with pytest.raises(ConfigurationError, match=r"has several cores, .* too old: 1\.1/"):
        harness.submit()


def test_same_build_is_offered_again_when_the_cores_change_back(project: StandIn, tmp_path) -> None:
    built = tmp_path / "built"
    shutil.copytree(project.root / "apps", built / "apps")
    for cores, plan_class in ((4, "pyboinc_mt4"), (1, "")):
        result = run_setup(project, "--apps", built, "--cores", cores)
        assert result.exit_code == 0, result.output
        assert active_versions(project) == [(100, plan_class)]


def test_app_versions_follow_every_change_of_the_cores(project: StandIn) -> None:
    for cores, plan_class in ((2, "pyboinc_mt2"), (4, "pyboinc_mt4"), (2, "pyboinc_mt2"), (1, "")):
        result = run_setup(project, "--cores", cores)
        assert result.exit_code == 0, result.output
        assert active_versions(project) == [(100, plan_class)]
        assert "There is nothing to do." in run_setup(project).output
    assert not (project.root / "plan_class_spec.xml").exists()


def test_later_version_gets_the_apps_cores_and_replaces_all_earlier_ones(project: StandIn) -> None:
    project.set_up(cores=2)
    project.install_app_version("1.1")
    assert run_setup(project, "--prune").exit_code == 0
    assert active_versions(project) == [(101, "pyboinc_mt2")]
    assert [path.name for path in (project.root / "apps/pyboinc").iterdir()] == ["1.1"]


def test_retired_version_does_not_come_back_with_other_cores(project: StandIn) -> None:
    project.install_app_version("1.1")
    project.execute("update app_version set deprecated=1 where version_num=101")
    project.set_up(cores=2)
    assert active_versions(project) == [(100, "pyboinc_mt2")]


def test_interrupted_change_of_the_cores_is_completed_by_the_next_setup(project: StandIn) -> None:
    project.set_up(cores=2)
    for done in range(100):
        cores = (1, 2)[done % 2]
        request = SetupRequest(cores=cores)
        steps = SetupPlanner(OwnedProject(project.root, "pyboinc"), request).make_plan().steps
        for step in steps[:done]:
            step.do(project.root)
        project.set_up(cores=cores)
        assert active_versions(project) == [(100, "pyboinc_mt2" if cores == 2 else "")]
        if done > len(steps):
            break


def test_job_is_refused_while_a_version_still_reserves_other_cores(harness: BoincHarness) -> None:
    harness.project.set_up(cores=2)
    harness.project.execute("update app_version set deprecated=0")
    harness.call(0, cores=2)
    with pytest.raises(ConfigurationError, match=r"not all app versions .* reserve them yet"):
        harness.submit()


def test_cores_are_not_changed_under_unfinished_jobs_without_force(harness: BoincHarness) -> None:
    harness.call(0)
    harness.submit()
    result = run_setup(harness.project, "--cores", 2)
    assert (result.exit_code, active_versions(harness.project)) == (2, [(100, "")])
    assert "has 1 unfinished job, which may get other cores" in result.stderr
    assert run_setup(harness.project, "--cores", 2, "--force").exit_code == 0


def test_setup_does_not_disable_the_built_in_plan_class_of_another_app(project: StandIn) -> None:
    project.execute(
        "insert into app_version (appid, version_num, platformid, plan_class) "
        "values (9, 1, 1, 'mt')"
    )
    path = project.root / "plan_class_spec.xml"
    result = run_setup(project, "--cores", 2, "--force")
    assert (result.exit_code, path.exists()) == (2, False)
    assert "app versions use these: mt; define them in that file first" in result.stderr

    path.write_text(OWN_CLASSES)
    assert run_setup(project, "--cores", 2).exit_code == 0
    assert "\n    <min_ncpus>2</min_ncpus>\n" in path.read_text()
    assert run_setup(project, "--remove").exit_code == 0
    assert (path.read_text(), active_versions(project)) == (OWN_CLASSES, [(1, "mt")])


def test_plan_classes_that_only_boinc_can_parse_do_not_matter_without_cores(
    harness: BoincHarness,
) -> None:
    path = harness.project.root / "plan_class_spec.xml"
    text = OWN_CLASSES.replace("the other app", "A & B --nthreads")
    path.write_text(text)
    harness.call(0)
    harness.submit()
    assert "There is nothing to do." in run_setup(harness.project).output
    assert run_setup(harness.project, "--remove", "--force").exit_code == 0
    assert path.read_text() == text


def test_removal_leaves_no_plan_class_and_no_version(project: StandIn) -> None:
    assert "replaces the plan classes that are built" in run_setup(project, "--cores", 2).output
    assert run_setup(project, "--remove").exit_code == 0
    left = [*project.root.glob("plan_class*"), *project.root.glob("apps/pyboinc")]
    assert (left, active_versions(project)) == ([], [])


@pytest.mark.parametrize("flags", [[0], [1000], [2, "--remove"], [2, "--prune"]])
def test_setup_refuses_bad_cores(project: StandIn, flags: list[object]) -> None:
    result = run_setup(project, "--cores", *flags)
    assert (result.exit_code, active_versions(project)) == (2, [(100, "")])
    assert "--cores" in result.stderr


def test_doctor_reports_the_cores_and_a_damaged_file(project: StandIn) -> None:
    project.set_up(cores=2)
    assert "every job occupies 2 cores" in run_cli("doctor", "--project", project.root).output
    (project.root / "plan_class_spec.xml").write_text("<plan_classes><name>pyboinc_mt2")
    assert "plan classes cannot be read" in run_cli("doctor", "--project", project.root).output


def test_lab_knows_the_platforms_of_versions_with_several_cores(
    submit_batch: SubmitBatch, tmp_path: Path
) -> None:
    project = submit_batch().project
    project.set_up(cores=2)
    project.install_app_version()
    capabilities = RealProject(project.root, None, None).capabilities(tmp_path)
    assert capabilities["platforms"] == ["x86_64-pc-linux-gnu"]
