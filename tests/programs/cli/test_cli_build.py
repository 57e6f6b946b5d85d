"""Tests ``pyboinc build`` for every platform, with a local mirror of Python and local wheels.

A build downloads a Python for each platform, and bundles it into the app version.  A *mirror* is
another place to get those downloads from.  A *small version* (``--python3``) bundles no Python, and
uses the host's.  ``TARGETS`` has the platforms for which a Python can be bundled.
"""

from __future__ import annotations

import functools
import os
import shutil
import subprocess
import sys
import tarfile
import threading
import zipfile
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from job_hosts import pythons
from servers.served_masters import install_keys

from pyboinc import cli
from pyboinc.cli import keygen
from pyboinc.errors import ConfigurationError
from pyboinc.server.scheduler.files.archive_signing import ArchiveSigner
from pyboinc.shipping import app_versions as versions
from pyboinc.shipping.app_versions import runtimes
from pyboinc.shipping.app_versions.runtimes import PYTHON_VERSION, TARGETS
from pyboinc.shipping.app_versions.self_contained import Builder
from pyboinc.shipping.app_versions.wheels import Wheels

UNREACHABLE_URL = os.environ["UV_PYTHON_INSTALL_MIRROR"]
"""A URL that refuses connections; conftest.py sets this variable."""

LINUX = "x86_64-pc-linux-gnu"

SMALL_VERSION_PLATFORMS = set(versions.PLATFORMS) - {versions.WINDOWS}


def run(*words: object) -> Result:
    """Run ``pyboinc WORDS`` in this process."""
    return CliRunner().invoke(cli.main, [str(word) for word in words])


def built_files(directory: Path) -> dict[str, set[str]]:
    """Return the names of the files of version 1.0 below *directory*, by platform."""
    version_directory = directory / "apps/pyboinc/1.0"
    return (
        {path.name: set(os.listdir(path)) for path in version_directory.iterdir()}
        if directory.exists()
        else {}
    )


@pytest.fixture(scope="module")
def key_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a key pair."""
    directory = tmp_path_factory.mktemp("keys")
    assert run("keygen", directory, "--no-passphrase").exit_code == 0
    return directory


@pytest.fixture(scope="module")
def local_mirror(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a tiny fake Python for each platform, which makes builds quick."""
    return pythons.mirror(tmp_path_factory.mktemp("mirror") / "folder", runs=False)


@pytest.fixture
def workdir(key_directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The current directory for the test, which holds the public key.  The cache starts empty."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    directory = tmp_path / "typed"
    directory.mkdir()
    shutil.copy(key_directory / keygen.PUBLIC_KEY_FILE, directory)
    monkeypatch.chdir(directory)
    return directory


@pytest.fixture
def web_mirror(
    local_mirror: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[str, Path, list[str]]]:
    """Serve the mirror over HTTP, in the layout of GitHub's releases.

    Yields its URL, the directory of the release, and a list of the paths that have been requested.
    """
    requests: list[str] = []

    class Handler(SimpleHTTPRequestHandler):
        def log_request(self, code: object = "-", size: object = "-") -> None:
            requests.append(self.path)

        def log_error(self, format: str, *arguments: object) -> None:  # noqa: A002
            pass

    release = tmp_path / "site" / pythons.RELEASE
    shutil.copytree(local_mirror, release)
    monkeypatch.setattr(runtimes, "_PINNED_CHECKSUMS", local_mirror / "SHA256SUMS")
    handler = functools.partial(Handler, directory=str(release.parent))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}/", release, requests
        server.shutdown()
        thread.join()


# -- where Python comes from


def test_build_bundles_python_for_each_platform(workdir: Path, local_mirror: Path) -> None:
    result = run("build", "--mirror", local_mirror)
    assert result.exit_code == 0, result.output
    assert result.output.endswith("on its server: pyboinc setup PROJECT_DIR --apps .\n")
    files_by_platform = built_files(workdir)
    assert set(files_by_platform) == set(versions.PLATFORMS)
    for platform, names in files_by_platform.items():
        name = f"pyboinc_1.0_{platform}"
        unix_files = {name, f"{name}_runtime"} if platform in TARGETS else {f"{name}_python3"}
        assert names - {"version.xml"} == ({f"{name}.exe"} if "windows" in platform else unix_files)
    assert run("build", "--mirror", local_mirror).output.count("(unchanged)") == len(
        versions.PLATFORMS
    )


