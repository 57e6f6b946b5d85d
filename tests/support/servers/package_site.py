"""Runs the exchange about packages between a master and a lab, in the test process."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import zipfile
from collections.abc import Mapping, Sequence
from gzip import compress
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from job_hosts import pythons

from pyboinc.lab.backend import package_sender
from pyboinc.lab.backend.package_sender import PackageSender
from pyboinc.lab.server.lab_batch import LabBatch
from pyboinc.lab.server.members.master_requests import Packages
from pyboinc.lab.server.packages import version_builder, wheel_store
from pyboinc.lab.server.packages.program_packages import ProgramPackages
from pyboinc.lab.server.packages.version_builder import VersionBuilder
from pyboinc.server.web.schemas import validate
from pyboinc.shipping.app_versions import WINDOWS
from pyboinc.shipping.app_versions.runtimes import MIRROR_VARIABLE, PYTHON_VERSION
from pyboinc.shipping.app_versions.wheels import PipDownload
from pyboinc.slave.needed_programs import NeededPrograms
from servers.lab_bench import ARCHIVE, LabBench

LINUX = "x86_64-pc-linux-gnu"
LINUX_TAG = "manylinux_2_17_x86_64"
DIGEST = sha256(ARCHIVE).hexdigest()


def files_of(release: str, *requires: str, tag: str = "any", text: str = "") -> dict[str, str]:
    """Return the files of a *release*, such as "waves-1.0", whose module contains *text*."""
    name, _, version = release.partition("-")
    module = f"{name}/__init__.py"
    text = text or f"{release} {tag}"
    lines = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
    lines += [f"Requires-Dist: {requirement}" for requirement in requires]
    record = f"{module},sha256={sha256(text.encode()).hexdigest()},{len(text)}\n"
    return {
        module: text,
        f"{release}.dist-info/METADATA": "\n".join(lines),
        f"{release}.dist-info/WHEEL": f"Wheel-Version: 1.0\nTag: py3-none-{tag}\n",
        f"{release}.dist-info/RECORD": f"{record}{release}.dist-info/RECORD,,\n",
    }


def write(directory: Path, files: Mapping[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


class Site:
    """A lab for Linux and Windows with its index, and the computer of a program's author."""

    def __init__(self, bench: LabBench, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.bench = bench
        self.path = path
        self._monkeypatch = monkeypatch
        self.runner = asyncio.Runner()
        self.lookups: list[str] = []  # the requirements for which the lab has called pip
        self.pip_runs: list[PipDownload] = []
        self.sends_environment = False
        self.runs_pip = True  # set to False to copy wheels directly, since pip takes a second
        self.programs: NeededPrograms | None = None
        (path / "index").mkdir()
        for name, value in ("NO_INDEX", 1), ("FIND_LINKS", path / "index"):
            monkeypatch.setenv(f"PIP_{name}", str(value))
        monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
        monkeypatch.setenv(MIRROR_VARIABLE, str(path / "mirror"))
        pythons.put(path / "mirror", LINUX, pythons.MACOS)
        pythons.put(path / "mirror", WINDOWS, pythons.WINDOWS)
        run_pip = wheel_store._run_pip

        async def record(download: PipDownload, directory: str) -> str:
            self.pip_runs.append(download)
            self.lookups += [] if download.skips_missing else download.requirements
            if self.runs_pip:
                return await run_pip(download, directory)
            await asyncio.sleep(0.1)  # longer than the master's first poll
            for requirement in download.requirements:
                release = requirement.replace("==", "-")
                patterns = (f"{release}-*-{tag}.whl" for tag in ["any", *download.tags])
                wheels = [wheel for pattern in patterns for wheel in path.glob(f"index/{pattern}")]
                if wheels:
                    shutil.copy(wheels[0], directory)
            return ""

        monkeypatch.setattr(wheel_store, "_run_pip", record)
        monkeypatch.setattr(package_sender, "_FIRST_POLL_SECONDS", 0.05)
        # These tests download no app version, so its compressed copy need not be small.
        monkeypatch.setattr(
            version_builder, "gzip", SimpleNamespace(compress=lambda data, **_: compress(data, 0))
        )
        self.build()
        self.start_packages()

    def start_packages(self) -> None:
        """Begin with nothing in memory, as a restarted lab does."""
        channel = (self.path / "channel").as_uri()
        command = "pyboinc lab add-packages DIR"
        self.packages = ProgramPackages(self.bench.path, self.bench.project, command, channel)

    def build(self) -> None:
        """Build the lab's app versions, and offer them."""
        VersionBuilder(self.bench.path, "pyboinc", PYTHON_VERSION).build([LINUX, WINDOWS])
        self.bench.call(self.bench.project.software.refresh)

    def publish(self, release: str, *requires: str, tag: str = "any", text: str = "") -> None:
        """Add a wheel to the lab's index."""
        with zipfile.ZipFile(self.path / "index" / f"{release}-py3-none-{tag}.whl", "w") as wheel:
            for name, content in files_of(release, *requires, tag=tag, text=text).items():
                wheel.writestr(name, content)

    def install(self, files: Mapping[str, str], directory: str = "site-packages") -> None:
        """Install *files* on the author's computer, in a *directory* that is put on the path."""
        # Installers add entries for scripts and bytecode to the RECORD.
        added = "../../bin/a,sha256=0,1\nbin/b,sha256=0,1\na/__pycache__/a.pyc,,\n"
        installed = {name: files[name] + added * name.endswith("RECORD") for name in files}
        write(self.path / directory, installed)
        self._monkeypatch.syspath_prepend(self.path / directory)

    def submit(self, *imports: str, person: str = "ann", **limits: Any) -> LabBatch:
        """Begin a batch whose archive *imports* these modules."""
        batch = self.bench.submit(person, 4, **limits)
        archive = batch.directory.archives.path_of(DIGEST)
        archive.unlink()  # a master sends its archive only after the exchange about packages
        self.prepare(batch, *imports)
        archive.write_bytes(ARCHIVE)
        return batch

    def prepare(self, batch: LabBatch, *imports: str, requested: Sequence[str] = ()) -> None:
        """Run the exchange about packages between a master and the lab."""

        def post(action: str, fields: Mapping[str, Any], data: Any, name: str = "") -> Any:
            if action == "wheel":
                data.seek(0)
                chunks = [data.read()]
                return self.packages.wheels.add(lambda: iter(chunks))
            request = validate(json.loads(json.dumps(fields)), Packages)
            return self.runner.run(self.packages.prepare(batch, request))

        sender = PackageSender(post, [LINUX, WINDOWS], (), sends_environment=self.sends_environment)
        sender.prepare(DIGEST, imports, "app_slave.py", self.programs, requested)

    def serve_new_platforms(self) -> None:
        """Do what the lab does every second, and wait for the fetch that this may begin."""

        async def serve() -> None:
            await self.packages.serve_new_platforms(self.bench.batches.open_batches())
            if self.packages._deferred_fetch is not None:
                await self.packages._deferred_fetch

        self.runner.run(serve())

    def modules_sent_to(self, batch: LabBatch, platform: str) -> dict[str, str] | None:
        """Return the modules in the signed wheels of a job; None if *platform* gets no job."""
        catalogue = batch.hosted.project.catalogue
        version = catalogue.version_for((platform,))
        if version is None:
            return None
        files = catalogue.job_files(DIGEST, "app_slave.py", version)
        archive, *wheels = (
            (
                catalogue.find_file(file.name) or catalogue._software.find_file(file.name)
            ).read_bytes()
            for file in files
        )
        # The fourth line of a signed archive lists, among other things, the digests of its wheels.
        signed = json.loads(archive.split(b"\n")[3]).get("wheels", [])
        assert signed == [sha256(wheel).hexdigest() for wheel in wheels]
        return {
            name.removesuffix("/__init__.py"): wheel.read(name).decode()
            for wheel in (zipfile.ZipFile(BytesIO(data)) for data in wheels)
            for name in wheel.namelist()
            if ".dist-info/" not in name
        }
