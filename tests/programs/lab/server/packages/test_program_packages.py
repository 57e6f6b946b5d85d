"""Tests that a lab gives jobs the package versions that their author (the user) has installed.

Both the master's side (``PackageSender``) and the lab's side (``ProgramPackages``) run in this
process.  The lab's package index is a local directory, which the real pip reads.  The packages,
such as "waves" and "tides", are made up.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
import threading
import tracemalloc
import zipfile
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from platform import python_version
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest
from job_hosts import pythons
from job_hosts.fake_client import FakeClient
from servers.master_requests import PACKAGES
from servers.mutated_requests import Mutator
from servers.package_site import DIGEST, LINUX, LINUX_TAG, Site, files_of, write
from servers.served_masters import square

from pyboinc.cli.lab.versions import update_versions_or_warn
from pyboinc.errors import ConfigurationError, RejectedArchive, RejectedRequest
from pyboinc.lab.backend import LabBackend, package_sender
from pyboinc.lab.backend.package_sender import PackageSender
from pyboinc.lab.server.lab_batch import LabBatch
from pyboinc.lab.server.members.master_requests import Packages
from pyboinc.lab.server.packages import software, wheel_store
from pyboinc.lab.server.packages.program_packages import ProgramPackages
from pyboinc.lab.server.packages.system_versions import version_of_host
from pyboinc.server.web.schemas import validate
from pyboinc.shipping.app_versions import WINDOWS
from pyboinc.shipping.app_versions.installed_packages import InstalledPackages
from pyboinc.shipping.app_versions.runtimes import PYTHON_VERSION
from pyboinc.shipping.app_versions.wheels import PipDownload, Wheels, fingerprint


def test_each_person_gets_their_versions_for_each_platform(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    site.runs_pip = False
    requires = "tides[deep]", "reefs; sys_platform == 'win32'", "pytest; extra == 'test'"
    for tag in LINUX_TAG, "win_amd64":
        site.publish("waves-1.0", *requires, tag=tag)
    for release in "tides-1.0", "tides-2.0":
        site.publish(release, "sands; extra == 'deep'")
    site.publish("reefs-5.0", "tides", "pytest; extra == 'test'")
    site.install(files_of("waves-1.0", *requires, tag=LINUX_TAG))
    site.install(files_of("tides-1.0", "sands; extra == 'deep'") | files_of("sands-3.0"))
    anns = site.submit("waves")
    site.install(files_of("tides-2.0", "sands; extra == 'deep'"), "bob/site-packages")
    bobs = site.submit("tides", person="bob")
    assert "the lab is fetching sands 3.0, tides 1.0, waves 1.0 for" in capsys.readouterr().err

    site.bench.restart()
    anns, bobs = (site.bench.batches.find(batch.name) for batch in (anns, bobs))
    pure = {"tides": "tides-1.0 any", "sands": "sands-3.0 any"}  # the index lacks sands
    assert site.modules_sent_to(anns, LINUX) == pure | {"waves": f"waves-1.0 {LINUX_TAG}"}
    on_windows = {"waves": "waves-1.0 win_amd64", "reefs": "reefs-5.0 any"}
    assert site.modules_sent_to(anns, WINDOWS) == pure | on_windows
    assert site.modules_sent_to(bobs, WINDOWS) == {"tides": "tides-2.0 any"}

    site.lookups.clear()
    site.packages = ProgramPackages(site.bench.path, site.bench.project, "")
    site.submit("tides")
    assert site.lookups == []


@pytest.fixture
def linux_site(site: Site) -> Site:
    """A lab whose only computer runs Linux; the author has the compiled package "waves"."""
    site.runs_pip = False
    for tag in LINUX_TAG, "win_amd64":
        site.publish("waves-1.0", tag=tag)
    site.install(files_of("waves-1.0", tag=LINUX_TAG))
    site.bench.client().ask(seconds=0)
    return site


@pytest.mark.parametrize("platforms", [(WINDOWS,), ("windows_arm64", WINDOWS)])
def test_wheels_are_fetched_for_a_platform_when_it_appears(
    linux_site: Site, platforms: tuple[str, ...]
) -> None:
    site = linux_site
    batch = site.submit("waves")
    site.serve_new_platforms()
    assert (site.lookups, site.modules_sent_to(batch, WINDOWS)) == (["waves==1.0"], None)

    site.bench.restart()
    site.packages = ProgramPackages(site.bench.path, site.bench.project, "")
    batch = site.bench.batches.find(batch.name)
    newcomer = site.bench.client(platforms=platforms)
    newcomer.ask()
    assert not newcomer.tasks
    site.serve_new_platforms()
    newcomer.ask()
    assert newcomer.tasks
    assert site.modules_sent_to(batch, WINDOWS) == {"waves": "waves-1.0 win_amd64"}
    assert site.modules_sent_to(batch, LINUX) == {"waves": f"waves-1.0 {LINUX_TAG}"}
    assert software.PackagePlan.of_batch(batch.directory.path).deferred == {}


def test_late_platform_gets_its_wheels_after_an_outage_of_the_index(
    linux_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = linux_site
    site.submit("waves")
    newcomer = site.bench.client(platforms=(WINDOWS,))
    newcomer.ask()

    async def fail(*arguments: object) -> str:
        return wheel_store.UNREACHABLE

    with monkeypatch.context() as patch:
        patch.setattr(wheel_store, "_run_pip", fail)
        site.serve_new_platforms()
    site.packages = ProgramPackages(site.bench.path, site.bench.project, "")  # as a minute later
    site.serve_new_platforms()
    newcomer.ask()
    assert newcomer.tasks


@pytest.fixture
def offline_site(site: Site, monkeypatch: pytest.MonkeyPatch) -> Site:
    """A lab that can't reach its index; the author has the compiled "waves", and "pure"."""

    async def fail(*arguments: object) -> str:
        return wheel_store.UNREACHABLE

    monkeypatch.setattr(wheel_store, "_run_pip", fail)
    site.install(files_of("waves-1.0", tag=LINUX_TAG) | files_of("pure-1.0"))
    return site


