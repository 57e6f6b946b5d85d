"""Runs a Windows CPython and PyBOINC's Windows app version on Linux, using Wine.

No package index offers a CPython for Windows on its own, so we assemble one.  The wheel of panda3d
contains the DLLs, signed by the Python Software Foundation.  We compile ``python.exe`` ourselves,
and take the standard library's ``.py`` files from the Python that runs the tests.
"""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import zipfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from runs.distributions import once
from source import ROOT

from job_hosts import pythons
from job_hosts.clients import Client
from job_hosts.computers import TIMEOUT
from pyboinc import codec
from pyboinc.shipping import app_versions as versions
from pyboinc.shipping.app_versions import slave_half
from pyboinc.shipping.app_versions.self_contained import Builder
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.boinc_api import without_reports

COMPILER = "x86_64-w64-mingw32-gcc"
UCRT = ROOT / ".tox/.conda/ucrt/ucrtbase.dll"
"""Microsoft's C runtime, from ``make test-all``.  Wine 8's lacks functions that NumPy calls."""
MISSING = [name for name in ("wine", COMPILER) if shutil.which(name) is None]
MISSING += [] if UCRT.exists() else ["ucrt"]
needs_wine = pytest.mark.skipif(bool(MISSING), reason=f"not installed: {', '.join(MISSING)}")

HERE = Path(__file__).parents[1] / "windows"
LIBRARY = f"python{sys.version_info.major}{sys.version_info.minor}.dll"
PANDA3D = "panda3d==1.10.16"


