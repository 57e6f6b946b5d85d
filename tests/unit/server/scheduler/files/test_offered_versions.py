"""Tests that a served project sends each platform its own app version, with signed files.

``bench`` is a served project in this process, and ``bench.reopen()`` restarts it, so that it finds
new versions.  ``client.ask()`` makes a scheduler request from a fake BOINC client, and returns the
reply.  ``bench.create()`` adds a job, and ``bench.states()`` lists the server state and outcome of
each instance of a job.  BOINC numbers version 1.9 as 109.
"""

from __future__ import annotations

import re
import zipfile
from collections.abc import Iterator
from functools import cache
from io import BytesIO
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey
from job_hosts import pythons
from job_hosts.fake_client import element_text
from servers.served_bench import ServedBench, checked_bench, has_signed, output

from pyboinc.errors import ConfigurationError
from pyboinc.server.scheduler.files import offered_versions
from pyboinc.server.web import client_routes
from pyboinc.shipping import app_versions as build
from pyboinc.shipping.app_versions import system_python
from pyboinc.shipping.app_versions.runtimes import TARGETS
from pyboinc.shipping.app_versions.self_contained import Builder
from pyboinc.shipping.archive import signing
from pyboinc.slave.archive import key_id, open_archive

LINUX = "x86_64-pc-linux-gnu"
ARM = "aarch64-unknown-linux-gnu"
MAC = "arm64-apple-darwin"
WINDOWS = "windows_x86_64"


@cache
def user_key() -> RSAPrivateKey:
    """A user's signing key.  It is generated on first use, because that is slow."""
    return signing.generate()


def public_key() -> str:
    """The public half of :func:`user_key`, as text."""
    return signing.public_key(user_key())


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[ServedBench]:
    """A served project in whose job directory nothing was built yet."""
    yield from checked_bench(tmp_path)


def project_public_key(bench: ServedBench) -> str:
    """The public half of the key that the project has generated for itself."""
    return (bench.path / ".pyboinc/local/keys/archive.public").read_text()


def build_version(path: Path, platform: str, version: str = "1.0", trusted_key: str = "") -> Path:
    """Build an app version that uses the host's python3; return its main program.

    By default it trusts :func:`user_key`, with which the project can't sign archives by itself.
    """
    app_version = build.AppVersion("pyboinc", version, platform, trusted_key or public_key())
    files = system_python.build(app_version)
    build.write_version(app_version, path, files)
    return app_version.directory(path) / next(iter(files))


def write_windows_version(path: Path, version: str, trusted_key: str) -> Path:
    """Write a fake app version for Windows, with two files; return its main program."""
    workdir = path / "apps/pyboinc" / version / WINDOWS
    workdir.mkdir(parents=True)
    main = workdir / f"pyboinc_{version}_{WINDOWS}.exe"
    main.write_bytes(f"MZ\n# It runs what the key {key_id(trusted_key)} has signed\n".encode())
    (workdir / f"python_{version}.dll").write_bytes(b"\0\1\2")
    (workdir / "version.xml").write_text(
        f"<version><file><physical_name>python_{version}.dll</physical_name><logical_name>python.dll"
        f"</logical_name></file><file><physical_name>{main.name}</physical_name><main_program/>"
        "</file><api_version>7.16.0</api_version></version>"
    )
    return main


def version_sent_to(bench: ServedBench, *platforms: str) -> tuple[int, str, str]:
    """Return (number, platform, main program) of the version that a new host gets."""
    bench.create()
    client = bench.client(0, cpid=f"{bench.jobs.tally.total:032x}", platforms=platforms)
    answer = client.ask()
    (text,) = re.findall("<app_version>.*?</app_version>", answer, re.DOTALL)
    (task,) = client.tasks
    assert f"<name>{task}</name>" in answer
    (result,) = re.findall("<result>.*?</result>", answer, re.DOTALL)
    assert element_text(result, "platform") == element_text(text, "platform")
    assert element_text(result, "version_num") == element_text(text, "version_num")
    return (
        int(element_text(text, "version_num")),
        element_text(text, "platform"),
        element_text(text, "file_name"),
    )


def test_each_platform_gets_its_newest_version(bench: ServedBench) -> None:
    """Versions are compared as numbers, so 1.10 is newer than 1.9."""
    for platform, version in [(LINUX, "1.9"), (LINUX, "1.10"), (ARM, "1.9")]:
        build_version(bench.path, platform, version, project_public_key(bench))
    write_windows_version(bench.path, "2.1", project_public_key(bench))
    bench.reopen()

    assert version_sent_to(bench, LINUX) == (110, LINUX, f"pyboinc_1.10_{LINUX}_python3")
    assert version_sent_to(bench, ARM) == (109, ARM, f"pyboinc_1.9_{ARM}_python3")
    assert version_sent_to(bench, WINDOWS) == (201, WINDOWS, f"pyboinc_2.1_{WINDOWS}.exe")
    configuration = client_routes.configuration_xml(bench.project)
    assert re.findall("<platform_name>(.*)</platform_name>", configuration) == [ARM, WINDOWS, LINUX]


