"""Tests that ``pyboinc setup`` prepares a project, changes nothing else, and can be undone.

The projects here have no database, and BOINC's programs are fakes.  These log their calls in the
project's file ``calls``, and list the registered app versions in the file ``database``.

Setup records its changes in ``pyboinc/setup.json``.  Some tests edit that record together with
config.xml, to imitate a project that an earlier release has set up.  The *feeder* is BOINC's daemon
that offers jobs to hosts.

``make_project`` without qualification is the tests' helper, which imitates BOINC's tool of the same
name.  "open sesame" is the database password in its config.xml.  BOINC's ``xadd`` registers an app
in the database, and its ``update_versions`` registers app versions.
"""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path
from xml.etree import ElementTree

import pytest
from boinc_project.project_directory import (
    CONFIG,
    DAEMONS,
    OLD_UPDATE_VERSIONS,
    boinc_host_name,
    cached_key,
    config_of,
    make_project,
    make_versions,
    put_program,
    snapshot_tree,
    start_project,
)
from click.testing import Result
from runs.cli_apps import run_cli, run_process
from runs.doc_sessions import section
from source import ROOT

from pyboinc.backends.boinc import scripts
from pyboinc.backends.boinc.configuration.app_versions import VersionId, VersionRow
from pyboinc.backends.boinc.project import DatabaseLogin
from pyboinc.backends.boinc.setup import registration
from pyboinc.backends.boinc.setup.config_editor import ConfigEditor
from pyboinc.backends.boinc.setup.owned_project import OwnedProject
from pyboinc.shipping.app_versions import AppVersion, version_xml, write_version
from pyboinc.utils.filesystem import disk

PLATFORMS = ("riscv64-unknown-linux-gnu", "x86_64-pc-linux-gnu")
VERSIONS = tuple(f"1.0/{platform}" for platform in PLATFORMS)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    # PyMySQL would load the system's certificates for each attempt to reach the database.
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    return make_project(tmp_path / "project")


def protect_private_key(project: Path) -> Path:
    """Make BOINC's private key owner-only, as setup does and ``--remove`` does not undo."""
    (project / "keys/code_sign_private").chmod(0o600)
    return project


@pytest.fixture
def built_versions(tmp_path: Path) -> Path:
    """A directory with app versions for two platforms, as `pyboinc build` writes it."""
    return make_versions(
        tmp_path / "built", "1.0/x86_64-pc-linux-gnu", "1.0/riscv64-unknown-linux-gnu"
    )


@pytest.fixture(scope="module")
def key() -> str:
    return cached_key("first")


def run_setup(project: Path, *flags: object) -> Result:
    """Run setup without generating a key on the server; test_server_key.py covers that case."""
    return run_cli("setup", project, "--yes", "--no-make-key", *flags)


def read_lines(path: Path) -> list[str]:
    return path.read_text().splitlines()


def read_daemons(project: Path) -> list[dict[str, str]]:
    """Return the daemons in config.xml, parsed independently of PyBOINC."""
    root = ElementTree.parse(project / "config.xml").getroot()
    return [
        {value.tag: (value.text or "").strip() for value in daemon}
        for daemon in root.findall("daemons/daemon")
    ]


VALIDATOR = {
    "cmd": "script_validator -d 3 --app pyboinc --sleep_interval 1 --max_granted_credit 100000"
    " --init_script pyboinc_present",
    "output": "pyboinc_validator.log",
    "pid_file": "pyboinc_validator.pid",
}
SCRIPT_VALIDATOR = (
    "script_validator -d 3 --app pyboinc --sleep_interval 1 --max_granted_credit 100000"
    " --init_script pyboinc_validate --compare_script pyboinc_compare"
)
ASSIMILATOR = {
    "cmd": "script_assimilator -d 3 --app pyboinc --sleep_interval 1 --script pyboinc_assimilate",
    "output": "pyboinc_assimilator.log",
    "pid_file": "pyboinc_assimilator.pid",
}
POLICY = {
    "cmd": "pyboinc_policy --app pyboinc",
    "output": "pyboinc_policy.log",
    "pid_file": "pyboinc_policy.pid",
}

DEFAULT_DAEMONS = [{"cmd": f"{name} -d 3"} for name in DAEMONS]
"""The daemons of a project before `pyboinc setup`."""

FEEDER = {"cmd": "feeder -d 3 --purge_stale 1"}

DAEMONS_AFTER_SETUP = [FEEDER, *DEFAULT_DAEMONS[1:], VALIDATOR, ASSIMILATOR, POLICY]


# What setup changes.


def test_setup_prepares_project(
    project: Path, built_versions: Path, tmp_path: Path, key: str
) -> None:
    before = snapshot_tree(project)
    (tmp_path / "key.pub").write_text(key)
    result = run_setup(project, "--apps", built_versions, "--public-key", tmp_path / "key.pub")
    assert result.exit_code == 0, result.output
    assert read_daemons(project) == DAEMONS_AFTER_SETUP
    # The original lines are still there, in the same order, except for two that setup edits.
    for name in ("config.xml", "project.xml"):
        remaining_lines = iter(read_lines(project / name))
        original_lines = before[name][1].decode().splitlines()
        assert all(
            line in remaining_lines
            for line in original_lines
            if "daily_result_quota" not in line and "feeder" not in line
        )
    root = ElementTree.parse(project / "project.xml").getroot()
    assert [element.findtext("name") for element in root.findall("app")] == ["pyboinc"]
    platforms = [element.findtext("name") for element in root.findall("platform")]
    assert platforms[-2:] == ["anonymous", "riscv64-unknown-linux-gnu"]
    assert len({*platforms}) == len(platforms)
    template = (project / "templates/pyboinc_out").read_text()
    assert "<max_nbytes>64000000</max_nbytes>" in template
    assert "<open_name>out</open_name>" in template
    for name in scripts.NAMES:
        assert os.access(project / "bin" / name, os.X_OK)
        assert (project / "bin" / name).read_text() == scripts.read_script(name)
    assert (project / "pyboinc/public_key").read_text() == key
    for name in (".", "batches", "failed", "kept", "archives"):
        assert (project / "pyboinc" / name).stat().st_mode & 0o7777 == 0o2775
    main = "apps/pyboinc/1.0/x86_64-pc-linux-gnu/pyboinc_1.0_x86_64-pc-linux-gnu"
    assert (project / main).read_bytes() == (built_versions / main).read_bytes()
    assert os.access(project / main, os.X_OK)
    assert read_lines(project / "calls") == ["xadd", "update_versions --noconfirm"]
    assert "Now start the project's daemons" in result.output
    assert "open sesame" not in result.output


