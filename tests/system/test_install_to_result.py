"""Tests a new user's first commands on a fresh install, outside the checkout."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from job_hosts import pythons
from job_hosts.boinc_lab import BOINC
from runs import distributions

from pyboinc.shipping import app_versions as versions

WAVES = {
    "app_types.py": """
from dataclasses import dataclass

import numpy as np

@dataclass
class Input:
    wave: np.ndarray

@dataclass
class Output:
    spectrum: np.ndarray
""",
    "app_slave.py": """
import numpy as np
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(Output(np.abs(np.fft.rfft(pyboinc_get_input().wave))))
""",
    "app_master.py": """
import numpy as np
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

loudest = []

def make_calls():
    times = np.arange(64) / 64
    for frequency in (3, 14, 15, 9):
        pyboinc_call("app_slave.py", Input(np.sin(2 * np.pi * frequency * times)))

def handle_result(output):
    loudest.append(int(output.spectrum.argmax()))

pyboinc_master(make_calls, handle_result)
print("The loudest frequencies are", sorted(loudest))
""",
}
WAVES_OUTPUT = "The loudest frequencies are [3, 9, 14, 15]\n"


class Scientist:
    """A user with their own home directory, and PyBOINC's virtual environment on their PATH."""

    def __init__(self, home: Path, programs: Path) -> None:
        self.home = home
        path = f"{programs}{os.pathsep}{os.environ['PATH']}"
        self.environment = {**os.environ, "HOME": str(home), "PATH": path}

    def run_command(self, line: str) -> str:
        """Run the shell command *line* in the home directory; assert success, return stdout."""
        run = subprocess.run(
            ["sh", "-c", line],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=240,
        )
        assert run.returncode == 0, f"{line}\n{run.stdout}{run.stderr}"
        return run.stdout


@pytest.fixture
def scientist(on_disk: Path, tmp_path_factory: pytest.TempPathFactory) -> Scientist:
    return Scientist(on_disk, distributions.installed(tmp_path_factory))


def write_waves_program(workdir: Path) -> None:
    """Write the program with numpy into a new directory."""
    workdir.mkdir()
    for name, text in WAVES.items():
        (workdir / name).write_text(text)


def test_plain_install_can_init_run_simulate_and_build(scientist: Scientist) -> None:
    scientist.run_command("pyboinc init mine")
    assert scientist.run_command("cd mine; python app_master.py") == "The answer is 328350\n"

    write_waves_program(scientist.home / "waves")
    assert scientist.run_command("cd waves; python app_master.py") == WAVES_OUTPUT
    simulated = scientist.run_command(
        "cd waves; pyboinc simulate app_master.py --failure-rate 0.3 --seed 7"
    )
    assert "passed: 0 errors" in simulated

    scientist.run_command("mkdir keys; echo 'a phrase' > keys/phrase")
    scientist.run_command("pyboinc keygen keys --passphrase-file keys/phrase")
    # An app version contains a Python.  These local fakes take the place of the real downloads.
    mirror = pythons.mirror(scientist.home / "mirror", runs=False)
    scientist.run_command(f"cd keys; pyboinc build --output ../built --mirror {mirror}")
    built = scientist.home / "built/apps/pyboinc/1.0"
    assert {path.name for path in built.iterdir()} == set(versions.PLATFORMS)


@BOINC[0]  # skip this test unless BOINC's client is installed
def test_a_real_client_does_the_jobs(scientist: Scientist) -> None:
    write_waves_program(scientist.home / "waves")
    assert (
        scientist.run_command("cd waves; pyboinc serve --boinc-clients 1 app_master.py")
        == WAVES_OUTPUT
    )


def files(installed: Path) -> dict[str, bytes]:
    """Return the contents of PyBOINC's installed files, by relative path."""
    return {
        str(path.relative_to(installed)): path.read_bytes()
        for package in ("pyboinc", "pyboinc_simulator")
        for path in (installed / package).rglob("*")
        if path.is_file() and path.suffix != ".pyc"
    }


def test_sdist_installs_same_files_as_wheel(
    on_disk: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    programs = distributions.installed(tmp_path_factory)
    built = distributions.built(tmp_path_factory)
    (sdist,) = built.glob("*.tar.gz")
    (site,) = programs.parent.glob("lib/python*/site-packages")
    # Skip build isolation: the build backend is already installed in this environment.
    distributions.pip(
        "install", "--no-deps", "--no-build-isolation", "--target", str(on_disk), str(sdist)
    )
    assert files(on_disk) == files(site)
    assert (on_disk / "bin" / "pyboinc").exists()