def test_first_matching_platform_is_used(bench: ServedBench) -> None:
    build_version(bench.path, LINUX, "1.0", project_public_key(bench))
    build_version(bench.path, "i686-pc-linux-gnu", "2.0", project_public_key(bench))
    bench.reopen()

    assert version_sent_to(bench, LINUX, "i686-pc-linux-gnu")[:2] == (100, LINUX)
    assert version_sent_to(bench, "riscv64-unknown-linux-gnu", "i686-pc-linux-gnu", LINUX)[0] == 200


def test_platform_without_version_gets_message(bench: ServedBench) -> None:
    build_version(bench.path, LINUX, trusted_key=project_public_key(bench))
    bench.reopen()
    bench.create()
    client = bench.client(platforms=(WINDOWS, "windows_intelx86"))
    answer = client.ask()

    assert (
        f'<message priority="notice">This project doesn\'t support computers of type {WINDOWS}'
        in (answer.replace("&apos;", "'"))
    )
    assert element_text(answer, "request_delay") == "86400"
    assert client.tasks == {} and "<app_version>" not in answer
    assert bench.states() == [("UNSENT", "INIT")]


def test_script_version_is_sent_only_to_hosts_with_shell(bench: ServedBench) -> None:
    bench.create()
    for platform in (WINDOWS, "arm-android-linux-gnu"):
        client = bench.client(cpid=f"{len(platform):032x}", platforms=(platform,))
        answer = client.ask()
        assert f"computers of type {platform}: it has no app version for them" in answer
        assert client.tasks == {} and "<app_version>" not in answer
    assert version_sent_to(bench, "x86_64-apple-darwin")[1] == "x86_64-apple-darwin"


def test_built_versions_are_served_for_all_platforms(bench: ServedBench, tmp_path: Path) -> None:
    builder = Builder(tmp_path, mirror=str(pythons.mirror(tmp_path / "mirror", runs=False)))
    builder.fetch(TARGETS)
    for platform in TARGETS:
        app_version = build.AppVersion("pyboinc", "1.0", platform, project_public_key(bench))
        build.write_version(app_version, bench.path, builder.build(app_version)[0])
    build_version(bench.path, "i686-pc-linux-gnu", trusted_key=project_public_key(bench))
    bench.reopen()
    for platform in build.PLATFORMS:
        if platform in (*TARGETS, "i686-pc-linux-gnu"):
            end = {WINDOWS: ".exe", "i686-pc-linux-gnu": "_python3"}.get(platform, "")
            assert version_sent_to(bench, platform) == (
                100,
                platform,
                f"pyboinc_1.0_{platform}{end}",
            )


def test_all_files_are_signed_and_can_be_fetched(bench: ServedBench) -> None:
    main = write_windows_version(bench.path, "1.0", project_public_key(bench))
    bench.reopen()
    bench.create()
    client = bench.client(platforms=(WINDOWS,))
    answer = client.ask()

    catalogue = bench.project.catalogue
    for path in (main, main.with_name("python_1.0.dll")):
        (info,) = re.findall(
            rf"<file_info>\s*<name>{path.name}</name>.*?</file_info>", answer, re.S
        )
        assert element_text(info, "url") == f"{bench.project.identity.url}download/{path.name}"
        assert element_text(info, "nbytes") == str(path.stat().st_size)
        assert has_signed(
            catalogue.code_sign_key, path.read_bytes(), element_text(info, "file_signature")
        )
        assert ("<executable/>" in info) == (path == main)
        served_path = catalogue.find_file(path.name)
        assert served_path is not None and served_path.read_bytes() == path.read_bytes()
    (version,) = re.findall("<app_version>.*?</app_version>", answer, re.DOTALL)
    assert "<api_version>7.16.0</api_version>" in version
    assert version.count("<main_program/>") == 1
    assert "<open_name>python.dll</open_name>" in version
    assert catalogue.find_file("version.xml") is None


def test_built_version_replaces_script_app(bench: ServedBench) -> None:
    """Without built versions, a generated script is sent as the app version.

    That script and the version built later both have the number 100, so they need different app
    names.
    """
    bench.create(2)
    client = bench.client(0, cpus=1)
    assert "<app_name>pyboinc_script</app_name>" in client.ask()
    (first,) = client.tasks
    build_version(bench.path, LINUX, trusted_key=project_public_key(bench))
    bench.reopen()
    client.finish(first, output(1))
    answer = client.ask()

    assert "<app_name>pyboinc</app_name>" in answer
    assert "<version_num>100</version_num>" in answer
    assert list(client.tasks) == ["1_1_0"]
    assert bench.states(0) == [("OVER", "SUCCESS")]


def archive_for(answer: str, bench: ServedBench) -> bytes:
    """Return the content of the code archive that the scheduler's *answer* refers to."""
    (name,) = set(re.findall("<name>(pyb_slave_.*)</name>", answer))
    path = bench.project.catalogue.find_file(name)
    assert path is not None
    return path.read_bytes()


