"""Tests that a lab brings conda packages from a local channel, and that a host installs them."""

from __future__ import annotations

import errno
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock, patch

import pytest
from click.testing import CliRunner
from runs.local_channel import PLACEHOLDER, publish
from servers.package_site import DIGEST, LINUX, Site

from pyboinc.cli import lab
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.jobdir.archive_store import ArchiveStore
from pyboinc.lab.backend.program_requests import ProgramRequests
from pyboinc.lab.server.admin import backup
from pyboinc.lab.server.lab_batch import LabBatch
from pyboinc.lab.server.packages import platform_packages, software
from pyboinc.shipping.app_versions import WINDOWS
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave import conda_prefix, job_environment, package_cache
from pyboinc.slave.needed_programs import NeededPrograms

pytestmark = pytest.mark.linux

SLAVE = b"import os, pyboinc; pyboinc.pyboinc_return_output(os.system('tool'))"
NAMED = NeededPrograms(named_packages=("tool=1",))
INFERRED = NeededPrograms(required=("tool",), owner_packages=("tool==1.0",))


@pytest.fixture
def channel(site: Site, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    site.programs = NAMED
    publish(site.path / "channel", "tool-1.0")
    monkeypatch.setattr(tempfile, "tempdir", tempfile.tempdir)
    monkeypatch.setattr(os, "_exit", sys.exit)
    yield site.path / "channel"
    while package_cache._locks:
        os.close(package_cache._locks.pop())


def signed_archive(batch: LabBatch) -> Path:
    catalogue = batch.hosted.project.catalogue
    archive, *_ = catalogue.job_files(DIGEST, "app_slave.py", catalogue.version_for((LINUX,)))
    return catalogue.find_file(archive.name)


def run_job(site: Site, batch: LabBatch, command: str, cache: str = "cache", **sent: str) -> str:
    """Return the output of a shell *command* in a job, with variables that the user has *sent*."""
    fields = json.loads(signed_archive(batch).read_bytes().split(b"\n")[3])
    assert "wheels" not in fields
    downloads = site.bench.path / "wheels"
    with patch.dict(os.environ):
        prefixes = fields.get("prefixes", ())
        conda_prefix.install(prefixes, lambda name: str(downloads / name), str(site.path / cache))
        job_environment.set_up(str(site.path), str(site.path / "tmp"))
        job_environment.add_variables(sent, ())
        return subprocess.getoutput(command)


@pytest.mark.parametrize("cache", ["cache", "BOINC Data"])
def test_program_runs_with_its_data_and_variables(site, channel, monkeypatch, cache) -> None:
    files = {
        "bin/tool": f'#!{PLACEHOLDER}/bin/shell\ncat "$TOOL_DATA/link"; echo $TOOL_MODE; helper\n',
        "bin/where": f"#!/bin/sh\ncat \"$(tr -d '\\0' < '{PLACEHOLDER}/lib/binary')\"",
        "lib/binary": f"{PLACEHOLDER}/share/table\0",
        "share/table": "42 ",
        "share/link": Path("table"),
        "var/empty/": "",
        "etc/conda/activate.d/tool.sh": 'export TOOL_DATA="$CONDA_PREFIX/share"',
        "etc/conda/env_vars.d/tool.json": '{"TOOL_MODE": "fast"}',
    }
    publish(channel, "tool-1.1", files, depends=["helper", "shell"])
    publish(channel, "helper-1")
    publish(channel, "shell-1", {"bin/shell": '#!/bin/sh\nexec sh "$@"'})
    batch = site.submit()
    monkeypatch.setenv("TOOL_MODE", "the host's")
    output = run_job(site, batch, "tool", cache, TOOL_DATA="/home/ann", PATH=os.defpath)
    assert output == "42 fast\nhelper-1"
    assert run_job(site, batch, "TOOL_MODE=slow tool", cache) == "42 slow\nhelper-1"
    assert run_job(site, batch, "where; command -v helper; echo $TOOL_DATA", cache) == "42 "


def test_metapackage_exposes_listed_programs_but_not_its_python(site, channel) -> None:
    script = (
        f'#!/bin/sh\nPYTHONPATH={PLACEHOLDER}/lib/python3.9/site-packages {sys.executable} "$@"'
    )
    publish(channel, "python-3.9.1", {"bin/python": script})
    files = {
        "site-packages/greeter.py": "def main(): print('hello')",
        "info/link.json": json.dumps({"noarch": {"entry_points": ["greet = greeter:main"]}}),
    }
    publish(channel, "greeter-1", files, subdir="noarch", noarch="python", depends=["python"])
    publish(channel, "tool-1.1", {}, depends=["greeter"])
    site.programs = NAMED._replace(possible=("greet", "python"))
    assert run_job(site, site.submit(), "greet") == "hello"
    assert [path.name for path in site.path.glob("cache/env-*/.commands/*")] == ["greet"]


@pytest.mark.parametrize(("depends", "rest"), [([], ":/wheels"), (["python"], "")])
def test_activated_python_path_is_only_for_programs(site, channel, monkeypatch, depends, rest):
    files = {
        "bin/tool": "#!/bin/sh\necho $PYTHONPATH",
        "etc/conda/activate.d/tool.sh": "export PYTHONPATH=/modules",
    }
    publish(channel, "python-3.9.1")
    publish(channel, "tool-1.1", files, depends=depends)
    batch = site.submit()
    monkeypatch.setenv("PYTHONPATH", "/wheels")
    assert run_job(site, batch, "echo $PYTHONPATH; tool") == f"/wheels\n/modules{rest}"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-32-le"])
@pytest.mark.parametrize(("mode", "padding"), [("text", ""), ("binary", "\0" * 12)])
def test_placeholder_is_replaced_in_each_encoding(tmp_path, encoding, mode, padding) -> None:
    content = "{prefix}/\u0100\n:{prefix}/lib{padding}\0next"
    source = tmp_path / "source"
    source.write_bytes(content.format(prefix="/placeholder", padding="").encode(encoding))
    manifest = {"placeholders": {"file": (mode, "/placeholder")}, "post_link": ""}
    conda_prefix._place(str(source), str(tmp_path / "file"), "file", manifest, "/cache")
    expected = content.format(prefix="/cache", padding=padding)
    assert (tmp_path / "file").read_bytes() == expected.encode(encoding)


def test_scripts_run_once_and_only_on_the_host(site, channel) -> None:
    runs = site.path / "runs"
    files = {
        "bin/tool": "#!/bin/sh\n",
        "bin/.tool-post-link.sh": f'echo "echo $PKG_NAME" >> $PREFIX/bin/tool; echo >> {runs}',
    }
    publish(channel, "tool-1.1", files)
    batch = site.submit()
    assert not runs.exists()
    assert [run_job(site, batch, "tool") for _ in range(2)] == ["tool", "tool"]
    assert runs.read_text() == "\n"


@pytest.mark.parametrize("lost", ["bin/tool", ".commands/tool", ".finished"])
def test_damaged_or_unfinished_prefix_is_repaired(site, channel, lost) -> None:
    batch = site.submit()
    run_job(site, batch, "tool")
    (prefix,) = site.path.glob("cache/env-*")
    (prefix / lost).unlink()
    os.utime(prefix / ".busy", (0, 0))
    assert run_job(site, batch, "tool") == "tool-1.0"


def test_packages_are_counted_and_cleaned_like_wheels(site, channel, monkeypatch) -> None:
    publish(channel, "tool-1.1", {"bin/tool": "\n" * 2_000_000})
    batch = site.submit()
    replies = [site.bench.client(free_space=space).ask() for space in (1e6, 3e6)]
    assert ["pyb_wheel_" in reply for reply in replies] == [False, True]
    monkeypatch.setattr(software, "_FETCHING_SECONDS", -60.0)
    assert software.unused_files(site.bench.path) == []
    run_job(site, batch, ":")
    os.close(package_cache._locks.pop())
    shutil.rmtree(site.bench.path / "wheels")
    package_cache.remove_unused(str(site.path / "cache"))
    assert os.listdir(site.path / "cache") == []


def test_backup_has_the_packages_but_no_unfinished_download(site, channel) -> None:
    site.submit()
    stored = set(os.listdir(site.bench.path / "wheels"))
    (site.bench.path / "wheels/fetch-1").mkdir()
    backup.back_up(site.bench.path, site.path / "copy")
    assert set(os.listdir(site.path / "copy/wheels")) == stored


def test_channel_flag_takes_only_a_url(tmp_path) -> None:
    """To conda, a bare word is the name of somebody else's channel."""
    words = ["serve", str(tmp_path), "--conda-channel", "mirror"]
    assert "is not a URL" in str(CliRunner().invoke(lab.command, words).exception)


def test_batch_keeps_its_version(site, channel, capsys) -> None:
    batch = site.submit()
    messages = capsys.readouterr().err
    assert "the lab's computers get tool 1.0 from conda-forge" in messages
    assert "get no jobs of app_slave.py: a lab can bring tool=1 only to Linux" in messages
    publish(channel, "tool-1.1")
    site.start_packages()
    site.programs = NAMED._replace(required=("tool",))
    site.prepare(batch)
    assert run_job(site, site.submit(), "tool") == "tool-1.1"
    shutil.rmtree(channel)
    site.start_packages()
    site.prepare(batch)
    assert run_job(site, batch, "tool") == "tool-1.0"


def test_all_platforms_get_one_version(site, channel) -> None:
    for release in "tool-1.0", "tool-1.1":
        publish(channel, release, subdir="linux-aarch64")
    names = "aarch64-unknown-linux-gnu", LINUX
    platforms = {name: platform_packages.PlatformPackages(supports_programs=True) for name in names}
    site.runner.run(site.packages._conda.add(NAMED, software.PackagePlan(), platforms))
    assert [each.pins for each in platforms.values()] == [{"tool=1": "tool==1.0"}] * 2


def test_host_gets_the_newest_build_that_any_processor_can_run(site, channel) -> None:
    publish(channel, "level-1", {}, depends=["__archspec 1.* x86_64"])
    publish(channel, "level-3", {}, depends=["__archspec 1.* x86_64_v3"])
    publish(channel, "tool-1.1", depends=["level >=1"])
    publish(channel, "tool-1.2", depends=["level >=3"])
    assert run_job(site, site.submit(), "tool") == "tool-1.1"


def test_conflicting_packages_get_separate_prefixes(site, channel) -> None:
    for name, version in ("first", 1), ("second", 2):
        publish(channel, f"lib-{version}")
        publish(channel, f"{name}-1", {f"bin/{name}": "#!/bin/sh\nlib"}, depends=[f"lib {version}"])
    site.programs = NAMED._replace(owner_packages=("first==1", "second==1", "tool==3", "gone==1"))
    assert run_job(site, site.submit(), "tool; first; second") == "tool-1.0\nlib-1\nlib-2"


def test_late_platform_gets_its_packages(site, channel) -> None:
    site.programs = INFERRED
    site.bench.client(platforms=(WINDOWS,)).ask(seconds=0)
    batch = site.submit()
    site.bench.client().ask(seconds=0)
    site.serve_new_platforms()
    assert run_job(site, batch, "tool") == "tool-1.0"


@pytest.mark.parametrize("programs", [NAMED, INFERRED])
def test_host_with_an_old_glibc_is_named(site, channel, capsys, programs) -> None:
    publish(channel, "tool-1.0", depends=["__glibc >=2.28"])
    publish(channel, "tool-1.0", depends=["__glibc >=2.34"], build="1", build_number=1)
    clients = [site.bench.client(os_version=f"[libc 2.{minor}]") for minor in (17, 28)]
    for client in clients:
        client.ask(seconds=0)
    site.programs = programs
    site.submit()
    clients[0].ask()
    assert bool(clients[0].tasks) == (programs is INFERRED)
    assert "because tool 1.0 needs glibc 2.28 or newer" in capsys.readouterr().err


OBSTACLES = {
    "has no installable tool=": lambda path, _: publish(path, "tool-1.0", depends=["absent"]),
    "can't reach its conda channel": lambda path, _: shutil.rmtree(path),
    "can't get an intact tool-1.0": lambda path, _: publish(path, "tool-1.0", sha256="0" * 64),
    "lists no SHA-256": lambda path, _: publish(path, "tool-1.0", sha256=None),
    "a lab fetches at most": lambda path, _: publish(path, "tool-1.0", size=9 * 10**9),
    "of disk space": lambda _, patch: patch.setattr(shutil, "disk_usage", lambda _: Mock(free=0)),
    "needs py-rattler": lambda _, patch: patch.setitem(
        sys.modules, "pyboinc.lab.server.packages.conda_channel", None
    ),
    "app version is too old": lambda _, patch: patch.setattr(
        platform_packages, "supports_programs", lambda _: False
    ),
}


@pytest.mark.parametrize("cause", OBSTACLES)
def test_obstacle_stops_only_a_named_package(site, channel, monkeypatch, capsys, cause) -> None:
    OBSTACLES[cause](channel, monkeypatch)
    with pytest.raises(ConfigurationError, match=cause):
        site.submit()
    site.programs = INFERRED
    assert site.modules_sent_to(site.submit(), LINUX) == {}
    (line,) = (line for line in capsys.readouterr().err.splitlines() if cause in line)
    assert "must have your programs installed" in line


def test_specification_cannot_name_another_source(site, channel) -> None:
    other = publish(site.path / "other", "tool-1.0")
    url = (site.path / "other").as_uri()
    for spec in f"{url}::tool=1", other.as_uri(), f"tool[channel={url}]", "a=1-1-0.conda", "a=>=":
        site.programs = NeededPrograms(named_packages=(spec,))
        with pytest.raises(ConfigurationError, match="is not a package's name and version"):
            site.submit()


def test_batch_of_an_earlier_release_gets_no_named_package(site, channel) -> None:
    with pytest.raises(ConfigurationError, match="can't bring tool=1 .* --fresh"):
        site.prepare(site.bench.submit("ann", 1))


@pytest.mark.parametrize(
    ("session", "cause"),
    [
        ({"forwards": True, "takes_packages": False}, "forwards jobs"),
        ({"forwards": False, "takes_packages": False}, "no app versions"),
    ],
)
def test_lab_that_brings_no_programs_is_not_asked(capsys, session, cause) -> None:
    requests = ProgramRequests()
    with pytest.raises(ConfigurationError, match=cause):
        requests.select(NAMED, session)
    assert [requests.select(INFERRED, session) for _ in range(2)] == [None, None]
    assert capsys.readouterr().err.count(cause) == 1


@pytest.mark.parametrize(
    ("files", "glibc", "cause"),
    [
        ({"lib/a": f"{PLACEHOLDER}\0"}, "2.17", "move BOINC's data directory to a shorter path"),
        ({"bin/.tool-post-link.sh": "echo offline >&2; exit 3"}, "2.17", "with 3 (offline)"),
        ({}, "2.12", "it needs glibc 2.17"),
    ],
)
def test_host_that_cannot_install_declines(
    site, channel, monkeypatch, capfd, files, glibc, cause
) -> None:
    publish(channel, "tool-1.0", files)
    monkeypatch.setattr(conda_prefix, "libc_ver", lambda: ("glibc", glibc))
    monkeypatch.setattr(ArchiveStore, "programs_of", lambda *_: NAMED)
    batch = site.submit()
    with pytest.raises(SystemExit):
        run_job(site, batch, ":", "a" * 250)
    client = site.bench.client()
    client.ask()
    client.fail(next(iter(client.tasks)), stderr=capfd.readouterr().err)
    assert "<workunit>" not in client.ask()
    site.bench.wait()
    (note,) = batch.first_errors
    assert "pc1#1 cannot install tool 1.0: " in note and cause in note

    site.programs = INFERRED
    assert run_job(site, site.submit(), "echo computed", "b" * 250) == "computed"


def test_full_disk_leaves_no_prefix_and_pauses_the_host(site, channel, monkeypatch, capfd) -> None:
    batch = site.submit()
    monkeypatch.setattr(conda_prefix, "_place", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with pytest.raises(OSError, match="full"):
        run_job(site, batch, ":")
    assert list(site.path.glob("cache/env-*")) == []
    client = site.bench.client()
    client.ask()
    client.fail(next(iter(client.tasks)), stderr=capfd.readouterr().err)
    assert "<workunit>" not in client.ask()


def test_simultaneous_jobs_install_and_run_a_program(site, channel) -> None:
    runs = site.path / "runs"
    files = {"bin/tool": "#!/bin/sh\necho done", "bin/.tool-post-link.sh": f"echo >> {runs}"}
    publish(channel, "tool-1.1", files)
    plan = software.PackagePlan.of_batch(site.submit().directory.path)
    keys = site.bench.path / "keys"
    code = uncompressed_zip({"app_slave.py": SLAVE, **INFERRED.as_members()})
    key = signing.load(keys / "archive.pem")
    signed = signing.sign_archive(code, "app_slave.py", key, (), plan.prefixes_of(DIGEST, LINUX))
    downloads = shutil.copytree(site.bench.path / "wheels", site.path / "downloads")
    (downloads / "slave.zip").write_bytes(signed)
    slots = [
        shutil.copytree(downloads, site.path / name, copy_function=os.symlink) for name in "ab"
    ]
    command = [
        sys.executable,
        "-m",
        "pyboinc.slave.volunteer",
        "--public-key",
        keys / "archive.public",
    ]
    jobs = [subprocess.Popen(command, cwd=slot, stdout=subprocess.PIPE) for slot in slots]
    assert [job.communicate()[0] for job in jobs] == [b"done\n"] * 2
    assert runs.exists()