def test_late_platform_of_an_offline_lab_uses_a_bundled_package(
    offline_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = offline_site
    monkeypatch.setattr(Wheels, "files", lambda *_: {"waves/a.py": b""})
    site.build()
    site.bench.client().ask(seconds=0)
    batch = site.submit("waves")
    newcomer = site.bench.client(platforms=(WINDOWS,))
    newcomer.ask()
    site.serve_new_platforms()
    newcomer.ask()
    assert newcomer.tasks
    (note,) = batch.first_errors
    assert "use the lab's version" in note


def test_failing_late_fetch_is_reported_once_and_blocks_no_other_batch(
    offline_site: Site,
) -> None:
    site = offline_site
    site.bench.client().ask(seconds=0)
    failing = site.submit("waves")
    other = site.submit("pure", person="bob")
    site.bench.client(platforms=(WINDOWS,)).ask()
    site.serve_new_platforms()
    site.serve_new_platforms()
    assert site.modules_sent_to(other, WINDOWS).keys() == {"pure"}

    site.packages._retry_times = dict.fromkeys(site.packages._retry_times, 0.0)
    site.serve_new_platforms()
    (note,) = failing.first_errors
    assert "until the lab has their packages" in note


def test_master_is_told_that_a_late_platform_has_no_wheel(site: Site) -> None:
    site.runs_pip = False
    site.publish("waves-1.0", tag=LINUX_TAG)
    site.install(files_of("waves-1.0", tag=LINUX_TAG))
    site.bench.client().ask(seconds=0)
    batch = site.submit("waves")
    site.bench.client(platforms=(WINDOWS,)).ask()
    site.serve_new_platforms()
    (note,) = batch.first_errors
    assert f"({WINDOWS}) get no jobs" in note


def test_late_platform_waits_for_the_wheels_of_every_archive(linux_site: Site) -> None:
    site = linux_site
    batch = site.submit("waves")

    def post(action: str, fields: dict, data: bytes) -> dict:
        request = validate(json.loads(json.dumps(fields)), Packages)
        return site.runner.run(site.packages.prepare(batch, request))

    PackageSender(post, [LINUX, WINDOWS], ()).prepare("a" * 64, [], "other.py")
    newcomer = site.bench.client(platforms=(WINDOWS,))
    newcomer.ask()
    site.bench.wait()
    assert (newcomer.tasks, batch.first_errors) == ({}, [])
    site.serve_new_platforms()
    newcomer.ask()
    assert newcomer.tasks


def test_late_platform_gets_no_jobs_if_it_needs_an_unsent_package(
    linux_site: Site, log_file: Path
) -> None:
    site = linux_site
    site.install(files_of("ours-1.0", "inner; sys_platform == 'win32'") | files_of("inner-1.0"))
    batch = site.submit("ours")
    site.bench.client(platforms=(WINDOWS,)).ask()
    site.serve_new_platforms()
    assert site.modules_sent_to(batch, WINDOWS) is None
    assert "only the author has inner 1.0: run the program again" in log_file.read_text()
    site.prepare(batch, "ours")
    assert site.modules_sent_to(batch, WINDOWS).keys() == {"ours", "inner"}


def test_late_fetch_is_retried_after_an_error(
    linux_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = linux_site
    batch = site.submit("waves")
    site.bench.client(platforms=(WINDOWS,)).ask()
    with monkeypatch.context() as patch:
        patch.setattr(software.BatchCatalogue, "save_plan", Mock(side_effect=OSError("full")))
        site.serve_new_platforms()
    site.serve_new_platforms()
    assert site.modules_sent_to(batch, WINDOWS) is None, "not at once"
    site.packages._retry_times.clear()
    site.serve_new_platforms()
    assert site.modules_sent_to(batch, WINDOWS) is not None


def test_late_fetch_does_not_undo_a_change_of_packages(linux_site: Site) -> None:
    site = linux_site
    batch = site.submit("waves")
    outdated = software.PackagePlan.of_batch(batch.directory.path).deferred[DIGEST]
    site.install(files_of("waves-2.0"), "newer")
    site.prepare(batch, "waves")
    site.runner.run(site.packages._fetch_deferred(batch, DIGEST, outdated, {WINDOWS}))
    assert site.modules_sent_to(batch, WINDOWS) is None


def test_strangers_package_of_the_same_name_is_not_used(site: Site) -> None:
    """The author's package came from a private index, and the lab's index has a namesake."""
    site.publish("ours-1.0", text="a stranger's")
    site.install(files_of("ours-1.0", "inner; sys_platform == 'win32'", text="mine"))
    batch = site.submit("ours")
    assert (site.modules_sent_to(batch, LINUX), site.modules_sent_to(batch, WINDOWS)) == (
        {"ours": "mine"},
        None,
    )
    assert site.lookups == ["ours==1.0"]


NEW_TAG = "manylinux_2_28_x86_64"


def linux_client(site: Site, glibc: str) -> FakeClient:
    """Return a computer with this version of *glibc*, which has contacted the lab."""
    client = site.bench.client(os_version=f"Debian GNU/Linux [6.1.0|libc {glibc}]")
    client.ask(seconds=0)
    return client


def test_hosts_get_the_wheel_for_the_oldest_systems(site: Site) -> None:
    for tag in LINUX_TAG, NEW_TAG:
        site.publish("waves-1.0", tag=tag)
    site.install(files_of("waves-1.0", tag=NEW_TAG))
    old = linux_client(site, "2.17")
    assert site.modules_sent_to(site.submit("waves"), LINUX) == {"waves": f"waves-1.0 {LINUX_TAG}"}
    old.ask()
    assert old.tasks


@pytest.mark.parametrize("is_public", [True, False])
def test_host_that_is_too_old_is_named_and_gets_no_jobs(
    site: Site, is_public: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    site.runs_pip = False
    if is_public:
        site.publish("waves-1.0", tag=NEW_TAG)
    site.install(files_of("waves-1.0", tag=NEW_TAG))
    old = linux_client(site, "2.27")
    with pytest.raises(ConfigurationError, match=r"no computer .* needs glibc 2\.28 or newer"):
        site.submit("waves")

    new = linux_client(site, "2.28")
    batch = site.submit("waves")
    note = "these computers get no jobs, because waves 1.0 needs glibc 2.28 or newer"
    assert f"{note}: pc1#1\n" in capsys.readouterr().err
    late = linux_client(site, "2.5")
    for _ in range(2):
        site.serve_new_platforms()
    assert batch.first_errors == [f"note: {note}: pc3#3"]

    site.bench.restart()
    unknown = site.bench.client()
    for client in old, late, new, unknown:
        client.ask()
    assert [bool(client.tasks) for client in (old, late, new, unknown)] == [
        False,
        False,
        True,
        True,
    ]


def test_failed_job_does_not_wait_for_a_host_that_is_too_old(site: Site) -> None:
    site.runs_pip = False
    site.install(files_of("waves-1.0", tag=NEW_TAG))
    old, new = linux_client(site, "2.17"), linux_client(site, "2.36")
    site.submit("waves")
    old.ask()
    new.ask()
    failed = new.tasks[next(iter(new.tasks))]
    new.fail(failed.name)
    retries = []
    for _ in range(30):  # a host has to rest after an error
        for name in list(new.tasks):
            if name != failed.name:
                new.finish(name, square(new.tasks[name].sequence))
        site.bench.wait(7)
        old.ask()
        new.ask()
        retries += [task for task in new.tasks.values() if task.sequence == failed.sequence]
    assert retries


def test_package_compiled_here_needs_the_glibc_that_its_binaries_name(site: Site) -> None:
    binary = "\0GLIBC_2.2.5\0GLIBC_2.14\0text\0GLIBC_2.99\0"
    site.install({"fast/__init__.py": "", "fast/a.so": binary, "fast/empty.so": ""}, "src")
    linux_client(site, "2.12")
    with pytest.raises(ConfigurationError, match=r"fast needs glibc 2\.14 or newer"):
        site.submit("fast")


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("Linux Ubuntu", "Ubuntu 18.04 [4.15.0|libc 2.27 (Ubuntu GLIBC 2.27-3ubuntu1)]", [2, 27]),
        ("Linux", "4.4.0-21-generic", []),
        ("Darwin", "19.6.0", [10, 15]),
        ("Darwin", "22.6.0", [13, 0]),
        ("Darwin", "25.0.0", [26, 0]),
        ("Microsoft Windows 11", "Core x64 Edition, (10.00.22631.00)", []),
    ],
)
def test_version_of_a_hosts_system(name: str, text: str, expected: list[int]) -> None:
    assert version_of_host(name, text) == expected


def test_authors_copy_has_its_scripts_and_data(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    outside = {
        "bin/plain": f"#!{sys.executable}\nrun()",
        "bin/spaced": "#!/bin/sh\n'''exec' \"/a b/python\" \"$0\" \"$@\"\n' '''\nrun()",
        "bin/command": "made by the installer",
        "share/table": "1",
        "etc/login": f"token = 'ghp_{'aB3dE6gH9' * 4}'",
    }
    write(site.path / "venv", outside)
    files = files_of("ours-1.0")
    files["ours-1.0.dist-info/RECORD"] += "".join(f"../../../{name},,\n" for name in outside)
    files["ours-1.0.dist-info/entry_points.txt"] = "[console_scripts]\ncommand = ours:main"
    files["ours-1.0.dist-info/direct_url.json"] = '{"url": "file:///a.whl"}'
    site.install(files, "venv/lib/python3/site-packages")
    assert site.modules_sent_to(site.submit("ours"), LINUX) == {
        "ours": "ours-1.0 any",
        "ours-1.0.data/scripts/plain": "#!python\nrun()",
        "ours-1.0.data/scripts/spaced": "#!python\nrun()",
        "ours-1.0.data/data/share/table": "1",
    }
    assert "seems to hold a credential: ours-1.0.data/data/etc/login;" in capsys.readouterr().err


def test_fingerprint_is_that_of_earlier_releases() -> None:
    names = "a/b.py", "a/b.h", "a/", "a-1.data/data/c", "a-1.data/purelib/d.py", "../../bin/e"
    expected = sha256(repr([("a/b.py", "x"), ("d.py", "x")]).encode()).hexdigest()
    assert fingerprint("".join(f"{name},x,1\n" for name in names)) == expected


def prepare_generated(site: Site, batch: LabBatch, **package: Any) -> None:
    """Request one package, with these fields in place of those of a valid example.

    The lab may refuse the request with its usual errors, which are ignored.
    """
    (example,) = PACKAGES.fields["packages"]
    fields = PACKAGES.fields | {"python": python_version(), "missing": [], "seconds": 30}
    fields["packages"] = [example | {"fingerprint": DIGEST} | package]
    with suppress(RejectedRequest, ConfigurationError):
        site.runner.run(site.packages.prepare(batch, validate(fields, Packages)))


def test_pip_is_asked_only_for_a_name_and_versions(
    site: Site, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a requirement could be a path, pip would build an archive that a member has uploaded."""
    commands = []

    async def record(download: PipDownload, directory: str) -> str:
        (abi,) = (word for word in download.command(directory) if word.startswith("--abi"))
        commands.append([*download.selection, abi])
        return ""

    monkeypatch.setattr(wheel_store, "_run_pip", record)
    batch = site.bench.submit("ann", 0)
    batch.directory.archives.path_of(DIGEST).unlink()
    texts = ["a===/../wheels/x.zip ,", "a===x.zip,", "a @ file:///x.zip #", "-r", "a[b]", "a;"]
    texts += ["1+x.zip", "1+x.tar.gz", "x.whl"]
    for text in texts:
        prepare_generated(site, batch, name=text)
        prepare_generated(site, batch, version=text)
    mutator = Mutator(seed, site.path, texts)
    for _ in range(200):
        name, value = mutator.random.choice(list(PACKAGES.fields["packages"][0].items()))
        prepare_generated(site, batch, **{name: mutator.value(value)})

    assert "waves==1+x_zip" in [arguments[0] for arguments in commands]
    for requirement, python, *platforms, abi in commands:
        assert re.fullmatch(r"[a-z0-9][\w.*+!<>=~,-]*", requirement), requirement
        assert not re.search(r"===|\.(zip|gz|whl)\b", requirement), requirement
        assert python == f"--python-version={PYTHON_VERSION}"
        assert abi == f"--abi=cp{PYTHON_VERSION.replace('.', '')}"
        assert all(re.fullmatch(r"--platform=\w+", argument) for argument in platforms)


def test_damaged_wheel_is_not_found_so_that_it_is_sent_again(site: Site) -> None:
    wheels = site.packages.wheels
    wheel = wheels.add(lambda: iter([b"a wheel"]))
    assert wheels.find(wheel.digest) == wheel
    (stored,) = site.bench.path.glob("wheels/*.zip")
    stored.write_bytes(b"another")
    assert wheels.find(wheel.digest) is None
    with pytest.raises(RejectedArchive, match="not a SHA-256"):
        wheels.find("../x")


def test_module_that_was_edited_to_the_same_size_is_sent(site: Site) -> None:
    site.publish("waves-1.0", text="SPEED = 0.5")
    site.install(files_of("waves-1.0", text="SPEED = 0.5") | {"waves/__init__.py": "SPEED = 0.7"})
    assert site.modules_sent_to(site.submit("waves"), LINUX) == {"waves": "SPEED = 0.7"}


def test_private_packages_are_sent_and_never_looked_up(site: Site) -> None:
    editable = {"url": (site.path / "checkout").as_uri(), "dir_info": {"editable": True}}
    installed = files_of("model-1.0", "local") | files_of("local-1.0") | files_of("edited-1.0")
    del installed["model/__init__.py"]
    installed["model-1.0.dist-info/RECORD"] = "model.pth,,\n"
    installed["model-1.0.dist-info/direct_url.json"] = json.dumps(editable)
    installed["local-1.0.dist-info/direct_url.json"] = '{"url": "file:///a.whl"}'
    site.install(installed | {"edited/__init__.py": "patched"})
    tree = {"model/__init__.py": "import edited, os", "model/table.csv": "1"}
    site.install(tree | {"model/.env": "", "model/__pycache__/a.pyc": ""}, "checkout/src")
    batch = site.submit("model")
    expected = {"model": "import edited, os", "model/table.csv": "1"}
    assert site.modules_sent_to(batch, WINDOWS) == expected | {
        "local": "local-1.0 any",
        "edited": "patched",
    }

    site.install({"model/table.csv": "2"}, "checkout/src")
    site.prepare(batch, "model")  # the program runs again
    assert site.modules_sent_to(batch, LINUX)["model/table.csv"] == "2"
    assert site.lookups == []


def test_files_left_out_of_a_source_tree_are_named(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    site.install({"grids/__init__.py": "", "grids/.zarray": "{}"}, "src")
    site.submit("grids")
    assert "hidden or may hold secrets: grids/.zarray;" in capsys.readouterr().err


def test_package_with_a_credential_is_not_sent(site: Site) -> None:
    site.install({"leaky.py": f"token = 'ghp_{'aB3dE6gH9' * 4}'"}, "src")
    with pytest.raises(ConfigurationError, match=r"leaky\.py, line 1 holds"):
        site.submit("leaky")
    assert not list(site.bench.path.glob("wheels/*"))


def test_platform_without_a_wheel_is_named_and_gets_no_jobs(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    with zipfile.ZipFile(site.path / "index" / "waves-1.0.zip", "w") as source:
        source.writestr("waves-1.0/setup.py", f"open({str(site.path / 'ran')!r}, 'w')")
    site.install(files_of("waves-1.0", tag="linux_x86_64"))
    batch = site.submit("waves")
    assert capsys.readouterr().err.endswith(
        f"pyboinc: computers with Windows ({WINDOWS}) get no jobs of app_slave.py: the index has "
        "no wheel of waves 1.0\n"
    )
    assert not (site.path / "ran").exists()
    assert site.modules_sent_to(batch, LINUX) == {"waves": "waves-1.0 linux_x86_64"}
    windows, linux = (site.bench.client(platforms=(name,)) for name in (WINDOWS, LINUX))
    windows.ask()
    reply = linux.ask()
    assert (len(windows.tasks), len(linux.tasks) > 0) == (0, True)
    assert "_runtime.gz</gzipped_url>" in reply
    assert reply.count("<name>pyb_wheel_") == 1

    site.bench.host(linux).is_removed = True
    with pytest.raises(ConfigurationError, match="no computer of the lab can run app_slave"):
        site.submit("waves")


def test_pool_is_named_after_its_function_in_messages_about_packages(tmp_path: Path) -> None:
    """The user has never seen the name of the slave that a pool generates."""
    (tmp_path / "sweep.py").touch()
    backend = MagicMock(_packages=None)
    backend._directory.path = tmp_path
    backend._directory.archives.imports_of.return_value = ["waves"]
    backend._ensure_session.return_value = {"archives": [], "modules": [], "add_package": ""}
    with pytest.raises(ConfigurationError, match=r"^f\(\) of sweep\.py imports waves"):
        LabBackend._provide_packages(backend, DIGEST, "sweep.f.call.py")


def test_packages_added_by_the_with_flag_replace_those_that_cannot_be_sent(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    site.runs_pip = False
    site.install(CONDAS_WAVES)
    assert not InstalledPackages().can_send("waves")
    with pytest.raises(ConfigurationError, match=r"no computer .*waves 1\.0 is compiled for conda"):
        site.submit("waves")
    with pytest.raises(ConfigurationError, match="imports reefs, which neither your Python nor"):
        site.submit("reefs")

    monkeypatch.setattr(Wheels, "files", lambda *_: {"waves/a.py": b"", "reefs.py": b""})
    site.build()
    assert site.modules_sent_to(site.submit("waves", "reefs"), LINUX) == {}
    assert "can't get your waves, and use the lab's version" in capsys.readouterr().err
    assert set(site.lookups) == {"waves==1.0"}


def compiled_waves(installer: str | None, has_record: bool = True) -> dict[str, str]:
    """Return the files of "waves" as an *installer* leaves them that has compiled it itself."""
    files = files_of("waves-1.0", tag="linux_x86_64", text="waves") | {"waves/fast.so": ""}
    files["waves-1.0.dist-info/RECORD"] += "waves/fast.so,,\n"
    if installer:
        files["waves-1.0.dist-info/INSTALLER"] = f"{installer}\n"
    if not has_record:
        del files["waves-1.0.dist-info/RECORD"]
    return files


ORIGIN = {"waves-1.0.dist-info/direct_url.json": '{"url": "file:///build/waves.whl"}'}
CONDAS_WAVES = compiled_waves("conda") | ORIGIN
FREE_THREADED_WAVES = compiled_waves("pip") | {
    "waves-1.0.dist-info/WHEEL": "Tag: cp314-cp314t-manylinux_2_28_x86_64\n"
}
EGG_INFO = {
    "waves-1.0.egg-info/PKG-INFO": "Name: waves\nVersion: 1.0",
    "waves-1.0.egg-info/top_level.txt": "waves\n",
    "waves/__init__.py": "waves",
    "waves/fast.so": "",
}


@pytest.mark.parametrize(
    ("files", "directory", "is_looked_up"),
    [
        pytest.param(CONDAS_WAVES, "site-packages", True, id="conda"),
        pytest.param(compiled_waves("debian"), "dist-packages", True, id="Debian"),
        pytest.param(compiled_waves(None), "dist-packages", True, id="unnamed installer"),
        pytest.param(EGG_INFO, "dist-packages", True, id="egg-info"),
        pytest.param(compiled_waves("rpm", False), "site-packages", True, id="Fedora"),
        pytest.param(compiled_waves("brew", False), "site-packages", True, id="Homebrew"),
        pytest.param(FREE_THREADED_WAVES, "site-packages", True, id="free-threaded"),
        pytest.param(FREE_THREADED_WAVES | ORIGIN, "site-packages", False, id="free-threaded file"),
        pytest.param(compiled_waves("pip"), "site-packages", False, id="compiled by pip"),
        pytest.param(compiled_waves(None) | ORIGIN, "site-packages", False, id="from a file"),
        pytest.param(EGG_INFO, "checkout", False, id="source tree"),
        pytest.param(
            files_of("waves-1.0") | {"waves-1.0.dist-info/INSTALLER": "conda"},
            "site-packages",
            False,
            id="conda, not compiled",
        ),
    ],
)
def test_only_a_package_managers_compiled_package_is_replaced_by_a_wheel(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    files: dict[str, str],
    directory: str,
    is_looked_up: bool,
) -> None:
    write(tmp_path / directory, files)
    monkeypatch.syspath_prepend(tmp_path / directory)
    packages = InstalledPackages().needed_on(LINUX, ["waves"])
    if is_looked_up:
        (package,) = packages
        assert (package.name, package.version, package.modules) == ("waves", "1.0", ["waves"])
    assert any(package.sample for package in packages) == is_looked_up


@pytest.mark.parametrize("files", [CONDAS_WAVES, EGG_INFO], ids=["conda", "egg-info"])
def test_hosts_get_the_indexs_wheel_of_a_package_managers_package(
    site: Site, capsys: pytest.CaptureFixture[str], files: dict[str, str]
) -> None:
    """The wheel needs "tides", which the package manager's build does without."""
    site.runs_pip = False
    for tag in LINUX_TAG, "win_amd64":
        site.publish("waves-1.0", "tides==2.0", tag=tag, text="waves")
        site.publish("waves-1.1", tag=tag, text="newer")
    site.publish("tides-2.0")
    site.install(files)
    batch = site.submit("waves")
    for platform in LINUX, WINDOWS:
        assert site.modules_sent_to(batch, platform) == {"waves": "waves", "tides": "tides-2.0 any"}
    (note,) = (line for line in capsys.readouterr().err.splitlines() if "fetching" not in line)
    assert note == (
        "pyboinc: the lab's computers get waves 1.0 from its package index, because yours is "
        "compiled for conda or your system's Python; the last digits of results may differ"
    )


def test_late_platform_gets_the_wheel_of_a_conda_package(site: Site) -> None:
    site.runs_pip = False
    for tag in LINUX_TAG, "win_amd64":
        site.publish("waves-1.0", tag=tag, text="waves")
    site.install(CONDAS_WAVES)
    site.bench.client().ask(seconds=0)
    batch = site.submit("waves")
    site.bench.restart()
    site.packages = ProgramPackages(site.bench.path, site.bench.project, "")
    batch = site.bench.batches.find(batch.name)
    site.bench.client(platforms=(WINDOWS,)).ask()
    site.serve_new_platforms()
    assert site.modules_sent_to(batch, WINDOWS) == {"waves": "waves"}


@pytest.mark.parametrize(
    ("release", "text", "cause"),
    [
        ("waves-1.1", "waves", "the index has no wheel of it"),
        ("waves-1.0", "a stranger's", "the index has other code under that name"),
    ],
)
def test_conda_package_that_the_index_lacks_is_refused(
    site: Site, release: str, text: str, cause: str
) -> None:
    site.runs_pip = False
    site.publish(release, text=text)
    site.install(CONDAS_WAVES)
    with pytest.raises(ConfigurationError) as refusal:
        site.submit("waves")
    assert (
        f"waves 1.0 is compiled for conda or your system's Python, and {cause}: install it with pip"
    ) in str(refusal.value)


def test_copy_of_an_unnamed_installer_is_sent_if_the_index_has_no_wheel(
    site: Site, capsys: pytest.CaptureFixture[str]
) -> None:
    site.runs_pip = False
    site.install(compiled_waves(None))
    assert site.modules_sent_to(site.submit("waves"), LINUX)["waves"] == "waves"
    assert "from its package index" not in capsys.readouterr().err


def test_jobs_get_the_authors_python_version(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    begun = site.submit()
    monkeypatch.setattr(package_sender, "python_version", lambda: "3.99.0")
    with pytest.raises(ConfigurationError, match=f"3.99 .* the lab's Python {PYTHON_VERSION}"):
        site.submit()
    site.prepare(begun)  # a batch that has begun can still be resumed, to fetch its results
    assert begun.hosted.project.catalogue.version_for((LINUX,)).app == "pyboinc"

    name = pythons.name_of(LINUX).replace(PYTHON_VERSION, "3.99", 1)
    monkeypatch.setattr(pythons, "name_of", lambda _: name)
    pythons.put(site.path / "mirror", LINUX, {"bin/python3.99": b"", "lib/python3.99/os.py": b""})
    batch = site.submit()
    assert batch.hosted.project.catalogue.version_for((LINUX,)).app == "pyboinc_py399"
    assert (site.modules_sent_to(batch, LINUX), site.modules_sent_to(batch, WINDOWS)) == ({}, None)
    assert "get no jobs of app_slave.py: the lab can't get Python 3.99" in capsys.readouterr().err


def test_batch_of_an_earlier_master_keeps_the_labs_packages(site: Site) -> None:
    """The batch has an archive but never asked for packages, as with a master of an old release.

    Its jobs then get no wheels, and keep using the packages in the lab's app versions.
    """
    batch = site.bench.submit("ann", 1)
    site.install({"waves.py": ""}, "src")
    site.prepare(batch, "waves")
    assert site.modules_sent_to(batch, LINUX) == {}


def test_upgrade_rebuilds_and_old_files_become_unused(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an upgrade of PyBOINC, the lab builds app version 1.1, whose BOINC number is 101."""
    lab = site.bench.path
    site.install({"waves.py": ""}, "src")
    batch = site.submit("waves")
    (needed,) = lab.glob("wheels/*")
    site.packages.wheels.add(lambda: iter([b"of a deleted batch"]))
    update_versions_or_warn(lab)
    assert software.unused_files(lab) == []

    description = lab / "apps/pyboinc/1.0" / LINUX / "version.xml"
    # Imitate an upgrade, by changing the digest of PyBOINC's code that the app version records.
    description.write_text(description.read_text().replace("PyBOINC in it: ", "PyBOINC in it: 0"))
    update_versions_or_warn(lab)
    site.bench.call(site.bench.project.software.refresh)
    assert batch.hosted.project.catalogue.version_for((LINUX,)).number == 101
    # Otherwise a wheel that was used in the last hour would not count as unused.
    monkeypatch.setattr(software, "_FETCHING_SECONDS", -60.0)
    files = [*lab.glob("apps/*/1.0/*"), *lab.glob("downloads/*/*_1.0_*"), *lab.glob("wheels/*")]
    assert software.unused_files(lab) == sorted({*files} - {needed})


def test_large_package_is_packed_without_being_read_into_memory(
    site: Site, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    size = 40_000_000
    monkeypatch.setattr(package_sender, "_LARGE_PACKAGE_BYTES", size - 1)
    site.install({"waves/__init__.py": "", "waves/kernels.bin": ""})
    os.truncate(site.path / "site-packages/waves/kernels.bin", size)
    tracemalloc.start()
    try:
        batch = site.submit("waves")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < size
    assert len(site.modules_sent_to(batch, LINUX)["waves/kernels.bin"]) == size
    assert "packing your waves (40 MB)" in capsys.readouterr().err


def test_check_of_a_wheel_outlasts_the_request_that_began_it(tmp_path: Path) -> None:
    store = wheel_store.WheelStore(tmp_path)
    wheel = store.add(lambda: iter([b"gigabytes"]))
    has_timed_out = threading.Event()
    store.find = Mock(side_effect=lambda digest: has_timed_out.wait(60) and wheel)

    async def ask_twice() -> object:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await store.find_all([wheel.digest])
        has_timed_out.set()
        return await store.find_all([wheel.digest])

    assert asyncio.run(ask_twice()) == {wheel.digest: wheel}
    assert store.find.call_count == 1


def test_packages_of_gpu_jobs_go_only_to_hosts_with_a_gpu_and_room_to_unpack(site: Site) -> None:
    site.install({"waves/__init__.py": "", "waves/kernels.bin": "\0" * 2_000_000})
    site.submit("waves", gpus=1)
    hosts = (0, 3e6), (1, 1e6), (1, 3e6)
    replies = [site.bench.client(gpus=gpus, free_space=space).ask() for gpus, space in hosts]
    assert ["pyb_wheel_" in reply for reply in replies] == [False, False, True]


@pytest.mark.parametrize(
    ("library", "gpus", "warns"),
    [("torch_cpu.dll", 1, True), ("torch_cpu.dll", 0, False), ("torch_cuda.dll", 1, False)],
)
def test_gpu_job_with_a_pytorch_without_cuda_is_announced(
    site: Site, library: str, gpus: int, warns: bool
) -> None:
    files = files_of("waves-1.0", tag="win_amd64") | {f"torch/lib/{library}": ""}
    files["waves-1.0.dist-info/RECORD"] += f"torch/lib/{library},,\n"
    site.install(files | ORIGIN)
    batch = site.submit("waves", gpus=gpus)
    client = site.bench.client(gpus=1, platforms=(WINDOWS,))
    client.ask()
    site.bench.wait()
    assert client.tasks
    assert sum(f"({WINDOWS}) has no CUDA" in note for note in batch.first_errors) == warns