def test_archives_are_signed_by_the_key_that_a_version_trusts(bench: ServedBench) -> None:
    """Covers the project's own key, a file from ``pyboinc sign``, and ``--signing-key``."""
    build_version(bench.path, LINUX)
    build_version(bench.path, ARM, trusted_key=project_public_key(bench))
    bench.reopen()
    bench.create(3)
    client = bench.client(0)
    other = bench.client(0, cpid="e" * 32, platforms=(ARM,))
    assert client.ask() and client.tasks == {}
    (error,) = bench.jobs.first_errors
    assert "has not signed the archive of app_slave.py; run pyboinc sign" in error
    assert key_id(public_key()) in error
    open_archive(archive_for(other.ask(), bench), project_public_key(bench))

    zipped = (bench.path / f".pyboinc/bundles/{bench.bundle}.zip").read_bytes()
    signed = bench.path / f".pyboinc/bundles/{bench.bundle}.signed"
    signed.write_bytes(signing.sign_archive(zipped, "app_slave.py", user_key()))
    open_archive(archive_for(client.ask(), bench), public_key())
    signed.write_bytes(b"no archive")
    signing.save(user_key(), bench.path / "key.pem")
    bench.signing_key = bench.path / "key.pem"
    bench.reopen()
    third = bench.client(0, cpid="f" * 32)
    open_archive(archive_for(third.ask(), bench), public_key())
    assert [len(host.tasks) for host in (client, other, third)] == [1, 1, 1]


@pytest.mark.parametrize(
    "signed", [b"", b"no archive", b"a\nkey b\nc\n[]\n", b"a\nkey b\nc\n{}\n", b"\n\n\n\n"]
)
def test_invalid_signed_archive_is_not_sent(bench: ServedBench, signed: bytes) -> None:
    build_version(bench.path, LINUX)
    zipped = (bench.path / f".pyboinc/bundles/{bench.bundle}.zip").read_bytes()
    (bench.path / f".pyboinc/bundles/{bench.bundle}.signed").write_bytes(signed + zipped)
    bench.reopen()
    bench.create()
    client = bench.client()
    client.ask()
    assert client.tasks == {}
    assert bench.states() == [("UNSENT", "INIT")]


def test_lost_result_is_not_resent_without_signature(bench: ServedBench) -> None:
    """The client loses its instance.  The new app version trusts a key that has signed nothing."""
    bench.create()
    client = bench.client()
    client.ask()
    client.tasks.clear()
    build_version(bench.path, LINUX)
    bench.reopen()
    client.ask(seconds=0)
    assert client.tasks == {}
    assert bench.states() == [("IN_PROGRESS", "INIT")]


def test_published_files_are_immutable(bench: ServedBench) -> None:
    main = build_version(bench.path, LINUX, trusted_key=project_public_key(bench))
    bench.reopen()
    main.write_bytes(main.read_bytes() + b"\n")
    with pytest.raises(ConfigurationError, match="has changed, but .* with the next --version"):
        bench.reopen()
    main.write_bytes(main.read_bytes()[:-1])
    bench.reopen()


@pytest.mark.parametrize(
    ("xml", "message"),
    [
        (None, "cannot be read"),
        ("<version><file>", "cannot be read"),
        ("<version/>", "must name one main_program"),
        ("<version><file><physical_name>../main</physical_name></file></version>", "is not a file"),
        ("<version><file><physical_name>gone</physical_name></file></version>", "is not a file"),
        (
            "<version><file><physical_name>main</physical_name><main_program/></file></version>",
            "does not say which key it trusts",
        ),
    ],
)
def test_invalid_app_version_is_rejected(tmp_path: Path, xml: str | None, message: str) -> None:
    workdir = tmp_path / "apps/pyboinc/1.0" / LINUX
    workdir.mkdir(parents=True)
    (workdir / "main").write_text("#!/bin/sh\n")
    if xml is not None:
        (workdir / "version.xml").write_text(xml)
    with pytest.raises(ConfigurationError, match=message):
        offered_versions.built_versions(tmp_path, "pyboinc")


def test_unrelated_files_in_apps_are_ignored(tmp_path: Path) -> None:
    build_version(tmp_path, LINUX)
    for name in ("notes", "1.x", "1.0/.x.tmp"):
        (tmp_path / "apps/pyboinc" / name).mkdir()
    (tmp_path / "apps/pyboinc/1.1").write_text("a file")
    (tmp_path / "apps/pyboinc/1.0/README").write_text("a file")
    ((_, version),) = offered_versions.built_versions(tmp_path, "pyboinc")
    assert (version.number, version.platform, version.trusted_key) == (
        100,
        LINUX,
        key_id(public_key()),
    )
    assert offered_versions.built_versions(tmp_path, "another") == []
    (tmp_path / f"apps/pyboinc/1.0/{LINUX}__mt").mkdir()
    with pytest.raises(ConfigurationError, match="plan classes are not served"):
        offered_versions.built_versions(tmp_path, "pyboinc")


def test_script_has_bytecode_and_sources_for_other_pythons() -> None:
    script = system_python.make_script(public_key(), None)
    names = zipfile.ZipFile(BytesIO(script)).namelist()
    assert {"pyboinc/slave/runner.py", "pyboinc/slave/runner.pyc"} <= set(names)
