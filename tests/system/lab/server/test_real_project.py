"""Tests of a lab that forwards its jobs to a full BOINC server, the *real project*.

``StandIn`` imitates that server's directory and database, and ``World`` its daemons and hosts.  An
account has a *full key*, and a *weak key* that only lets a computer work for the project.

The lab's *office computers* are its hosts, to which it gives an account key of the real project.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock, call

import pytest
from boinc_project import mariadb
from boinc_project.place import StandIn
from boinc_project.recovery import EXPECTED, FILES, compute
from boinc_project.world import World
from runs.masters import Workdir, finish
from servers.lab_site import LabSite, OfficeComputer, start_master

from pyboinc.backends import Counts
from pyboinc.backends.boinc.backend import BoincBackend
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.setup.account import CreateAccount, own_computers_key
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.jobdir import JobDirectory, RunRecord
from pyboinc.lab.server import real_project
from pyboinc.lab.server.lab_batch import LabBatch
from pyboinc.lab.server.real_project import RealProject
from pyboinc.shipping.archive import signing

# The weak key of the stand-in's user 3, ada@example.org, whose full key (authenticator) is "key 3"
# and whose password hash is "hash 3".  BOINC's formula is ID + "_" + md5(full key + password hash).
WEAK_KEY = "3_e753df34d05427048b6df35f483eb377"


def test_lab_signs_and_forwards_jobs_to_remote_project(tmp_path: Path) -> None:
    mariadb.require()
    project = StandIn(tmp_path / "project")
    world = World(project)
    world.compute = compute
    user = "--batch-user", "ada@example.org"
    flags = "--project", str(project.root), "--signing-key", str(project.key), *user
    lab = LabSite(tmp_path, *flags)
    try:
        ann = lab.invite("ann")
        workdir = Workdir(tmp_path / "job", FILES)
        with world.at_work():
            run = finish(start_master(workdir, ann))
        assert (run.stdout, run.code) == (EXPECTED, 0), run
        computer = OfficeComputer(lab.address, lab.password, 1)
        reply = computer.ask_lab()
        assert f"<authenticator>{WEAK_KEY}</authenticator>" in reply
        assert "key 3" not in reply
        assert computer.works_for == "http://127.0.0.1:0/test/"
    finally:
        lab.kill(signal.SIGTERM)
        world.close()
        project.close()


@pytest.fixture
def project(tmp_path: Path) -> Iterator[StandIn]:
    mariadb.require()
    with closing(StandIn(tmp_path / "project")) as project:
        yield project


def test_lab_forwards_gpu_jobs_once_the_project_is_set_up_for_them(
    project: StandIn, tmp_path: Path
) -> None:
    project.install_app_version()
    world = World(project)
    world.compute = compute
    flags = "--project", str(project.root), "--signing-key", str(project.key)
    lab = LabSite(tmp_path, *flags, "--batch-user", "ada@example.org")
    try:
        ann = lab.invite("ann")
        workdir = Workdir(tmp_path / "job", FILES)
        refused = finish(start_master(workdir, ann, "--gpus=1"))
        assert (refused.code, "is not set up for GPUs" in refused.stderr) == (2, True), refused
        project.set_up(gpu=True)
        with world.at_work():
            run = finish(start_master(workdir, ann, "--gpus=1"))
        assert (run.stdout, run.code) == (EXPECTED, 0), run
        assert project.select("select distinct appid from workunit") == [(2,)]
    finally:
        lab.kill(signal.SIGTERM)
        world.close()


def key_for_computers(project: StandIn, lab_directory: Path) -> str:
    real = RealProject(project.root, "ada@example.org", project.key)
    return real.account(lab_directory).authenticator


def test_office_computers_get_the_weak_key(
    project: StandIn, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert key_for_computers(project, tmp_path) == WEAK_KEY
    project.execute("insert ignore into host (userid) values (3)")
    assert key_for_computers(project, tmp_path) == WEAK_KEY
    assert "full key" not in capfd.readouterr().err


def test_lab_without_owner_or_key_uses_the_account_of_setup_and_warns(
    project: StandIn, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """The lab is given neither ``--batch-user``, the owner of its batches, nor ``--signing-key``.

    Its computers then get the key of the account that ``pyboinc setup`` has created.
    """
    CreateAccount(Project(project.root, "pyboinc")).do(project.root)
    key = RealProject(project.root, None, None).account(tmp_path).authenticator
    assert key == own_computers_key(Project(project.root, "pyboinc")) != WEAK_KEY
    assert "restart it with --signing-key FILE" in capfd.readouterr().err


def test_packages_are_those_of_the_projects_newest_versions(
    project: StandIn, tmp_path: Path
) -> None:
    for version, modules in (("1.0", "scipy"), ("1.1", "numpy")):
        path = project.root / "apps/pyboinc" / version / "x86_64-pc-linux-gnu"
        path.mkdir(parents=True)
        (path / "version.xml").write_text(
            f"<!-- Modules of packages in it: {modules} -->"
            f"<!-- Built with the requirements: {modules} -->"
        )
    capabilities = RealProject(project.root, None, None).capabilities(tmp_path)
    assert (capabilities["platforms"], capabilities["modules"]) == (
        ["x86_64-pc-linux-gnu"],
        ["numpy"],
    )
    output = "versions-project-1.2"
    assert f"{capabilities['add_package']} scipy{capabilities['after_adding']}" == (
        f"pyboinc build --version 1.2 --output {output} --with numpy --public-key "
        f"{project.pyboinc_folder}/public_key --with scipy && "
        f"pyboinc setup {project.root} --apps {output}"
    )


def test_lab_says_at_its_start_that_it_signs_members_code(
    project: StandIn, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    RealProject(project.root, "ada@example.org", project.key).account(tmp_path)
    stderr = capfd.readouterr().err
    assert f"signs its members' code with the project's key {project.key}" in stderr


@pytest.mark.parametrize(
    ("passphrase", "problem"), [("", "is not the project's key"), ("sesame", "has a passphrase")]
)
def test_lab_warns_at_its_start_of_a_key_that_it_cannot_use(
    project: StandIn,
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
    passphrase: str,
    problem: str,
) -> None:
    key_file = tmp_path / "other.pem"
    signing.save(signing.generate(), key_file, passphrase)
    RealProject(project.root, "ada@example.org", key_file).account(tmp_path)
    assert f"{key_file} {problem}" in capfd.readouterr().err


def test_daemons_of_another_user_may_enter_a_batch_but_not_list_the_lab(
    project: StandIn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = tmp_path / "lab"
    path = lab / "people/ann/token"
    path.mkdir(0o700, parents=True)
    lab.chmod(0o700)
    # The lab grants nothing if the project belongs to root or to the lab's own user.  So give the
    # project another owner than root, and make the lab's user ID differ from the owner's.
    if os.geteuid() == 0:
        os.chown(project.root, 1, -1)
    monkeypatch.setattr(real_project, "os", Mock(wraps=os, geteuid=lambda: -1))
    with closing(JobDirectory(path)) as directory:
        directory.lock()
        directory.begin(RunRecord("token", "boinc", 1, "app.py"))
        RealProject(project.root, None, None).open_backend(directory, "own", None).close()
    assert [folder.stat().st_mode & 0o777 for folder in (lab, path)] == [0o710, 0o710]


def test_retiring_a_finished_batch_also_retires_it_at_the_real_project(tmp_path: Path) -> None:
    backend = Mock(BoincBackend)
    batch = LabBatch(tmp_path, Mock(), None)
    batch.directory.state.mkdir()
    batch.backend = backend
    batch.progress.counts = Counts(total=1, done=1)
    batch.retire()
    assert backend.method_calls == [call.retire(), call.close()]


def test_administrator_is_warned_of_computers_with_the_full_key(
    project: StandIn, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """The account already has a host, which may have been given the full key earlier."""
    project.execute("insert ignore into host (userid) values (3)")
    assert key_for_computers(project, tmp_path) == WEAK_KEY
    warning = capfd.readouterr().err
    assert "Replace the key" in warning
    assert "key 3" not in warning


def test_project_that_sends_the_full_key_in_links_is_refused(
    project: StandIn, tmp_path: Path
) -> None:
    """gui_urls.xml has the links that a project sends to clients, with their tags filled in."""
    links = project.root / "gui_urls.xml"
    links.write_text("<gui_urls><gui_url><url>a.php?k=<authenticator/></url></gui_url></gui_urls>")
    with pytest.raises(ConfigurationError, match=r"gui_urls\.xml contains <authenticator/>"):
        key_for_computers(project, tmp_path)
    links.write_text(links.read_text().replace("authenticator", "weak_auth"))
    assert key_for_computers(project, tmp_path) == WEAK_KEY