def test_setup_ends_with_what_it_has_left_undone(project: Path) -> None:
    result = run_setup(project)
    assert result.exit_code == 0, result.output
    assert "Done, except:\n  * no public key yet: " in result.stdout


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["eve"], "'eve' is not an e-mail address"),
        (["<b>@example.org"], "is not an e-mail address"),
        ([f"{'e' * 250}@example.org"], "is not an e-mail address"),
        (["eve@example.org", "--remove"], "--add-account makes no other change"),
        (["eve@example.org", "--close-accounts"], "--add-account makes no other change"),
    ],
)
def test_invalid_request_for_an_account_is_refused(
    project: Path, flags: list[str], message: str
) -> None:
    result = run_cli("setup", project, "--yes", "--add-account", *flags)
    assert (result.exit_code, message in result.stderr) == (2, True), result.output


def read_options(project: Path) -> dict[str, str]:
    """Return the options in <config>.  As in BOINC, the last element of each name wins."""
    root = ElementTree.parse(project / "config.xml").getroot()
    return {element.tag: (element.text or "").strip() for element in root.iterfind("config/*")}


def test_setup_sets_one_result_per_host_and_quota(project: Path) -> None:
    before = read_options(project)
    assert run_setup(project).exit_code == 0
    changed = read_options(project).items() - before.items()
    assert changed == {
        ("one_result_per_host_per_wu", "1"),
        ("daily_result_quota", "10000"),
        ("next_rpc_delay", "60"),
        ("maintenance_delay", "60"),
        ("prefer_primary_platform", "1"),
    }


def test_localhost_is_replaced_by_real_host_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, no_jobs: None
) -> None:
    """Setup repairs a config.xml that has "localhost" as the project's <host>.

    BOINC's ``make_project`` writes that if the computer's address resolves to "localhost".
    ``bin/start`` starts only the daemons whose host is this computer's name, and so starts none.
    The project's other apps need the repair too, so ``--remove`` keeps it.
    """
    name = boinc_host_name()
    with monkeypatch.context() as patch:
        patch.setattr(socket, "gethostname", lambda: "localhost")
        project = make_project(tmp_path / "project")
        assert run_setup(project).exit_code == 0
        assert read_options(project)["host"] == "localhost"
    assert run_setup(project).exit_code == 0
    logs = project / f"log_{name}"
    assert (read_options(project)["host"], read_options(project)["log_dir"]) == (name, str(logs))
    assert logs.stat().st_mode & 0o7777 == 0o2775
    assert run_setup(project, "--remove").exit_code == 0
    assert read_options(project)["host"] == name, "the daemons of others go on"
    assert not [*project.glob("*.before-pyboinc-*")]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("<one_result_per_user_per_wu>0", "<one_result_per_user_per_wu>1"),
        ("<config>", "<config><one_result_per_host_per_wu>0</one_result_per_host_per_wu>"),
        ("<daily_result_quota>500", "<daily_result_quota>200"),
    ],
)
def test_only_default_options_are_changed(project: Path, old: str, new: str) -> None:
    """Setup keeps an option for which the administrator has chosen a value, here *new*."""
    path = project / "config.xml"
    path.write_text(path.read_text().replace(old, new))
    administrators_text = new.rpartition("<")[0] or new
    assert run_setup(project).exit_code == 0
    assert administrators_text in path.read_text()
    assert (
        len(read_options(project).items() - read_options(make_project(project / "new")).items())
        < 12
    )
    name = re.findall("<([a-z_]+_[a-z_]+)>", new)[-1]
    assert read_options(project)[name] == re.findall(">([0-9]+)", new)[-1]


def test_quota_that_the_administrator_has_put_back_is_kept(project: Path) -> None:
    assert run_setup(project).exit_code == 0
    path = project / "config.xml"
    path.write_text(path.read_text().replace("_quota>10000", "_quota>500"))
    assert "There is nothing to do." in run_setup(project).output
    for validator in ("script", "bitwise"):  # each of these runs saves the record again
        assert run_setup(project, "--validator", validator).exit_code == 0
    assert read_options(project)["daily_result_quota"] == "500"


def test_daemons_of_older_version_are_upgraded(project: Path) -> None:
    assert run_setup(project).exit_code == 0
    credit = " --max_granted_credit 100000"
    for name in ("config.xml", "pyboinc/setup.json"):
        path = project / name
        assert credit in path.read_text()
        path.write_text(path.read_text().replace(credit, ""))
    assert run_setup(project).exit_code == 0
    assert read_daemons(project) == DAEMONS_AFTER_SETUP
    assert read_options(project)["one_result_per_host_per_wu"] == "1"
    assert "There is nothing to do." in run_setup(project).output


def test_a_second_run_finds_nothing_to_do(project: Path, built_versions: Path) -> None:
    assert run_setup(project, "--apps", built_versions, "--validator", "script").exit_code == 0
    before = snapshot_tree(project)
    for flags in (["--apps", built_versions, "--validator", "script"], []):
        result = run_setup(project, *flags)
        assert (result.exit_code, snapshot_tree(project)) == (0, before)
        assert "There is nothing to do." in result.output


def test_dry_run_shows_changes_without_applying_them(project: Path, built_versions: Path) -> None:
    before = snapshot_tree(project)
    result = run_cli("setup", project, "--apps", built_versions, "--dry-run")
    assert (result.exit_code, snapshot_tree(project)) == (0, before)
    output = result.output.splitlines()
    for line in (
        "--- a/config.xml",
        f"+            <cmd>{VALIDATOR['cmd']}</cmd>",
        "+        <name>pyboinc</name>",
        f"write  bin/pyboinc_assimilate ({len(scripts.read_script('pyboinc_assimilate')):,} bytes)",
        "make   pyboinc/kept/",
        "run    bin/xadd  (adds the app)",
        f"run    bin/update_versions --noconfirm  (adds {', '.join(VERSIONS)})",
    ):
        assert line in output
    assert not [line for line in output if "open sesame" in line]


