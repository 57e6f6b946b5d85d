"""Tests ``pyboinc setup`` on projects that have other apps, and on projects meant to be private.

All apps share the *feeder*, BOINC's daemon that keeps jobs ready for hosts in a fixed number of
*slots*, which are places in shared memory.  With ``--allapps`` it divides them among the apps by
their *weights*.  With ``--purge_stale`` it *evicts* a job that no host has taken for a while.
Accounts are *open* if anybody may create one.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.history import History
from boinc_project.place import StandIn, private_key
from boinc_project.project_directory import cached_key, snapshot_tree
from runs.cli_apps import run_cli

from pyboinc.backends.boinc.project import Project
from pyboinc.shipping import app_versions
from pyboinc.shipping.archive import signing


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StandIn]:
    """A project as BOINC's ``make_project`` leaves it.

    To keep the tests quick, setup gets a ready-made signing key, and builds for only one platform.
    """
    mariadb.require()
    key = private_key()
    monkeypatch.setattr(signing, "generate", lambda: key)
    monkeypatch.setattr(app_versions, "PLATFORMS", ("x86_64-pc-linux-gnu",))
    with closing(StandIn(tmp_path / "my project", prepared=False)) as stand_in:
        yield stand_in


def run_setup(project: StandIn, *flags: object) -> str:
    result = run_cli("setup", project.root, "--yes", *flags)
    assert result.exit_code == 0, result.output
    return result.output


def add_other_app(project: StandIn, host_count: int = 1) -> None:
    with closing(project.connect()) as connection:
        history = History(connection)
        history.app_id("other")
        history.add_hosts(host_count)


def feeder_command(project: StandIn) -> str:
    return Project(project.root, "pyboinc").read_daemons()[0].command


def are_accounts_open(project: StandIn) -> bool:
    return Project(project.root, "pyboinc").read_config().value("disable_account_creation") == "0"


def edit_config(project: StandIn, old: str, new: str) -> None:
    path = project.root / "config.xml"
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def test_dry_run_explains_every_project_wide_change(project: StandIn) -> None:
    add_other_app(project, host_count=600)
    before = snapshot_tree(project.root)
    diff, _, effects = run_setup(project, "--dry-run").partition("so they affect all its apps:")
    options = re.findall(r"^\+ {8}<(\w+)>[^<\n]+</", diff, re.MULTILINE)
    assert len(options) == 5
    for name in (*options, "--purge_stale", "--allapps"):
        assert name in effects
    assert "600 hosts make up to 10 requests a second" in effects
    assert snapshot_tree(project.root) == before


def test_other_app_gets_its_own_slots_unless_the_administrator_objects(project: StandIn) -> None:
    run_setup(project, "--no-make-key")
    assert feeder_command(project) == "feeder -d 3 --purge_stale 1"
    add_other_app(project)
    assert "(other 50%, pyboinc 50%)" in run_setup(project)
    assert feeder_command(project) == "feeder -d 3 --purge_stale 1 --allapps"
    edit_config(project, " --allapps", "")
    assert "a large batch holds up other apps' newer jobs" in run_setup(project)
    assert feeder_command(project) == "feeder -d 3 --purge_stale 1"


def test_app_without_weight_does_not_lose_its_slots(project: StandIn) -> None:
    add_other_app(project)
    project.execute("update app set weight=0")
    assert "give each app a weight above 0" in run_setup(project, "--no-make-key")
    assert "--allapps" not in feeder_command(project)


def test_feeder_evicts_nothing_once_an_app_uses_homogeneous_redundancy(project: StandIn) -> None:
    """That BOINC option sends all instances of a job to similar computers.

    With it, ``--purge_stale`` would create an extra instance at each eviction.
    """
    add_other_app(project)
    run_setup(project, "--no-make-key")
    project.execute("update app set homogeneous_redundancy=1 where name='other'")
    run_setup(project)
    assert feeder_command(project) == "feeder -d 3 --allapps"
    assert "There is nothing to do." in run_setup(project)


def test_setup_without_the_database_says_that_it_saw_no_other_apps(project: StandIn) -> None:
    add_other_app(project)
    project.execute("update app set homogeneous_redundancy=1 where name='other'")
    run_setup(project, "--no-make-key")
    project.set_database_host(str(project.root / "no socket"))
    assert "cannot tell what the feeder's flags do to other apps" in run_setup(project)
    project.set_database_host(mariadb.socket())
    assert "cannot tell" not in run_setup(project)
    assert feeder_command(project) == "feeder -d 3 --allapps"


def test_first_setup_closes_accounts_and_its_advice_opens_them(project: StandIn) -> None:
    advice = run_setup(project).splitlines()[-1]
    assert not are_accounts_open(project)
    assert run_cli(*shlex.split(advice)[1:], "--yes").exit_code == 0
    run_setup(project)
    assert are_accounts_open(project)


def test_accounts_that_the_administrator_has_opened_stay_open(project: StandIn) -> None:
    run_setup(project)
    edit_config(project, "<disable_account_creation>1", "<disable_account_creation>0")
    assert "anybody can create an account" not in run_setup(project)
    assert are_accounts_open(project)


def test_removal_says_that_it_opens_accounts_again(project: StandIn) -> None:
    run_setup(project)
    assert "anybody can create an account again" in run_setup(project, "--remove")
    assert are_accounts_open(project)


def test_project_whose_hosts_work_for_another_app_is_closed_only_on_request(
    project: StandIn,
) -> None:
    add_other_app(project)
    assert "--close-accounts" in run_setup(project)
    assert are_accounts_open(project)
    run_setup(project, "--close-accounts")
    assert not are_accounts_open(project)


def test_public_project_stays_open(project: StandIn, tmp_path: Path) -> None:
    (tmp_path / "key").write_text(cached_key("first"))
    run_setup(project, "--public-key", tmp_path / "key")
    assert are_accounts_open(project)


@pytest.mark.parametrize("app", ["pyboinc", "ours"])
def test_commands_that_doctor_advises_for_a_new_version_work_when_copied(
    project: StandIn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, app: str
) -> None:
    monkeypatch.chdir(tmp_path)
    run_setup(project, "--app", app)
    output = run_cli("doctor", "--project", project.root, "--app", app).output
    (advice,) = re.findall(r"to add it: (pyboinc build .*)", output)
    build, install = (shlex.split(command)[1:] for command in advice.split(" && "))
    assert run_cli(*build).exit_code == 0
    assert run_cli(*install, "--yes").exit_code == 0
    assert project.select("select max(version_num) from app_version") == [(2,)]
