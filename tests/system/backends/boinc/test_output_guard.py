"""Tests the PHP code with which `pyboinc setup` restricts BOINC's page ``get_output2.php``.

Without this *guard*, the page sends a job's output to anybody.  The tests run the guard with PHP's
command line, and replace the page and BOINC's database classes with fakes.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from boinc_project.project_directory import make_project
from runs.cli_apps import run_cli

from pyboinc.backends.boinc.setup.change_list import SetupPlan
from pyboinc.backends.boinc.setup.owned_project import OwnedProject
from pyboinc.backends.boinc.setup.privacy_planner import plan_output_guard

PROJECT_INC = "<?php\ndefine('PASSWORD', 'secret');\n?>\n"

# The fake database classes.  Workunit 1 and batch 1 are PyBOINC's, and belong to user 7, whose
# account key is "key".  Those with ID 2 are another app's.  Those with ID 3 are PyBOINC's, but have
# no owner.  Workunit 4 is a GPU job of batch 1.
TABLES = {
    "boinc_db.inc": """<?php
        function row($rows, $id) { return isset($rows[$id]) ? (object) $rows[$id] : null; }
        class BoincApp { static function lookup($where) {
            return (object) ['id' => strpos($where, '_nvidia') ? 3 : 1]; } }
        class BoincUser { static function lookup_id($id) {
            return row([7 => ['authenticator' => 'key']], $id); } }
        class BoincWorkunit { static function lookup_id($id) {
            return row([1 => ['appid' => 1, 'batch' => 1], 2 => ['appid' => 2, 'batch' => 2],
                3 => ['appid' => 1, 'batch' => 3], 4 => ['appid' => 3, 'batch' => 1]], $id); } }""",
    "submit_db.inc": """<?php
        class BoincBatch { static function lookup_id($id) {
            return row([1 => ['app_id' => 1, 'user_id' => 7], 2 => ['app_id' => 2],
                3 => ['app_id' => 1, 'user_id' => 0]], $id); } }""",
}
PAGE = "<?php parse_str($argv[1], $_GET); require('../project/project.inc'); echo 'served';"


def make_site(root: Path) -> Path:
    """Create a fake BOINC project with fake web pages, and run ``pyboinc setup`` on it."""
    make_project(root)
    files = {f"inc/{name}": text for name, text in TABLES.items()}
    files |= {"user/get_output2.php": PAGE, "user/other.php": PAGE}
    for name, text in (files | {"project/project.inc": PROJECT_INC}).items():
        (root / "html" / name).parent.mkdir(exist_ok=True)
        (root / "html" / name).write_text(text)
    output = run_cli("setup", root, "--yes", "--no-make-key").output
    assert "edit   html/project/project.inc" in output
    assert "secret" not in output
    return root


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_site(tmp_path_factory.mktemp("site") / "project")


@pytest.mark.parametrize(
    ("address", "is_served"),
    [
        ("get_output2.php?cmd=workunit&wu_id=1&auth=x", False),
        ("get_output2.php?cmd=workunit&wu_id=1e0&auth[]=key", False),
        ("get_output2.php?cmd=workunit&wu_id=1&batch_id=2&auth=", False),
        ("get_output2.php?cmd=workunit&wu_id=3&auth=", False),
        ("get_output2.php?cmd=workunit&wu_id=0&auth=x", False),
        ("get_output2.php?cmd=batch&batch_id=1&wu_id=2&auth=key", False),
        ("get_output2.php?cmd=workunit&wu_id=1&auth=key", True),
        ("get_output2.php?cmd=workunit&wu_id=2&auth=x", True),
        ("get_output2.php?cmd=batch&batch_id=2&auth=x", True),
        ("other.php?wu_id=1", True),
    ],
)
def test_outputs_of_our_app_need_the_owners_key(site: Path, address: str, is_served: bool) -> None:
    assert_access(site, address, is_served)


def test_outputs_of_gpu_jobs_need_the_owners_key(tmp_path: Path) -> None:
    root = make_site(tmp_path / "project")
    project = OwnedProject(root, "pyboinc")
    plan = SetupPlan(project)
    plan_output_guard(project, plan, has_gpus=True)
    for step in plan.steps:
        step.do(root)
    for workunit, key, is_served in ((4, "x", False), (4, "key", True), (1, "x", False)):
        assert_access(root, f"get_output2.php?wu_id={workunit}&auth={key}", is_served)


def assert_access(site: Path, address: str, is_served: bool) -> None:
    php = shutil.which("php")
    if php is None:
        pytest.skip("PHP's command line is missing: apt-get install php-cli")
    page = subprocess.run(
        [php, *address.split("?")], cwd=site / "html/user", capture_output=True, text=True
    )
    assert (page.returncode, page.stderr, page.stdout == "served") == (0, "", is_served)


def test_guard_is_added_once_and_removed_exactly(tmp_path: Path) -> None:
    root = make_site(tmp_path / "project")
    assert "There is nothing to do." in run_cli("setup", root, "--yes").output
    assert run_cli("setup", root, "--remove", "--force", "--yes").exit_code == 0
    remaining_files = {path.name: path.read_text() for path in (root / "html/project").iterdir()}
    assert remaining_files == {"project.inc": PROJECT_INC}