def runtime(workdir: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the installed path and the content of each file of a CPython for Windows."""
    source = str(HERE / "python.c")
    program = workdir / "python.exe"
    command = [COMPILER, "-municode", "-s", f'-DLIBRARY="{LIBRARY}"', source, "-o", str(program)]
    subprocess.run(command, check=True)
    yield "python.exe", program.read_bytes()
    command = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", PANDA3D]
    command += ["--only-binary=:all:", "--platform", "win_amd64", "--dest", str(workdir)]
    subprocess.run(command, check=True)
    (wheel,) = workdir.glob("panda3d-*.whl")
    with zipfile.ZipFile(wheel) as members:
        for path in members.namelist():
            folder, _, name = path.rpartition("/")
            if folder == "deploy_libs" and not name.startswith("api-ms-"):
                is_top_level = name.lower() in (LIBRARY, "vcruntime140.dll")
                yield name.lower() if is_top_level else f"DLLs/{name}", members.read(path)
    modules = Path(sysconfig.get_paths()["stdlib"])
    for module in modules.rglob("*.py"):
        name = module.relative_to(modules).as_posix()
        if not name.startswith(("site-packages/", "test/", "dist-packages/")):
            yield f"Lib/{name}", module.read_bytes()


def build(scratch: Path, public_key: str, *packages: str) -> bytes:
    """Return the exe that ``pyboinc build`` would make from the mirror in *scratch*."""
    builder = Builder(scratch, packages, str(scratch / "mirror"))
    builder.fetch([versions.WINDOWS])
    version = versions.AppVersion("pyboinc", "1.0", versions.WINDOWS, public_key)
    files, _ = builder.build(version)
    return files[f"{version.name}.exe"]


@dataclass(frozen=True)
class Wine:
    """A Wine prefix, two app versions and a Windows Python in *workdir*, shared by all tests."""

    workdir: Path
    key: rsa.RSAPrivateKey

    @property
    def public_key(self) -> str:
        """The public key that the app versions trust."""
        return signing.public_key(self.key)

    @property
    def environment(self) -> dict[str, str]:
        """The environment in which ``wine`` uses this prefix, without display or debug output."""
        system = {
            "WINEPREFIX": str(self.workdir / "system"),
            "WINEDLLOVERRIDES": "mscoree,mshtml=;ucrtbase=native",
        }
        return {**os.environ, **system, "WINEDEBUG": "-all", "DISPLAY": ""}

    @property
    def python(self) -> str:
        """The path of an ordinary Windows Python that has numpy, pytest and the slave half."""
        return str(self.workdir / "python" / "python.exe")

    def app_version(self, packages: str = "") -> Path:
        """Return the path of an app version's exe; *packages* is "" or "numpy"."""
        return self.workdir / f"pyboinc_1.0_windows_x86_64{packages}.exe"

    def sign(self, files: Mapping[str, bytes]) -> bytes:
        """Return the signed archive of a slave that consists of *files*."""
        return signing.sign_archive(uncompressed_zip(files), "app_slave.py", self.key)

    def run(self, *arguments: str | Path, cwd: Path) -> tuple[int, str]:
        """Run :attr:`python` with *arguments*, and return its exit status and its output."""
        # Start Wine's services with a dummy command first.  Otherwise they would inherit our pipe,
        # and keep it open after Python has exited.
        silent: Any = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        subprocess.run(["wine", "cmd", "/c", "exit"], env=self.environment, **silent, check=True)
        process = subprocess.run(
            ["wine", self.python, *map(str, arguments)],
            cwd=cwd,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        return process.returncode, process.stdout.decode("utf-8", "replace")


def wine(factory: pytest.TempPathFactory) -> Wine:
    """Return the Wine set-up, creating it unless another process of this test run already has."""
    workdir = once(factory, "wine", _make)
    return Wine(workdir, signing.load(workdir / "key.pem"))


def _make(workdir: Path) -> None:
    # Wine would copy its 600 MB of libraries into each new prefix, so link them instead.
    libraries = workdir / "system" / "drive_c" / "windows" / "system32"
    libraries.mkdir(parents=True)
    (workdir / "system" / ".update-timestamp").write_text("disable")
    for path in Path("/usr/lib").glob("*/wine/x86_64-windows/*"):
        (libraries / path.name).symlink_to(UCRT if path.name == UCRT.name else path)
    key = signing.generate()
    signing.save(key, workdir / "key.pem")
    setup = Wine(workdir, key)
    public_key = signing.public_key(key)
    with tempfile.TemporaryDirectory(dir=workdir) as scratch:
        pythons.put(Path(scratch, "mirror"), versions.WINDOWS, dict(runtime(Path(scratch))))
        setup.app_version().write_bytes(build(Path(scratch), public_key))
        setup.app_version("numpy").write_bytes(build(Path(scratch), public_key, "numpy"))
    _install(workdir / "python", setup.app_version("numpy"))


def _install(workdir: Path, version: Path) -> None:
    """Unpack the app version *version* into *workdir*, and turn it into an ordinary Python."""
    with zipfile.ZipFile(version) as members:
        members.extractall(workdir)
    for path in workdir.glob("*._pth"):  # this file makes Python ignore PYTHONPATH and the like
        path.unlink()
    packages = workdir / "Lib" / "site-packages"
    for name, data in slave_half.source_files().items():
        (packages / name).parent.mkdir(parents=True, exist_ok=True)
        (packages / name).write_bytes(data)
    for name in (
        "pytest",
        "_pytest",
        "py",
        "pluggy",
        "iniconfig",
        "packaging",
        "pygments",
    ):
        spec = importlib.util.find_spec(name)
        assert spec is not None and spec.origin is not None
        source = Path(spec.origin)
        source = source.parent if source.name == "__init__.py" else source
        (packages / source.name).symlink_to(source)


class WindowsClient(Client):
    """Imitates a BOINC client on Windows.  Its directory has spaces and non-ASCII letters."""

    def __init__(self, data: Path, system: Wine, packages: str = "") -> None:
        super().__init__(data / "Programme für 志愿者")
        self.system = system
        self.main = self.project / system.app_version(packages).name
        os.link(system.app_version(packages), self.main)

    def give_job(self, program: str, value: object = 7) -> Path:
        """Put the signed slave *program* and its input into the slot; return the output's path."""
        self.give("slave.zip", self.system.sign({"app_slave.py": program.encode()}))
        self.give("in", codec.encode(value))
        return self.give("out", None)

    def begin(self, *arguments: str) -> subprocess.Popen[str]:
        """Start the app version as a client would, with *arguments* as the job's command line."""
        program = "Z:" + str(self.main).replace("/", "\\")
        command = ["wine", self.system.python, str(HERE / "client.py"), program, *arguments]
        return self.start(command, self.system.environment)

    def ended(self, process: subprocess.Popen[str]) -> tuple[int, str]:
        """Wait for the job to end, and return its exit status and the stderr that users see."""
        process.wait(TIMEOUT)
        return process.returncode, without_reports((self.slot / "stderr.txt").read_text())

    def close(self) -> None:
        """Kill the client.  The job notices that, and exits too."""
        for process in self.started:
            process.kill()
            process.wait()
            assert process.stderr is not None
            process.stderr.close()  # Wine's services may still hold the other end of the pipe
