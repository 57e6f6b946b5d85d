"""Tests that a lab's hosts get a member's whole environment, which never stops a run."""

from __future__ import annotations

import json
import os
import sys
from importlib.metadata import distributions
from importlib.util import find_spec, module_from_spec
from io import BytesIO
from zipfile import ZipFile

import pytest
from servers.package_site import DIGEST, LINUX, LINUX_TAG, Site, files_of

from pyboinc.errors import BackendError
from pyboinc.lab.server.packages import environment_wheels, software, wheel_store
from pyboinc.shipping.app_versions import WINDOWS, environment, installed_packages
from pyboinc.shipping.app_versions.wheels import UNREACHABLE
from pyboinc.slave import package_cache

EDITABLE = {"direct_url.json": json.dumps({"url": "file:///src/mine.whl"})}


@pytest.fixture(autouse=True)
def small_environment(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide the packages of the tests' own Python, and install ``waves`` from the index."""
    path = [str(site.path / "site-packages")]
    monkeypatch.setattr(installed_packages, "distributions", lambda: distributions(path=path))
    site.sends_environment = True
    site.runs_pip = False
    site.bench.client().ask()  # a Linux host
    add(site, "waves-1.0")


def add(
    site: Site, release: str, *requires: str, is_published: bool = True, **options: str
) -> None:
    site.install(files_of(release, *requires, **options))
    if is_published:
        site.publish(release, *requires, **options)


def job_on(site: Site, **fields) -> list[bytes]:
    """Return the wheels of the job that a new host gets."""
    client = site.bench.client(**fields)
    client.ask()
    task, *_ = client.tasks.values()
    names = [url.rpartition("/")[2] for url in task.files.values()]
    wheels = [site.bench.path / "wheels" / name for name in names if name.startswith("pyb_wheel")]
    return [path.read_bytes() for path in wheels]


def modules_in(wheels: list[bytes]) -> str:
    names = (name for data in wheels for name in ZipFile(BytesIO(data)).namelist())
    return " ".join(sorted(name.partition("/")[0] for name in names if name.endswith(".py")))


@pytest.mark.parametrize(
    ("kind", "unused", "imported", "requested"),
    [
        ("from the index", True, True, True),
        ("large", False, False, True),
        ("not in the index", False, True, True),
        ("large and not in the index", False, False, True),
        ("own", False, False, True),
        ("own with a credential", False, False, False),
        ("for another platform", False, False, False),
    ],
)
@pytest.mark.parametrize("use", ["unused", "imported", "requested"])
def test_which_packages_a_host_gets(site, monkeypatch, kind, use, unused, imported, requested):
    text = "#" * 1000 if "large" in kind else ""
    text = "db_pass" + 'word = "dummy-4711-words"' if "credential" in kind else text
    tag = "macosx_11_0_arm64" if "platform" in kind else "any"
    is_published = "not in" not in kind and "own" not in kind
    add(site, "tides-1.0", is_published=is_published, text=text, tag=tag)
    if "own" in kind:
        site.install({f"tides-1.0.dist-info/{name}": EDITABLE[name] for name in EDITABLE})
    monkeypatch.setattr(environment, "MAX_UNREQUESTED_BYTES", 500)
    if use == "imported":
        monkeypatch.setitem(sys.modules, "tides", module_from_spec(find_spec("tides")))
    batch = site.submit("waves")
    site.prepare(batch, "waves", requested=["tides"] if use == "requested" else [])
    is_sent = {"unused": unused, "imported": imported, "requested": requested}[use]
    assert modules_in(job_on(site)) == ("tides waves" if is_sent else "waves")


def test_package_stays_behind_with_one_that_it_requires(site, monkeypatch):
    monkeypatch.setattr(environment, "MAX_UNREQUESTED_BYTES", 500)
    add(site, "tensors-1.0", text="#" * 1000)
    add(site, "vision-1.0", "tensors")
    add(site, "models-1.0", "vision")
    add(site, "bars-1.0", "colours; sys_platform == 'win32'", "waves", "uninstalled")
    site.bench.client(platforms=(WINDOWS,)).ask()
    site.submit("waves")
    assert modules_in(job_on(site)) == "bars waves"
    assert modules_in(job_on(site, platforms=(WINDOWS,))) == "waves"


def test_network_error_in_a_shared_run_of_pip_fails_no_required_package(site, monkeypatch):
    run_pip = wheel_store._run_pip

    async def fail_if_shared(download, directory):
        return UNREACHABLE if len(download.requirements) > 1 else await run_pip(download, directory)

    monkeypatch.setattr(wheel_store, "_run_pip", fail_if_shared)
    for name in "tides", "reefs", "sands":
        add(site, f"{name}-1.0")
    site.submit("waves", "tides")
    assert sorted(site.lookups) == ["tides==1.0", "waves==1.0"]
    assert modules_in(job_on(site)) == "tides waves"


@pytest.mark.parametrize("names", [("LICENSE", "LICENSE/MIT"), ("LICENSE/MIT", "LICENSE")])
def test_bundle_has_no_file_in_the_place_of_a_directory(tmp_path, names):
    wheels = [tmp_path / "first", tmp_path / "second"]
    for path, name in zip(wheels, names, strict=True):
        with ZipFile(path, "w") as wheel:
            wheel.writestr(name, "")
    with ZipFile(environment_wheels._merge(wheels, tmp_path)) as bundle:
        assert bundle.namelist() == [names[0]]


def test_platform_without_hosts_gets_the_environment_with_the_next_archive(site):
    add(site, "tides-1.0")
    batch = site.submit("waves")
    catalogue = batch.hosted.project.catalogue
    assert list(catalogue.plan.environments[DIGEST]) == [LINUX]
    site.bench.client(platforms=(WINDOWS,)).ask()
    site.prepare(batch, "waves")
    assert modules_in(job_on(site, platforms=(WINDOWS,))) == "tides waves"


def test_backport_does_not_replace_pythons_own_module(site):
    add(site, "pathlib-1.0")
    site.submit("waves")
    assert modules_in(job_on(site)) == "waves"


def test_small_wheels_come_in_one_file_that_a_host_installs(site, monkeypatch):
    for name in "tides", "reefs":
        add(site, f"{name}-1.0")
    site.submit("waves")
    (bundle,) = job_on(site)
    catalogue = site.submit("tides", person="bob").hosted.project.catalogue
    ((digest, *_),) = catalogue.plan.environments[DIGEST][LINUX]
    (site.path / "bundle").write_bytes(bundle)
    installed = []
    monkeypatch.setattr(package_cache, "_activate", installed.append)
    package_cache.install([digest], lambda _: str(site.path / "bundle"), str(site.path / "cache"))
    os.close(package_cache._locks.pop())
    modules = (site.path / installed[0]).glob("lib/*/site-packages/*/__init__.py")
    assert sorted(path.parent.name for path in modules) == ["reefs", "tides", "waves"]


def test_one_run_of_pip_fetches_all_and_a_second_skips_what_is_missing(site):
    site.runs_pip = True
    for name in "reefs", "tides":
        add(site, f"{name}-1.0")
    site.submit()
    assert [len(run.requirements) for run in site.pip_runs] == [3]
    add(site, "absent-1.0", is_published=False)
    add(site, "sands-1.0")
    site.prepare(site.submit(person="bob"))
    assert [run.skips_missing for run in site.pip_runs[1:]] == [False, True]
    job_on(site)
    assert any(path.read_bytes().count(b"sands/") for path in site.bench.path.glob("wheels/*.zip"))


@pytest.mark.parametrize(("glibc", "modules"), [("2.17", "waves"), ("2.28", "tides waves")])
def test_old_system_does_without_a_package_that_needs_a_newer_one(site, glibc, modules):
    add(site, "tides-1.0", tag="manylinux_2_28_x86_64")
    site.submit("waves")
    assert modules_in(job_on(site, os_version=f"[libc {glibc}]")) == modules


def test_package_without_a_wheel_for_a_platform_excludes_no_host(site):
    add(site, "tides-1.0", tag=LINUX_TAG)
    add(site, "reefs-1.0")
    site.bench.client(platforms=(WINDOWS,)).ask()
    site.submit("waves")
    assert modules_in(job_on(site, platforms=(WINDOWS,))) == "reefs waves"


def test_host_with_little_disk_gets_only_the_imported_packages(site, monkeypatch):
    add(site, "tides-1.0")
    batch = site.submit("waves")
    contents = software.WheelContents(size=10**15)
    monkeypatch.setattr(software.Software, "contents_of", lambda *_: contents)
    assert modules_in(job_on(site, free_space=1e11)) == "waves"
    (note,) = batch.hosted.project.jobs.first_errors
    assert "gets only the packages that your code imports" in note


def test_lab_that_cannot_store_the_environment_sends_the_imported_packages(
    site, monkeypatch, capsys
):
    def fail(*_):
        raise BackendError("the disk is full")

    add(site, "tides-1.0")
    monkeypatch.setattr(environment_wheels, "_merge", fail)
    site.submit("waves")
    assert modules_in(job_on(site)) == "waves"
    assert "only the packages that your code imports: the disk is full" in capsys.readouterr().err


def test_cleaning_keeps_the_bundles_of_a_stored_batch(site, monkeypatch):
    add(site, "tides-1.0")
    site.submit("waves")
    monkeypatch.setattr(software, "_FETCHING_SECONDS", -60)
    for path in software.unused_files(site.bench.path):
        path.unlink()
    assert modules_in(job_on(site)) == "tides waves"
