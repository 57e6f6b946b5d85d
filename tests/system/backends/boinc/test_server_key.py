"""Tests ``pyboinc setup`` without flags, which generates a private key on the project's server.

It also builds app versions that trust this *server key*, starts the daemons, and creates an account
for the owner's computers.  The database stores version 0.1 as 1, and 1.0 as 100.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import closing
from hashlib import md5
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.masters import BoincWorkdir
from boinc_project.place import StandIn, private_key
from boinc_project.project_directory import cached_key, make_versions, snapshot_tree
from boinc_project.world import World
from click.testing import Result
from job_hosts import pythons
from runs.cli_apps import run_cli
from runs.masters import Workdir
from servers.contract import BoincHarness

from pyboinc.backends.boinc.files.archives import NotSigned
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.setup.account import own_computers_key
from pyboinc.shipping import app_versions as versions
from pyboinc.shipping.archive import signing
from pyboinc.utils.filesystem import disk

SERVER_KEY = "keys/pyboinc_server_key.pem"
LINUX = "x86_64-pc-linux-gnu"
WITHOUT_KEY_SETTING = {"PYBOINC_BACKEND": "", "PYBOINC_SIGNING_KEY": ""}

POOL = """
from pyboinc import Executor

def square(x):
    return x * x

if __name__ == "__main__":
    with Executor() as pool:
        print(pool.submit(square, 7).result())
"""


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StandIn]:
    """A stand-in for a new BOINC project, on which ``pyboinc setup`` has not run yet.

    To keep the tests quick, setup gets a ready-made key, and builds for only one platform.
    """
    mariadb.require()
    key = private_key()
    monkeypatch.setattr(signing, "generate", lambda: key)
    monkeypatch.setattr(versions, "PLATFORMS", (LINUX,))
    with closing(StandIn(tmp_path / "project", prepared=False)) as stand_in:
        yield stand_in


def run_setup(project: StandIn, *flags: object) -> Result:
    return run_cli("setup", project.root, "--yes", *flags)


def active_versions(project: StandIn) -> list[int]:
    return [
        n for (n,) in project.select("select version_num from app_version where not deprecated")
    ]


def test_fresh_project_is_ready_for_a_master(project: StandIn, tmp_path: Path) -> None:
    result = run_setup(project)
    assert result.exit_code == 0, result.output
    assert (project.root / SERVER_KEY).stat().st_mode & 0o777 == 0o600
    assert active_versions(project) == [1]
    # The project's fake programs, such as bin/start, log their calls in this file.
    assert "start" in (project.root / "calls").read_text().split()
    ((number, key, password),) = project.select("select id, authenticator, passwd_hash from user")
    # BOINC's "weak" account key lets a client attach, but gives no control over the account.
    weak_key = f"{number}_{md5((key + password).encode()).hexdigest()}"
    assert f"boinccmd --project_attach http://127.0.0.1:0/test/ {weak_key}\n" in result.output
    assert key not in result.output

    workdir = BoincWorkdir(tmp_path / "job", project)
    with closing(World(project)) as world, world.at_work():
        run = workdir.run(environ=WITHOUT_KEY_SETTING)
    assert run.stdout == "The answer is 14\n", run.stderr
    assert "no app version" not in run.stderr


def test_setup_says_at_its_end_that_python_could_not_be_downloaded(
    project: StandIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tests' mirror refuses every connection.  The project works, so the exit code is 0."""
    monkeypatch.setattr(versions, "PLATFORMS", (LINUX, versions.WINDOWS))
    shortfall = f"hosts with {versions.WINDOWS} get no jobs, and hosts with {LINUX} need their own"
    result = run_setup(project)
    assert result.exit_code == 0, result.output
    ending = result.stdout.partition("Done, except:\n")[2]
    assert shortfall in ending
    assert "pyboinc build --version 0.2 " in ending
    assert shortfall in run_setup(project).stdout  # "nothing to do" must not hide it