def test_non_interactive_setup_requires_yes(project: Path) -> None:
    before = snapshot_tree(project)
    result = run_cli("setup", project)
    assert (result.exit_code, snapshot_tree(project)) == (2, before)
    assert "--yes" in result.stderr


def test_prompts_of_old_update_versions_are_confirmed(project: Path, built_versions: Path) -> None:
    """Before November 2022, BOINC's update_versions asked for confirmation of each version."""
    put_program(project / "bin/update_versions", OLD_UPDATE_VERSIONS)
    result = run_setup(project, "--apps", built_versions)
    assert result.exit_code == 0, result.output
    assert len(read_lines(project / "database")) == 2


def test_a_new_version_is_added_later(project: Path, built_versions: Path, tmp_path: Path) -> None:
    assert run_setup(project, "--apps", built_versions).exit_code == 0
    newer = make_versions(tmp_path / "newer", "1.1/x86_64-pc-linux-gnu")
    result = run_setup(project, "--apps", newer / "apps")
    assert result.exit_code == 0, result.output
    assert read_lines(project / "calls")[2:] == ["update_versions --noconfirm"]
    assert "apps/pyboinc/1.1/x86_64-pc-linux-gnu" in read_lines(project / "database")


@pytest.mark.parametrize("first", ["trivial", "bitwise", "script"])
def test_validator_flag_replaces_validator(project: Path, first: str) -> None:
    assert run_setup(project, "--validator", first).exit_code == 0
    again = run_setup(project)
    assert "There is nothing to do." in again.output
    assert run_setup(project, "--validator", "script").exit_code == 0
    commands = [daemon["cmd"] for daemon in read_daemons(project)]
    assert commands[3:] == [SCRIPT_VALIDATOR, ASSIMILATOR["cmd"], POLICY["cmd"]]