def test_macos_files_are_bundled_unmodified(workdir: Path, local_mirror: Path) -> None:
    """Apple's processors only run signed binaries, and any change would break the signature."""
    assert run("build", "--mirror", local_mirror, "--platform", "arm64-apple-darwin").exit_code == 0
    assert set(built_files(workdir)) == {"arm64-apple-darwin"}
    (path,) = workdir.rglob("*_runtime")
    with tarfile.open(path) as archive:
        files = {entry.name: entry for entry in archive if entry.isreg()}
        program = archive.extractfile("bin/python3")
        assert program is not None
        assert program.read() == pythons.MACOS[f"bin/python{PYTHON_VERSION}"]
    assert files["bin/python3"].mode == 0o555
    short = PYTHON_VERSION.replace(".", "")
    assert set(files) == {
        ".checksums",
        ".sizes",
        "bin/python3",
        f"include/python{PYTHON_VERSION}/Python.h",
        f"lib/python{short}.zip",
        f"lib/python{PYTHON_VERSION}/LICENSE.txt",
        f"lib/python{PYTHON_VERSION}/lib-dynload/_dbm.so",
    }


def test_mirror_downloads_are_cached(
    workdir: Path, web_mirror: tuple[str, Path, list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A cached archive is verified each time, and downloaded again if it is damaged."""
    address, _, requests = web_mirror
    monkeypatch.setenv("UV_PYTHON_INSTALL_MIRROR", address)
    windows = ["build", "--platform", versions.WINDOWS]
    assert run(*windows).exit_code == 0
    name = pythons.name_of(versions.WINDOWS).replace("+", "%2B")
    assert requests == [f"/{pythons.RELEASE}/{name}"]
    assert run(*windows).exit_code == 0
    assert len(requests) == 1
    (cached,) = (workdir.parent / "cache").rglob("*.tar.gz")
    cached.write_bytes(b"torn")
    assert run(*windows).exit_code == 0
    assert len(requests) == 2


def test_download_with_wrong_digest_is_rejected(
    workdir: Path, web_mirror: tuple[str, Path, list[str]]
) -> None:
    address, release, _ = web_mirror
    path = release / pythons.name_of(versions.WINDOWS)
    path.write_bytes(pythons.packed(pythons.WINDOWS | {"python.exe": b"MZ of somebody else"}))
    for mirror in (address, release.parent, path):
        refused = run("build", "--mirror", mirror)
        assert refused.exit_code == 2
        assert "is not the file that was published" in refused.output
        # The error is one line, apart from the lines that announce a download.
        assert refused.output.count("\n") == 1 + refused.output.count("fetching")
    assert not (workdir / "apps").exists()


def test_offline_build_creates_small_versions(workdir: Path) -> None:
    result = run("build", "--mirror", UNREACHABLE_URL)
    assert result.exit_code == 0, result.output
    assert set(built_files(workdir)) == SMALL_VERSION_PLATFORMS
    assert "cannot be fetched (Connection refused), so these are small versions" in result.output
    assert run("build", "--python3").output.count("(unchanged)") == len(SMALL_VERSION_PLATFORMS)


@pytest.mark.parametrize(
    "words", [["--platform", "all"], ["--platform", "windows_x86_64"], ["--self-contained"]]
)
def test_offline_build_that_must_bundle_python_lists_the_alternatives(
    workdir: Path, words: list[str]
) -> None:
    refused = run("build", "--mirror", UNREACHABLE_URL, *words)
    assert refused.exit_code == 2
    for word in ("Connection refused", "--mirror", "UV_PYTHON_INSTALL_MIRROR", "--python3"):
        assert word in refused.output
    assert not (workdir / "apps").exists()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--platform", "windows"], "no platform windows: did you mean windows_x86_64?"),
        (["--platform", "x86_64-linux-gnu"], "did you mean x86_64-pc-linux-gnu?"),
        (["--platform", "plan9"], "choose from windows_x86_64, x86_64-pc-linux-gnu, "),
        (["--python3", "--platform", "windows_x86_64"], "windows_x86_64 has no python3"),
        (["--python3", "--with", "numpy"], "leave out --python3, or --with"),
        (["--self-contained", "--platform", "i686-pc-linux-gnu"], "to bundle; use --python3"),
        (["--mirror", "no/such/folder"], "neither a directory nor an http"),
        (["--with", "=1"], "expected the name of a package"),
        (["--public-key", "mine"], "no public key mine; a project that is set up trusts only"),
    ],
)
def test_invalid_build_arguments_are_explained(
    workdir: Path, words: list[str], message: str
) -> None:
    refused = run("build", *words)
    assert refused.exit_code == 2
    assert message in refused.output
    assert not (workdir / "apps").exists()


def test_directory_without_python_archive_is_reported(
    workdir: Path, local_mirror: Path, tmp_path: Path
) -> None:
    (tmp_path / "empty").mkdir()
    refused = run("build", "--mirror", tmp_path / "empty")
    assert (refused.exit_code, "cannot be read: No such file" in refused.output) == (2, True)
    sums = (local_mirror / "SHA256SUMS").read_text()
    other = sums.replace(f"cpython-{PYTHON_VERSION}.", "cpython-3.99.")
    (tmp_path / "empty" / "SHA256SUMS").write_text(other)
    refused = run("build", "--mirror", tmp_path / "empty")
    assert (refused.exit_code, "it has 3.99: run pyboinc with" in refused.output) == (2, True)


@pytest.mark.parametrize("is_listed", [True, False])
def test_mirror_that_lacks_a_platform_names_those_that_it_has(
    workdir: Path, tmp_path: Path, is_listed: bool
) -> None:
    mirror = tmp_path / "linux only"
    pythons.put(mirror, LINUX, pythons.MACOS)
    if is_listed:
        pythons.put(mirror, versions.WINDOWS, pythons.WINDOWS)
        (mirror / pythons.name_of(versions.WINDOWS)).unlink()
    refused = run("build", "--mirror", mirror)
    assert refused.exit_code == 2
    assert refused.output.endswith(f"pyboinc build --platform {LINUX}\n")
    assert run("build", "--mirror", mirror, "--platform", LINUX).exit_code == 0


@pytest.mark.parametrize("words", [[], ["--self-contained"]])
def test_download_that_fails_for_one_platform_mentions_the_platform_flag(
    workdir: Path, web_mirror: tuple[str, Path, list[str]], words: list[str]
) -> None:
    address, release, _ = web_mirror
    (release / pythons.name_of(versions.WINDOWS)).unlink()
    assert "--platform" in run("build", "--mirror", address, *words).output


def test_shared_libraries_that_bundled_binaries_need_are_bundled(
    workdir: Path, tmp_path: Path
) -> None:
    """A Python from conda, for example, has such libraries, and links to them by shorter names."""
    modules = f"lib/python{PYTHON_VERSION}/lib-dynload"
    tree = pythons.MACOS | {
        f"{modules}/pyexpat.so": b"\0libexpat.so.1\0libc.so.6\0",
        f"{modules}/_ssl.so": b"\0@rpath/libssl.3.dylib\0",
        f"{modules}/_tkinter.so": b"\0libtk.so\0",
        "lib/libexpat.so.1.9": b"expat",
        "lib/libssl.3.dylib": b"\0@rpath/libcrypto.3.dylib\0@rpath/libssl.3.dylib\0",
        "lib/libcrypto.3.dylib": b"crypto",
        "lib/libtk.so": b"only for a module that is left out",
    }
    links = {
        "lib/libexpat.so.1": "libexpat.so",
        "lib/libexpat.so": "../lib/libexpat.so.1.9",
        "lib/libc.so.6": "libc.so.6",
    }
    pythons.put(tmp_path / "own", LINUX, tree, links)
    assert run("build", "--mirror", tmp_path / "own", "--platform", LINUX).exit_code == 0
    (path,) = workdir.rglob("*_runtime")
    with tarfile.open(path) as archive:
        names = {name for name in archive.getnames() if name.startswith("lib/lib")}
        expat = archive.extractfile("lib/libexpat.so.1")
        assert expat is not None and expat.read() == b"expat"
    assert names == {"lib/libexpat.so.1", "lib/libssl.3.dylib", "lib/libcrypto.3.dylib"}


def test_existing_version_is_not_overwritten(
    workdir: Path, local_mirror: Path, key_directory: Path
) -> None:
    assert run("build", "--python3").exit_code == 0
    before = {path: path.read_bytes() for path in workdir.rglob("apps/**/*") if path.is_file()}
    refused = run("build", "--mirror", local_mirror, "--platform", "x86_64-pc-linux-gnu")
    assert (refused.exit_code, "give the next --version" in refused.output) == (2, True)
    assert before == {path: path.read_bytes() for path in before}
    again = run("build", "--mirror", local_mirror, "--version", "1.1")
    assert again.exit_code == 0, again.output


def test_builds_are_reproducible(workdir: Path, local_mirror: Path) -> None:
    """The two builds differ in their directory, umask, hash seed and time zone."""
    code = "import os, sys; os.umask(int(sys.argv.pop(1), 8)); from pyboinc.cli import main; main()"
    builds = []
    for umask, seed, zone in [("077", "1", "UTC"), ("002", "2", "Asia/Tokyo")]:
        directory = workdir / umask
        environment = {**os.environ, "PYTHONHASHSEED": seed, "TZ": zone}
        words = ["build", "--mirror", local_mirror, "--output", directory]
        subprocess.run([sys.executable, "-c", code, umask, *words], env=environment, check=True)
        files = [path for path in directory.rglob("*") if path.is_file()]
        builds.append({path.relative_to(directory): path.read_bytes() for path in files})
    assert builds[0] == builds[1]
    # Each platform has a program and version.xml.  A bundled Python is a third file, except on
    # Windows.
    assert len(builds[0]) == 2 * len(versions.PLATFORMS) + len(TARGETS) - 1


def test_runtime_list_covers_every_platform_and_python() -> None:
    archives = runtimes.Runtimes()._tarballs
    shipped = {python for python, _ in archives}
    assert {"3.11", "3.12", "3.13", "3.14", "3.15"} <= shipped
    # All platforms have the same build of a Python.
    assert len({(each.version, each.release) for each in archives.values()}) == len(shipped)
    assert set(archives) == {(python, target) for python in shipped for target in TARGETS.values()}


# -- packages


def write_wheel(directory: Path, name: str, tag: str, *requires: str) -> None:
    """Write the wheel *name*, such as "waves-1.0", for the platform *tag* into *directory*."""
    package = name.partition("-")[0]
    python = "py3-none" if tag == "any" else f"cp{PYTHON_VERSION.replace('.', '')}-abi3"
    lines = ["Metadata-Version: 2.1", f"Name: {package}", f"Version: {name.partition('-')[2]}"]
    lines += [f"Requires-Dist: {requirement}" for requirement in requires]
    with zipfile.ZipFile(directory / f"{name}-{python}-{tag}.whl", "w") as archive:
        archive.writestr(f"{package}/__init__.py", f"there = {tag!r}\n")
        archive.writestr(f"{package}/tests/__init__.py", "")
        archive.writestr(f"{package}/api.h", "")
        archive.writestr(f"{name}.data/purelib/{package}_too.py", "")
        archive.writestr(f"{name}.data/scripts/{package}", "")
        archive.writestr(f"{name}.data/data/share/{package}", "")
        archive.writestr(f"{name}.data/data/libexec/{package}", "#!/bin/sh")
        archive.writestr(f"{name}.dist-info/METADATA", "\n".join(lines))
        archive.writestr(f"{name}.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: false\n")
        archive.writestr(f"{name}.dist-info/RECORD", "")


@pytest.fixture
def package_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty directory for wheels, which is the only place where pip looks for packages."""
    directory = tmp_path / "index"
    directory.mkdir()
    for name, value in {
        "NO_INDEX": "1",
        "FIND_LINKS": str(directory),
        "CONFIG_FILE": os.devnull,
    }.items():
        monkeypatch.setenv(f"PIP_{name}", value)
    return directory


TAGS = {
    "windows_x86_64": "win_amd64",
    "x86_64-pc-linux-gnu": "manylinux_2_28_x86_64",
    "arm64-apple-darwin": "macosx_11_0_arm64",
}


def test_build_with_installs_wheels_per_platform(
    workdir: Path, local_mirror: Path, package_index: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (package_index / "sands-1.0.dist-info").mkdir()  # as left by an interrupted pip
    monkeypatch.syspath_prepend(package_index)
    for tag in TAGS.values():
        write_wheel(package_index, "waves-1.0", tag, "tides; sys_platform == 'win32'")
    write_wheel(
        package_index, "waves-1.1", "win_amd64"
    )  # only Windows has 1.1, so it must not be used
    write_wheel(package_index, "tides-3.0", "any")
    result = run(
        "build",
        "--with",
        "waves",
        "--mirror",
        local_mirror,
        *(f"--platform={name}" for name in TAGS),
    )
    assert result.exit_code == 0, result.output
    assert set(built_files(workdir)) == set(TAGS)
    for xml in workdir.rglob("version.xml"):
        assert versions.bundled_requirements(xml.read_bytes()) == ["waves"]
    python = f"with Python {'.'.join(map(str, sys.version_info[:3]))}"
    assert f"windows_x86_64 {python}, tides 3.0, waves 1.0\n" in result.output
    assert f"x86_64-pc-linux-gnu {python}, waves 1.0; needs glibc 2.28 or newer\n" in result.output
    assert f"arm64-apple-darwin {python}, waves 1.0; needs macOS 11 or newer\n" in result.output
    (path,) = workdir.rglob("*_x86_64-pc-linux-gnu_runtime")
    with tarfile.open(path) as archive:
        packages = f"lib/python{PYTHON_VERSION}/site-packages/"
        names = {entry.name.removeprefix(packages) for entry in archive if packages in entry.name}
        modes = {entry.name: entry.mode for entry in archive}
    assert (modes["bin/waves"], modes["share/waves"], modes["libexec/waves"]) == (
        0o555,
        0o444,
        0o555,
    )
    expected = {f"waves-1.0.dist-info/{name}" for name in ("METADATA", "WHEEL", "RECORD")}
    expected |= {"waves/__init__.py", "waves/tests/__init__.py", "waves_too.py", "waves/api.h"}
    assert {name for name in names if not name.endswith(".pyc")} == expected
    assert len([name for name in names if name.endswith(".pyc")]) == 3


def test_build_warns_of_an_older_package_and_names_the_platform_flag(
    workdir: Path, local_mirror: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Wheels, "fetch", lambda *_: ["all platforms get waves 1.0"])
    result = run("build", "--mirror", local_mirror, "--platform", LINUX)
    assert result.exit_code == 0
    assert "warning: all platforms get waves 1.0; test your" in result.output
    assert "leave out that platform by naming the others with --platform" in result.output


def builder_with(tmp_path: Path, mirror: Path, platform: str, member: str) -> Builder:
    """Return a builder that has downloaded a wheel with this *member*."""
    (tmp_path / platform).mkdir()
    with zipfile.ZipFile(tmp_path / platform / "a-1-py3-none-any.whl", "w") as archive:
        for name in ("a/", "a-1.data/scripts/a.exe", member):
            archive.writestr(name, "")
    return Builder(tmp_path, mirror=str(mirror))


def test_header_that_windows_cannot_unpack_is_left_out_and_counted(
    tmp_path: Path, local_mirror: Path
) -> None:
    builder = builder_with(tmp_path, local_mirror, versions.WINDOWS, f"a/{'b' * 200}.h")
    install_keys(tmp_path)
    key = ArchiveSigner(tmp_path, tmp_path / "keys", None).public_key
    files, summary = builder.build(versions.AppVersion("a", "1.0", versions.WINDOWS, key))
    assert "without the C headers whose paths are too long for Windows (1)" in summary
    names = zipfile.ZipFile(BytesIO(files[f"a_1.0_{versions.WINDOWS}.exe"])).namelist()
    assert [name for name in names if name.endswith(("a.exe", ".h"))] == ["Scripts/a.exe"]


def test_wheel_with_a_member_outside_itself_is_refused(tmp_path: Path, local_mirror: Path) -> None:
    builder_with(tmp_path, local_mirror, versions.WINDOWS, "../a.py")
    with pytest.raises(ConfigurationError, match=r"a-1-py3-none-any\.whl cannot be installed"):
        Wheels([], tmp_path).files(versions.WINDOWS)


def test_package_without_wheel_for_platform_is_reported(
    workdir: Path, local_mirror: Path, package_index: Path
) -> None:
    write_wheel(package_index, "waves-1.0", "win_amd64")
    linux = ["--platform", "x86_64-pc-linux-gnu", "--mirror", local_mirror]
    refused = run("build", "--with", "waves", "--platform", versions.WINDOWS, *linux)
    assert refused.exit_code == 2
    for word in ("--with waves", "x86_64-pc-linux-gnu", "ERROR: ", "--platform"):
        assert word in refused.output
    assert not (workdir / "apps").exists()
    refused = run("build", "--with", "waves", *linux)
    assert (refused.exit_code, "satisfies the requirement waves" in refused.output) == (2, True)


def test_unreachable_package_index_is_reported(
    workdir: Path, local_mirror: Path, package_index: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """pip itself only reports that it has found no version of the package."""
    monkeypatch.delenv("PIP_NO_INDEX")
    monkeypatch.setenv("PIP_INDEX_URL", UNREACHABLE_URL)
    refused = run("build", "--with", "waves", "--mirror", local_mirror)
    assert (refused.exit_code, "index cannot be reached" in refused.output) == (2, True)