def test_setup_goes_on_if_a_local_mirror_lacks_a_python(
    project: StandIn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("UV_PYTHON_INSTALL_MIRROR", str(tmp_path))
    result = run_setup(project)
    assert result.exit_code == 0, result.output
    assert "pyboinc build --version 0.2 " in result.stdout.partition("Done, except:\n")[2]


def test_setup_warns_of_a_loopback_address(project: StandIn) -> None:
    warning = "other computers cannot reach"
    assert warning in run_setup(project, "--dry-run").stdout
    config = project.root / "config.xml"
    config.write_text(config.read_text().replace("//127.0.0.1", "//boinc.example.org"))
    assert warning not in run_setup(project, "--dry-run").stdout


def test_setup_that_has_bundled_python_is_simply_done(
    project: StandIn, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pythons.put(tmp_path / "mirror", LINUX, pythons.MACOS)  # small, and never run
    monkeypatch.setenv("UV_PYTHON_INSTALL_MIRROR", str(tmp_path / "mirror"))
    assert "\nDone.\n" in run_setup(project).stdout
    assert "hosts with" not in run_setup(project).stdout


def test_one_person_is_added_to_a_closed_project(project: StandIn) -> None:
    assert "--add-account EMAIL" in run_setup(project).output
    before = snapshot_tree(project.root)
    query = "select id, authenticator, passwd_hash from user where email_addr='eve@example.org'"
    dry_run = run_setup(project, "--add-account", "eve@example.org", "--dry-run")
    assert "add    an account for eve@example.org" in dry_run.output
    assert project.select(query) == []

    added = run_setup(project, "--add-account", "Eve@Example.org")
    assert added.exit_code == 0, added.output
    ((number, key, password),) = project.select(query)
    weak_key = f"{number}_{md5((key + password).encode()).hexdigest()}"
    attach = f"    boinccmd --project_attach http://127.0.0.1:0/test/ {weak_key}\n"
    assert added.output.endswith(attach)
    assert key not in added.output

    again = run_setup(project, "--add-account", "eve@example.org")
    assert "has an account already" in again.output
    assert again.output.endswith(attach)
    assert len(project.select("select id from user")) == 2
    assert project.select("select user_id from user_submit") == []
    assert snapshot_tree(project.root) == before  # so the project stays closed


def test_dry_run_makes_no_key(project: StandIn) -> None:
    before = snapshot_tree(project.root)
    assert f"make   {SERVER_KEY}" in run_setup(project, "--dry-run").output
    assert snapshot_tree(project.root) == before
    assert project.select("select id from user") == []


def test_second_run_repeats_the_attach_line_and_respects_a_stop(project: StandIn) -> None:
    (attach,) = [line for line in run_setup(project).output.splitlines() if "boinccmd" in line]
    (project.root / "stop_daemons").touch()
    before = snapshot_tree(project.root)
    for flags in ((), ("--make-key",)):
        output = run_setup(project, *flags).output
        assert "There is nothing to do." in output
        assert attach in output
    assert snapshot_tree(project.root) == before


def test_project_that_was_set_up_earlier_gets_a_key_only_on_request(project: StandIn) -> None:
    assert run_setup(project, "--no-make-key").exit_code == 0
    assert "no public key yet: --make-key" in run_setup(project).output
    assert not (project.root / SERVER_KEY).exists()
    assert run_setup(project, "--make-key").exit_code == 0
    assert active_versions(project) == [1]


@pytest.mark.parametrize("flag", ["--public-key", "--apps"])
def test_key_that_is_kept_elsewhere_is_never_replaced(
    project: StandIn, tmp_path: Path, flag: str
) -> None:
    flag_values = {
        "--public-key": tmp_path / "public_key",
        "--apps": make_versions(tmp_path / "built"),
    }
    flag_values["--public-key"].write_text(cached_key("first"))
    assert run_setup(project, flag, flag_values[flag], "--make-key").exit_code == 2
    assert run_setup(project, flag, flag_values[flag]).exit_code == 0
    (project.pyboinc_folder / "setup.json").unlink()
    assert run_setup(project, "--make-key").exit_code == 2
    run_setup(project, "--force")
    assert not (project.root / SERVER_KEY).exists()


@pytest.mark.parametrize("platform", [LINUX, "windows_x86_64"])
def test_owners_key_and_versions_replace_those_of_a_bare_setup(
    project: StandIn, tmp_path: Path, platform: str
) -> None:
    assert run_setup(project).exit_code == 0
    assert Project(project.root, "pyboinc").trusts_server_key()
    (tmp_path / "public_key").write_text(cached_key("second"))
    built = make_versions(tmp_path / "built", f"1.0/{platform}")
    result = run_setup(project, "--public-key", tmp_path / "public_key", "--apps", built)
    assert result.exit_code == 0, result.output
    assert (project.pyboinc_folder / "public_key").read_text() == cached_key("second")
    assert active_versions(project) == [100]
    assert not Project(project.root, "pyboinc").trusts_server_key()


def test_account_for_own_computers_outlives_the_server_key(
    project: StandIn, tmp_path: Path
) -> None:
    (attach,) = [
        line for line in run_setup(project).output.splitlines() if "--project_attach" in line
    ]
    for name in ("second", "first"):
        (tmp_path / name).write_text(cached_key(name))
        result = run_setup(project, "--public-key", tmp_path / name, "--force")
        assert attach in result.output.splitlines()
        assert own_computers_key(Project(project.root, "pyboinc")) == attach.split()[-1]


def test_key_that_was_moved_off_the_server_is_not_replaced(project: StandIn) -> None:
    assert run_setup(project).exit_code == 0
    (project.root / SERVER_KEY).unlink()
    assert run_setup(project).exit_code == 0
    assert not (project.root / SERVER_KEY).exists()


def test_key_survives_removal_and_is_used_again(
    project: StandIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_setup(project).exit_code == 0
    assert f"{SERVER_KEY} stays" in run_setup(project, "--remove").output
    monkeypatch.delattr(signing, "generate")
    (project.root / SERVER_KEY).chmod(0o640)
    assert run_setup(project).exit_code == 0
    assert active_versions(project) == [2]
    assert (project.root / SERVER_KEY).stat().st_mode & 0o777 == 0o600


class Crash(BaseException):
    """Raised to stop setup just before one of its changes, as a kill would."""


@pytest.mark.parametrize("subject", [SERVER_KEY, "public_key", "version.xml", "update_versions"])
def test_interrupted_setup_is_completed(
    project: StandIn, monkeypatch: pytest.MonkeyPatch, subject: str
) -> None:
    def crash(step: str, name: object) -> None:
        # Setup first builds the app versions in a temporary directory; don't crash there.
        if str(name).endswith(subject) and "pyboinc-setup-" not in str(name):
            raise Crash

    with monkeypatch.context() as patch:
        patch.setattr(disk, "before_step", crash)
        with pytest.raises(Crash):
            run_setup(project)
    result = run_setup(project)
    assert "boinccmd --project_attach" in result.output
    assert active_versions(project) == [1]
    assert (project.root / f"apps/pyboinc/0.1/{LINUX}/version.xml").exists()


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[BoincHarness]:
    """A master's backend that has no signing key, at a project without app versions."""
    mariadb.require()
    with closing(BoincHarness(tmp_path / "job", signing_key=None)) as harness:
        yield harness
    StandIn.close_all()


def test_master_warns_of_missing_app_versions(
    harness: BoincHarness, capfd: pytest.CaptureFixture[str]
) -> None:
    signing.save(private_key(), harness.project.root / SERVER_KEY)
    harness.call(2)
    harness.open()
    harness.submit()
    assert "the project has no app version" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("record", "advice"),
    [
        ('{"uses_server_key": true}', "only the project's owner can read its key"),
        ('{"uses_server_key": false}', "pyboinc sign --key FILE"),
        ("damaged", "pyboinc sign --key FILE"),
    ],
)
def test_master_of_another_user_is_told_who_can_sign(
    harness: BoincHarness, monkeypatch: pytest.MonkeyPatch, record: str, advice: str
) -> None:
    (harness.project.pyboinc_folder / "setup.json").write_text(record)
    key = harness.project.root / SERVER_KEY
    access = os.access
    signing.save(private_key(), key)
    monkeypatch.setattr(os, "access", lambda path, mode: path != key and access(path, mode))
    harness.call(2)
    with pytest.raises(NotSigned, match=advice):
        harness.open()


def test_master_ignores_a_server_key_that_was_superseded(harness: BoincHarness) -> None:
    signing.save(private_key(), harness.project.root / SERVER_KEY)
    (harness.project.pyboinc_folder / "public_key").write_text(cached_key("second"))
    harness.call(2)
    with pytest.raises(NotSigned, match="pyboinc sign --key FILE"):
        harness.open()


def test_pool_that_ran_locally_is_signed_after_its_first_start_on_the_project(
    harness: BoincHarness, tmp_path: Path
) -> None:
    workdir = Workdir(tmp_path / "pool", {"fit.py": POOL})
    command = [sys.executable, "fit.py"]
    sign = ("sign", "--yes", "--key", harness.project.key, workdir.path)
    assert workdir.run(command=command).stdout == "49\n"
    assert "has only run locally" in run_cli(*sign).stderr

    environ = {"PYBOINC_DIR": str(harness.project.root)}
    refused = workdir.run(command=command, environ={**environ, "PYBOINC_FRESH": "1"})
    assert "it is not signed yet" in refused.stderr
    assert run_cli(*sign).output.count("Signed: ") == 1
    with harness.world.at_work():
        run = workdir.run(command=command, environ=environ)
    assert run.stdout == "49\n", run.stderr


def test_private_project_answers_promptly_until_anybody_may_join(project: StandIn) -> None:
    def request_interval() -> str:
        return Project(project.root, "pyboinc").read_config().value("next_rpc_delay")

    assert run_setup(project).exit_code == 0
    assert request_interval() == "10"
    assert "transitioner -d 3 --sleep_interval 1" in (project.root / "config.xml").read_text()
    assert run_setup(project, "--open-accounts").exit_code == 0
    assert request_interval() == "60"