@pytest.fixture
def running_daemons(project: Path) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Fake daemon processes for a project that is set up, by the names of their pid files.

    Like BOINC's daemons, each exits shortly after SIGHUP.  It then stays a zombie, as it would in a
    container without an init process.
    """
    start_project(project)
    assert run_setup(project).exit_code == 0
    running: dict[str, subprocess.Popen[bytes]] = {}
    for name in (*DAEMONS, "pyboinc_validator", "pyboinc_assimilator", "pyboinc_policy"):
        if name.startswith("pyboinc"):
            assert run_setup(project).exit_code == 0
        script = "trap 'sleep 0.1; exit' HUP; echo ready; read -r nothing"
        programs = [daemon["cmd"].split()[0] for daemon in read_daemons(project)]
        running[name] = subprocess.Popen(
            ["sh", "-c", script, *programs], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        # Popen can return before the command line appears in /proc, where setup looks for it.
        assert running[name].stdout.readline() == b"ready\n"
        pid_file = project / f"pid_{boinc_host_name()}" / f"{name}.pid"
        pid_file.write_text(f"{running[name].pid}\n")
    yield running
    for process in running.values():
        process.kill()
        process.communicate()


@pytest.mark.linux  # daemons are found in /proc
def test_daemons_are_started(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]]
) -> None:
    # The fixture ran setup once for each missing daemon.
    assert read_lines(project / "calls").count("start") == 3
    assert "There is nothing to do." in run_setup(project).output
    result = run_setup(project, "--validator", "script")
    assert result.exit_code == 0, result.output
    assert [name for name, process in running_daemons.items() if process.poll() is not None] == [
        "pyboinc_validator"
    ]
    assert read_lines(project / "calls").count("start") == 4
    assert "Now start" not in result.output


@pytest.mark.linux  # daemons are found in /proc
def test_remove_stops_daemons_without_restarting_feeder(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]], no_jobs: None
) -> None:
    """A host that asks for work while the feeder is down may be told to wait for an hour."""
    starts = read_lines(project / "calls").count("start")
    assert run_setup(project, "--remove").exit_code == 0
    ended = {name for name, process in running_daemons.items() if process.poll() is not None}
    assert ended == {"pyboinc_validator", "pyboinc_assimilator", "pyboinc_policy"}
    assert read_lines(project / "calls").count("start") == starts


@pytest.mark.linux  # daemons are found in /proc
def test_daemons_are_started_from_the_new_config(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]], no_jobs: None
) -> None:
    put_program(project / "bin/start", "#!/bin/sh\ncp config.xml started\n")
    assert run_setup(project, "--validator=script").exit_code == 0
    assert (project / "started").read_text() == (project / "config.xml").read_text()


@pytest.mark.linux  # daemons are found in /proc
def test_a_feeder_gets_its_flags(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]]
) -> None:
    """The project was set up by a release that did not add ``--purge_stale``."""
    for name in ("config.xml", "pyboinc/setup.json"):
        text = (project / name).read_text()
        (project / name).write_text(text.replace(" --purge_stale 1", ""))
    assert run_setup(project).exit_code == 0
    assert read_daemons(project) == DAEMONS_AFTER_SETUP
    assert [name for name, process in running_daemons.items() if process.poll() is not None] == [
        "feeder"
    ]


@pytest.mark.parametrize(
    ("flags", "added_flags"),
    [
        ("-purge_stale 5 --random_order_db", ""),
        ("--allapps --priority_order", " --purge_stale 1"),
        ("--by_batch", " --purge_stale 1"),
        ("--purge_stale 5 --mod 2 0", ""),
        ("--random_order", " --purge_stale 1"),
    ],
)
def test_custom_feeder_flags_are_kept(project: Path, flags: str, added_flags: str) -> None:
    path = project / "config.xml"
    path.write_text(path.read_text().replace("feeder -d 3", f"feeder -d 3 {flags}"))
    assert run_setup(project).exit_code == 0
    assert read_daemons(project)[0]["cmd"] == f"feeder -d 3 {flags}{added_flags}"


def set_up_with_random_order(project: Path) -> None:
    """Set up the project as an earlier release did, with ``--random_order`` for the feeder."""
    assert run_setup(project).exit_code == 0
    for path in (project / "config.xml", project / "pyboinc/setup.json"):
        text = path.read_text()
        path.write_text(text.replace("--purge_stale 1", "--purge_stale 1 --random_order"))


@pytest.mark.parametrize("flags", ["", " --by_batch"])
def test_random_order_of_an_earlier_release_is_removed(
    project: Path, no_jobs: None, flags: str
) -> None:
    """The feeder obeys its last ordering flag, and ``--random_order`` ignores all priorities."""
    path = project / "config.xml"
    original = path.read_text().replace("feeder -d 3", f"feeder -d 3{flags}")
    path.write_text(original)
    set_up_with_random_order(project)
    assert "the priorities of all apps' jobs apply again" in run_setup(project).output
    assert read_daemons(project)[0]["cmd"] == f"feeder -d 3{flags} --purge_stale 1"
    assert "There is nothing to do." in run_setup(project).output
    assert run_setup(project, "--remove").exit_code == 0
    assert path.read_text() == original


def test_random_order_is_removed_once_from_an_edited_command(project: Path, no_jobs: None) -> None:
    path = project / "config.xml"
    set_up_with_random_order(project)
    path.write_text(path.read_text().replace("feeder -d 3", "feeder -d 1"))
    assert run_setup(project).exit_code == 0
    assert read_daemons(project)[0]["cmd"] == "feeder -d 1 --purge_stale 1"
    assert run_setup(project, "--remove").exit_code == 0
    assert "--random_order" not in path.read_text()


def test_random_order_that_the_administrator_adds_again_is_kept(project: Path) -> None:
    path = project / "config.xml"
    set_up_with_random_order(project)
    assert run_setup(project).exit_code == 0
    path.write_text(path.read_text().replace("stale 1", "stale 1 --random_order"))
    output = run_setup(project).output
    assert "There is nothing to do." in output
    assert "--random_order ignores the priorities of jobs" in output


@pytest.mark.linux  # daemons are found in /proc
def test_policy_daemon_of_an_earlier_release_is_restarted(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]]
) -> None:
    (project / "bin/pyboinc_policy").write_text("# an earlier release\n")
    assert run_setup(project).exit_code == 0
    assert [name for name, process in running_daemons.items() if process.poll() is not None] == [
        "pyboinc_policy"
    ]


@pytest.mark.linux  # daemons are found in /proc
def test_policy_daemon_is_restarted_if_only_its_modules_have_changed(
    project: Path,
    running_daemons: dict[str, subprocess.Popen[bytes]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    finding = "FAIL  out of date: the daemon pyboinc_policy"
    assert finding not in run_cli("doctor", "--project", project).output
    monkeypatch.setattr(scripts, "_digest_of_code", lambda: "of the next release")
    assert finding in run_cli("doctor", "--project", project).output
    assert run_setup(project).exit_code == 0
    assert [name for name, process in running_daemons.items() if process.poll() is not None] == [
        "pyboinc_policy"
    ]


@pytest.mark.linux  # daemons are found in /proc
def test_policy_daemon_is_restarted_after_an_interrupted_upgrade(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]]
) -> None:
    """An interrupted setup has replaced the daemon's script, but has not restarted the daemon.

    Setup can tell from the daemon's pid file, which is older than the script.
    """
    os.utime(project / f"pid_{boinc_host_name()}" / "pyboinc_policy.pid", (1, 1))
    assert run_setup(project).exit_code == 0
    assert [name for name, process in running_daemons.items() if process.poll() is not None] == [
        "pyboinc_policy"
    ]


@pytest.mark.linux  # daemons are found in /proc
def test_hosts_get_a_short_delay_before_the_feeder_stops(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]]
) -> None:
    """Setup must write <maintenance_delay> before it stops the feeder to change its flags.

    While there is no feeder, the scheduler tells hosts to wait that long, by default an hour.
    """
    for name in ("config.xml", "pyboinc/setup.json"):
        text = (project / name).read_text().replace(" --purge_stale 1", "")
        (project / name).write_text(text.replace("<maintenance_delay>60</maintenance_delay>", ""))
    output = run_setup(project).output
    assert output.index("<maintenance_delay>60<") < output.index("stop   process")


def test_unedited_scripts_are_upgraded_without_a_diff(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr(scripts, "read_script", lambda name: "# an earlier release\n")
        assert run_setup(project).exit_code == 0
    output = run_setup(project).output
    assert "write  bin/pyboinc_validate (" in output
    assert "earlier release" not in output


@pytest.mark.parametrize("existing_text", [None, "<?php // the administrator's"])
def test_remote_apps_inc_is_added_unless_it_exists(
    project: Path, existing_text: str | None
) -> None:
    """BOINC's web page submit.php, which shows and aborts batches, requires this file."""
    path = project / "html/project/remote_apps.inc"
    path.parent.mkdir()
    if existing_text:
        path.write_text(existing_text)
    assert run_setup(project).exit_code == 0
    assert (existing_text or "$remote_apps = array();") in path.read_text()


@pytest.mark.linux  # daemons are found in /proc
def test_stopped_project_stays_stopped(
    project: Path, running_daemons: dict[str, subprocess.Popen[bytes]]
) -> None:
    (project / "stop_sched").touch()
    before = read_lines(project / "calls")
    result = run_setup(project, "--validator", "script")
    assert "Now start the project's daemons" in result.output
    assert read_lines(project / "calls") == before


def test_administrator_changes_are_kept(project: Path) -> None:
    assert run_setup(project).exit_code == 0
    path = project / "config.xml"
    text = path.read_text().replace("script_validator -d 3", "my_validator -d 4")
    text = text.replace("script_assimilator -d 3", "script_assimilator -d 1")
    path.write_text(
        text.replace("<pid_file>pyboinc_a", "<disabled>1</disabled><pid_file>pyboinc_a")
    )
    config = path.read_text()
    result = run_setup(project)
    assert (result.exit_code, path.read_text()) == (0, config)
    assert "a daemon of pyboinc is disabled" in result.output
    before = snapshot_tree(project)
    result = run_setup(project, "--validator", "script")
    assert (result.exit_code, snapshot_tree(project)) == (2, before)
    assert "another validator for the app pyboinc: 'my_validator -d 4 --app pyboinc" in (
        result.stderr
    )


@pytest.mark.parametrize("limit", [2_000_000, None])
def test_output_is_optional_only_if_validator_checks_it(project: Path, limit: int | None) -> None:
    """With ``<optional/>`` in the template, a host reports a failed slave as a success.

    That "success" has no output, so the validator must be one that rejects a missing output.
    """
    template = project / "templates/pyboinc_out"
    config = project / "config.xml"
    assert run_setup(project, *(["--output-limit", limit] if limit else [])).exit_code == 0
    original_config = config.read_text()
    optional = template.read_text()
    assert "<open_name>out</open_name>\n            <optional/>\n" in optional
    required = optional.replace("\n            <optional/>", "")
    for validator_command in (
        "sample_trivial_validator -d 3 --app pyboinc",  # from an earlier release, then edited
        "script_validator -d 3 --app pyboinc --init_script my_own",
    ):
        config.write_text(
            re.sub("(?<=<cmd>)script_validator[^<]*", validator_command, original_config)
        )
        assert run_setup(project).exit_code == 0
        assert template.read_text() == required
    config.write_text(original_config)
    assert run_setup(project).exit_code == 0
    assert template.read_text() == optional
    config.write_text(
        original_config.replace(
            "</config>", "<dont_store_success_stderr>1</dont_store_success_stderr></config>"
        )
    )
    assert run_setup(project).exit_code == 0
    # With this option BOINC discards the stderr of a success.  If the output were optional, a
    # failed slave would count as one, and its error message would be lost.
    assert template.read_text() == required


def test_app_flag_sets_name_everywhere(project: Path) -> None:
    assert run_setup(project, "--app", "science").exit_code == 0
    assert [daemon.get("pid_file") for daemon in read_daemons(project)[3:]] == [
        "science_validator.pid",
        "science_assimilator.pid",
        "science_policy.pid",
    ]
    assert (project / "templates/science_out").is_file()
    result = run_setup(project)
    assert result.exit_code == 2
    assert "is set up for the app science" in result.stderr


def set_up_with_compiled_assimilator(project: Path) -> None:
    """Set up the project as an earlier release did, with the C program ``pyboinc_deliver``."""
    assert run_setup(project).exit_code == 0
    put_program(project / "bin/pyboinc_deliver", "compiled")
    for name in ("config.xml", "pyboinc/setup.json"):
        text = (project / name).read_text()
        assert text.count("--script pyboinc_assimilate") == 1
        text = text.replace("--script pyboinc_assimilate", "--script pyboinc_deliver")
        (project / name).write_text(text)
    record = json.loads((project / "pyboinc/setup.json").read_text())
    record["files"]["bin/pyboinc_deliver"] = [sha256(b"compiled").hexdigest()]
    record["texts"]["config.xml"] = [sha256((project / "config.xml").read_bytes()).hexdigest()]
    record["built"] = ["bin/pyboinc_deliver 0123"]
    (project / "pyboinc/setup.json").write_text(json.dumps(record))


def test_compiled_assimilator_is_replaced_by_script(project: Path, no_jobs: None) -> None:
    before = snapshot_tree(protect_private_key(project))
    set_up_with_compiled_assimilator(project)
    assert run_setup(project).exit_code == 0
    assert read_daemons(project) == DAEMONS_AFTER_SETUP
    assert "There is nothing to do." in run_setup(project).output
    assert run_setup(project, "--remove").exit_code == 0
    (project / "calls").unlink()
    assert snapshot_tree(project) == before


def test_customized_compiled_assimilator_is_kept(project: Path) -> None:
    set_up_with_compiled_assimilator(project)
    config = project / "config.xml"
    config.write_text(config.read_text().replace("script_assimilator -d 3", "script_assimilator"))
    before = snapshot_tree(project)
    result = run_setup(project)
    assert (result.exit_code, snapshot_tree(project)) == (0, before)


def test_scripts_of_an_older_pyboinc_are_replaced(project: Path) -> None:
    assert run_setup(project).exit_code == 0
    put_program(project / "bin/pyboinc_validate", "#!/bin/sh\n# of an older PyBOINC\n")
    result = run_setup(project)
    assert "-# of an older PyBOINC" in result.output
    assert (project / "bin/pyboinc_validate").read_text() == scripts.read_script("pyboinc_validate")


def test_modes_do_not_depend_on_the_umask(project: Path) -> None:
    program = [sys.executable, "-m", "pyboinc", "setup", str(project), "--yes", "--no-make-key"]
    subprocess.run(program, check=True, umask=0o077, capture_output=True)
    assert (project / "templates/pyboinc_out").stat().st_mode & 0o777 == 0o664
    assert (project / "bin/pyboinc_assimilate").stat().st_mode & 0o777 == 0o775
    assert (project / "pyboinc/batches").stat().st_mode & 0o7777 == 0o2775
    assert (project / "config.xml").stat().st_mode & 0o777 == 0o644  # as before
    (backup,) = project.glob("config.xml.before-pyboinc-*")
    assert backup.stat().st_mode & 0o777 == 0o644


def test_group_members_can_create_jobs(project: Path) -> None:
    """With a umask of 022, BOINC's ``make_project`` denies the group write access to these."""
    assert "chmod  2775 templates\nchmod  2775 download\n" in run_setup(project).output
    for name in ("templates", "download"):
        assert (project / name).stat().st_mode & 0o7777 == 0o2775
    assert "There is nothing to do." in run_setup(project).output


def test_external_download_directory_is_supported(tmp_path: Path, no_jobs: None) -> None:
    download = tmp_path / "disk"
    download.mkdir(mode=0o755)
    project = make_project(tmp_path / "project", CONFIG.replace("{root}/download", str(download)))
    assert f"chmod  2775 {download}\n" in run_setup(project).output
    archive = f"pyb_slave_{'0' * 32}.zip"
    path = OwnedProject(project, "pyboinc").download_path(archive)
    path.parent.mkdir()
    path.touch()
    (project / "pyboinc/archives/7").write_text(f"{archive}\n")
    assert f"remove {path}\n" in run_setup(project, "--remove", "--force").output
    assert not path.exists()
    assert download.stat().st_mode & 0o7777 == 0o755


def test_only_its_owner_can_sign_app_versions(project: Path) -> None:
    """BOINC's ``make_project`` leaves the private key readable by every user of the server."""
    key = project / "keys/code_sign_private"
    assert key.stat().st_mode & 0o777 == 0o644
    assert "chmod  600 keys/code_sign_private\n" in run_setup(project).output
    assert key.stat().st_mode & 0o777 == 0o600


# What setup refuses to do.


def remove_config_xml(project: Path) -> None:
    (project / "config.xml").unlink()


def truncate_config_xml(project: Path) -> None:
    (project / "config.xml").write_text("<boinc><config>")


def remove_project_xml(project: Path) -> None:
    (project / "project.xml").unlink()


def remove_assimilator_program(project: Path) -> None:
    (project / "bin/script_assimilator").unlink()


def add_foreign_assimilator(project: Path) -> None:
    text = config_of(project)
    daemon = "<daemon><cmd>my_assimilator --app pyboinc</cmd></daemon>"
    (project / "config.xml").write_text(text.replace("</daemons>", f"{daemon}</daemons>"))


def add_foreign_template(project: Path) -> None:
    (project / "templates/pyboinc_out").write_text("<mine/>")


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (remove_config_xml, "is not a BOINC project"),
        (truncate_config_xml, "config.xml can not be read"),
        (remove_project_xml, "has no project.xml"),
        (remove_assimilator_program, "bin/script_assimilator is missing"),
        (add_foreign_assimilator, "another assimilator for the app pyboinc: 'my_assimilator"),
        (add_foreign_template, "templates/pyboinc_out exists, and"),
    ],
)
def test_broken_project_is_reported_and_unchanged(
    project: Path, damage: Callable[[Path], None], message: str
) -> None:
    damage(project)
    before = snapshot_tree(project)
    result = run_setup(project)
    assert (result.exit_code, snapshot_tree(project)) == (2, before)
    assert message in result.stderr


@pytest.mark.parametrize("app", ["", "a b", "../x", "1", "ü", "<x>"])
def test_invalid_app_name_is_rejected(project: Path, app: str) -> None:
    result = run_setup(project, "--app", app)
    assert result.exit_code == 2
    assert "an app can not be called" in result.stderr


def test_project_of_another_user_is_rejected(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemons run as the project's owner, and could not use files that root has created."""
    monkeypatch.setattr(os, "geteuid", lambda: 12345)
    result = run_setup(project)
    assert result.exit_code == 2
    assert "pyboinc setup" in result.stderr
    assert "sudo -u" in result.stderr


def test_changed_file_with_published_name_is_rejected(project: Path, built_versions: Path) -> None:
    assert run_setup(project, "--apps", built_versions).exit_code == 0
    for path in built_versions.rglob("pyboinc_*"):
        path.write_bytes(b"another one")
    result = run_setup(project, "--apps", built_versions)
    assert result.exit_code == 2
    assert "build a new version" in result.stderr


def test_equivalent_version_numbers_are_rejected(project: Path, tmp_path: Path) -> None:
    """BOINC reads 1.05 as 1.5, and would silently skip the second version."""
    assert run_setup(project, "--apps", make_versions(tmp_path / "a", "1.5/linux")).exit_code == 0
    result = run_setup(project, "--apps", make_versions(tmp_path / "b", "1.05/linux"))
    assert result.exit_code == 2
    assert "BOINC reads 1.05 as 1.5" in result.stderr


def test_invalid_apps_directory_is_rejected(
    project: Path, built_versions: Path, tmp_path: Path
) -> None:
    assert "has no apps/pyboinc" in run_setup(project, "--apps", tmp_path).stderr
    (tmp_path / "empty/apps/pyboinc").mkdir(parents=True)
    assert "holds no app version" in run_setup(project, "--apps", tmp_path / "empty").stderr
    (built_versions / "apps/pyboinc/1.0/riscv64-unknown-linux-gnu/link").symlink_to("/etc/passwd")
    assert "is not a regular file" in run_setup(project, "--apps", built_versions).stderr


def test_invalid_or_different_public_key_is_rejected(
    project: Path, tmp_path: Path, key: str
) -> None:
    wrong = tmp_path / "wrong"
    right = tmp_path / "right"
    wrong.write_text("no key")
    result = run_setup(project, "--public-key", wrong)
    assert result.exit_code == 2
    assert "this is not a PyBOINC public key" in result.stderr
    assert "no public key yet" in run_setup(project).output
    right.write_text(key)
    assert run_setup(project, "--public-key", right).exit_code == 0
    right.write_text(cached_key("second"))
    result = run_setup(project, "--public-key", right)
    assert result.exit_code == 2
    assert "is another key" in result.stderr
    assert run_setup(project, "--public-key", right, "--force").exit_code == 0
    assert (project / "pyboinc/public_key").read_text() == right.read_text()


def test_app_versions_with_another_key_are_rejected(
    project: Path, built_versions: Path, tmp_path: Path
) -> None:
    keys = [cached_key("first"), cached_key("second")]
    for name, key in zip(("ours", "other"), keys, strict=True):
        (tmp_path / name).write_text(key)
        version = AppVersion("pyboinc", "1.1", "x86_64-pc-linux-gnu", key)
        write_version(
            version, tmp_path / f"{name}_built", {"version.xml": version_xml(version, "main")}
        )
    assert run_setup(project, "--public-key", tmp_path / "ours").exit_code == 0
    result = run_setup(project, "--apps", tmp_path / "other_built")
    assert result.exit_code == 2
    assert re.search("trusts only the key .*, but this project's key", result.stderr)
    assert not (project / "apps/pyboinc").exists()
    assert run_setup(project, "--apps", tmp_path / "ours_built").exit_code == 0
    # These versions name no key, so they are accepted.
    assert run_setup(project, "--apps", built_versions).exit_code == 0


@pytest.mark.parametrize(
    ("program", "text"),
    [
        ("xadd", "echo no database; exit 255"),
        ("xadd", "exit 0"),
        ("update_versions", "echo 'Error: no .sig file for x, and no code signing private key'"),
        ("update_versions", "exit 1"),
    ],
)
def test_boinc_tool_failure_is_detected_despite_exit_code(
    project: Path, built_versions: Path, program: str, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_fake_registration(login: DatabaseLogin, app: str) -> registration.AppRegistration:
        """Return what the fake programs have registered, according to their log files."""
        paths = [Path(line) for line in read_lines(project / "database") if line]
        versions = {VersionId(100, path.name): VersionRow(False, "") for path in paths}
        has_app = "xadd" in read_lines(project / "calls")
        return registration.AppRegistration(has_app, frozenset(PLATFORMS), versions)

    for name in ("calls", "database"):
        (project / name).touch()
    monkeypatch.setattr(registration, "read_registration", read_fake_registration)
    working_program = (project / "bin" / program).read_text()
    put_program(project / "bin" / program, f"#!/bin/sh\n{text}\n")
    result = run_setup(project, "--apps", built_versions)
    assert result.exit_code == 3
    assert f"bin/{program} failed (" in result.stderr
    assert read_daemons(project) == DEFAULT_DAEMONS
    put_program(project / "bin" / program, working_program)
    result = run_setup(project, "--apps", built_versions)
    assert result.exit_code == 0, result.output
    assert len(read_daemons(project)) == 6
    assert "There is nothing to do." in run_setup(project).output


def test_private_key_in_custom_directory_is_protected(project: Path) -> None:
    (project / "keys").rename(project / "secrets")
    config = project / "config.xml"
    text = re.sub("<key_dir>.*</key_dir>", "", config.read_text())
    config.write_text(text.replace("<config>", "<config><key_dir>secrets</key_dir>"))
    key = project / "secrets/code_sign_private"
    key.chmod(0o644)
    assert run_setup(project).exit_code == 0
    assert key.stat().st_mode & 0o777 == 0o600


def test_extended_command_stays_xml_escaped() -> None:
    command = b"<cmd>cd_\xe9/feeder 2&gt;&amp;1"
    editor = ConfigEditor(b"<b><daemons><daemon>%s</cmd></daemon></daemons></b>" % command, [])
    (feeder,) = editor.daemons
    editor.set_command(feeder, f"{feeder.command} --purge_stale 1")
    assert command + b" --purge_stale 1</cmd>" in editor.data


# Undoing the setup.


@pytest.fixture
def no_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the database report no unfinished jobs, and be unavailable for everything else."""
    monkeypatch.setattr(registration, "read_registration_if_possible", lambda login, app: None)
    monkeypatch.setattr(registration, "count_unfinished_jobs", lambda login, app: 0)


EMPTY_DAEMONS = CONFIG[: CONFIG.index("<daemons>")] + "<daemons/>\n</boinc>\n"
NO_DAEMONS = CONFIG[: CONFIG.index("    <daemons>")] + "</boinc>\n"
ON_ONE_LINE = " ".join(CONFIG.split("\n")[1:])


@pytest.mark.parametrize(
    "config", [CONFIG, EMPTY_DAEMONS, NO_DAEMONS, ON_ONE_LINE, CONFIG.replace("\n", "\r\n")]
)
def test_remove_restores_every_file(
    tmp_path: Path, built_versions: Path, config: str, no_jobs: None
) -> None:
    project = make_project(tmp_path / "project", config)
    before = snapshot_tree(protect_private_key(project))
    for flags in ([], ["--validator", "script"]):
        assert run_setup(project, "--apps", built_versions, *flags).exit_code == 0
        assert len(read_daemons(project)) in (3, 6)
    (project / "pyboinc/failed/7").write_text("a line\n")
    result = run_setup(project, "--remove")
    assert result.exit_code == 0, result.output
    for name in ("calls", "database"):
        (project / name).unlink()
    assert snapshot_tree(project) == before
    assert "There is nothing to do." in run_setup(project, "--remove").output


def test_remove_keeps_later_changes_by_others(project: Path, no_jobs: None) -> None:
    assert run_setup(project).exit_code == 0
    path = project / "config.xml"
    edited = path.read_text().replace("script_validator -d 3", "script_validator -d 4")
    path.write_text(edited.replace("<tasks>", "<tasks><!-- since -->"))
    (project / "bin/pyboinc_compare").write_text("mine")
    result = run_setup(project, "--remove")
    assert result.exit_code == 0, result.output
    assert read_daemons(project) == DEFAULT_DAEMONS
    original = config_of(project)
    assert path.read_text() == original.replace("<tasks>", "<tasks><!-- since -->")
    assert (project / "bin/pyboinc_compare").read_text() == "mine"
    assert "bin/pyboinc_compare stays" in result.output
    assert list(project.glob("config.xml.before-pyboinc-*"))


def test_remove_is_refused_while_work_is_pending(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_setup(project).exit_code == 0
    assert "could not check for unfinished jobs" in run_setup(project, "--remove").stderr
    monkeypatch.setattr(registration, "count_unfinished_jobs", lambda login, app: 2)
    assert "2 jobs of the app pyboinc are not finished" in run_setup(project, "--remove").stderr
    (project / "pyboinc/kept/7").mkdir()
    (project / "pyboinc/kept/7/7_0.out").write_text("an output")
    assert "no master has taken" in run_setup(project, "--remove").stderr
    archive = f"pyb_slave_{'0' * 32}.zip"
    (project / "pyboinc/archives/7").write_text(f"{archive}\n")
    path = OwnedProject(project, "pyboinc").download_path(archive)
    path.parent.mkdir()
    batch_files = [
        path,
        path.with_name(f"{archive}.md5"),
        project / f"templates/pyboinc_{'0' * 16}_in",
    ]
    for path in batch_files:
        path.touch()
    (project / "templates/pyboinc_mine_in").touch()
    (project / "pyboinc/kept/8").mkdir()
    (project / "pyboinc/batches/7").write_text("/x/new\n")
    result = run_setup(project, "--remove")
    assert result.exit_code == 2
    assert "batches have not finished: 7 in /x; let" in result.stderr
    assert len(read_daemons(project)) == 6
    result = run_setup(project, "--remove", "--force")
    assert result.exit_code == 0, result.output
    assert len(read_daemons(project)) == 3
    assert (project / "pyboinc/kept/7/7_0.out").read_text() == "an output"
    assert [path for path in batch_files if path.exists()] == []
    assert (project / "templates/pyboinc_mine_in").exists()
    assert not (project / "pyboinc/kept/8").exists()


# Interrupted runs.


class Crash(BaseException):
    """Imitates a kill, since no handler for ordinary exceptions catches it."""


def crash_at(number: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Make disk operation *number* raise :class:`Crash` instead of running.

    Each such operation, or *step*, first calls ``disk.before_step``.  The first ``next()`` on this
    generator installs that hook, and the second removes it.
    """
    reached = 0

    def count(step: str, subject: str) -> None:
        nonlocal reached
        reached += 1
        if reached == number:
            raise Crash

    monkeypatch.setattr(disk, "before_step", count)
    yield reached
    monkeypatch.setattr(disk, "before_step", disk._ignore_step)


def run_setup_until_crash(
    project: Path, number: int, monkeypatch: pytest.MonkeyPatch, *flags: object
) -> bool:
    """Run setup, but crash before its disk operation *number*; return whether it got that far."""
    crash = crash_at(number, monkeypatch)
    next(crash)
    try:
        run_setup(project, *flags)
    except Crash:
        return True
    finally:
        next(crash, None)
    return False


STEP_STRIDE = 3 if os.environ.get("PYBOINC_TEST_EVERY_STEP", "") in ("", "0") else 1
"""The tests crash at every n-th step, and the seed selects the first.

It must be odd, so that the step numbers alternate between odd and even.  The first test below
recovers differently after each kind, and so covers both ways.
"""


def test_interrupted_setup_is_completed_or_undone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, no_jobs: None, seed: int
) -> None:
    """After a crash at an odd step, setup is run again.  In all cases ``--remove`` follows."""
    built_versions = make_versions(tmp_path / "built", "1.0/riscv64-unknown-linux-gnu")
    number = -seed % STEP_STRIDE
    has_crashed = True
    while has_crashed:
        number += STEP_STRIDE
        project = make_project(tmp_path / f"project{number}")
        before = snapshot_tree(protect_private_key(project))
        has_crashed = run_setup_until_crash(project, number, monkeypatch, "--apps", built_versions)
        if number % 2:
            assert run_setup(project, "--apps", built_versions).exit_code == 0
            assert [daemon["cmd"] for daemon in read_daemons(project)[3:]] == [
                VALIDATOR["cmd"],
                ASSIMILATOR["cmd"],
                POLICY["cmd"],
            ]
            assert "There is nothing to do." in run_setup(project, "--apps", built_versions).output
        assert run_setup(project, "--remove").exit_code == 0
        for name in ("calls", "database"):
            (project / name).unlink(missing_ok=True)
        assert snapshot_tree(project) == before, f"cut short before step {number}"
    assert number > 30


def test_interrupted_removal_is_completed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, no_jobs: None, seed: int
) -> None:
    number = -seed % STEP_STRIDE
    has_crashed = True
    while has_crashed:
        number += STEP_STRIDE
        project = make_project(tmp_path / f"project{number}")
        before = snapshot_tree(protect_private_key(project))
        assert run_setup(project).exit_code == 0
        has_crashed = run_setup_until_crash(project, number, monkeypatch, "--remove")
        assert run_setup(project, "--remove").exit_code == 0
        (project / "calls").unlink()
        assert snapshot_tree(project) == before, f"cut short before step {number}"
    assert number > 15


def test_documented_commands_replace_key(project: Path, tmp_path: Path) -> None:
    """Runs the commands that docs/project_maintenance.md gives for replacing a project's key."""
    page = section((ROOT / "docs/project_maintenance.md").read_text(), "## Replace a signing key")
    commands = re.findall(r"^pyboinc (\w+ .*)$", page, flags=re.MULTILINE)
    (tmp_path / "old").write_text(cached_key("first"))
    assert run_setup(project, "--public-key", tmp_path / "old").exit_code == 0
    (tmp_path / "new_keys").mkdir()

    for command in commands:
        words = command.replace("PROJECT_DIR", str(project)).split()
        extra_flags = {"keygen": ["--no-passphrase"], "setup": ["--yes"], "build": []}[words[0]]
        run = run_process(*words, *extra_flags, cwd=tmp_path)
        assert run.returncode == 0, run.stderr

    new = (tmp_path / "new_keys/pyboinc_public_key").read_text()
    assert (project / "pyboinc/public_key").read_text() == new
    assert list((project / "apps/pyboinc/2.0").iterdir())


def test_diff_hides_passwords(project: Path) -> None:
    config = project / "config.xml"
    secret = (
        "</daemons><recaptcha_private_key>open sesame</recaptcha_private_key>\n"
        "<replica_db_passwd>\n  open sesame\n  </replica_db_passwd>\n"
    )
    config.write_text(config.read_text().replace("</daemons>", secret))

    output = run_cli("setup", project, "--dry-run").output

    assert "pyboinc_present" in output
    assert "<recaptcha_private_key>...</recaptcha_private_key>" in output
    assert "open sesame" not in output


def test_damaged_or_newer_record_is_rejected(project: Path) -> None:
    assert run_setup(project).exit_code == 0
    path = project / "pyboinc/setup.json"
    path.write_text('{"format": 2, "what is new": []}')
    assert "newer PyBOINC" in run_setup(project).stderr
    path.write_text("{")
    assert "is damaged" in run_setup(project).stderr
