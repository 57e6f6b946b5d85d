"""Tests which cached results a pool reuses when its script is run again, and what it reports."""

from __future__ import annotations

import re
import sys
from hashlib import sha256
from pathlib import Path

import pytest
from runs.masters import Run, Workdir, crash


def run(workdir: Workdir, *arguments: str, **environ: str) -> Run:
    environ = {"PYBOINC_BACKEND": "local", **environ}
    return workdir.run(command=[sys.executable, "fit.py", *arguments], environ=environ)


def reused_count(ran: Run) -> int:
    """Return the number of cached results that the run reports as reused."""
    match = re.search(r"(\d+) calls? (repeats one|are those) of an earlier run", ran.stderr)
    return int(match[1]) if match else 0


def recompute_reasons(ran: Run) -> list[str]:
    """Return the messages in which the run explains why it recomputes calls."""
    return [
        line.removeprefix("pyboinc: ")
        for line in ran.stderr.splitlines()
        if "computed again" in line
    ]


WITH_PACKAGE = """
import swing
from pyboinc import Executor

def period(length):
    return swing.period(length)

def name(thing):
    return type(thing).__name__

if __name__ == "__main__":
    with Executor(1) as pool:
        periods, names = pool.map(period, [1, 2]), pool.map(name, [swing.Bob()])
        print(*periods, *names)
"""


def install(environment: Path, installer: str, factor: int = 2, program: str = "ELF") -> str:
    """Install version 1.0 of a package as *installer* does; return the directory to import from.

    *factor* changes the package's Python code, and *program* is the content of a compiled program
    that it installs.  The installers pip and uv write different RECORD files (lists of the
    installed files) for the same package.
    """
    site = environment / "lib" / "site-packages"
    files = {
        "swing.py": f"class Bob: pass\ndef period(length): return {factor} * length\n",
        "../../bin/swing": f"#!{environment}/bin/python\nimport swing\n",
        "../../bin/solver": program,
        "swing-1.0.dist-info/METADATA": "Name: swing\nVersion: 1.0\n",
        "swing-1.0.dist-info/INSTALLER": installer,
    }
    lines = [f"{name},sha256={sha256(text.encode()).hexdigest()}," for name, text in files.items()]
    if installer == "pip":
        lines = ["__pycache__/swing.cpython-311.pyc,,", *reversed(lines)]
    files["swing-1.0.dist-info/RECORD"] = ("\r\n" if installer == "pip" else "\n").join(lines)
    for name, text in files.items():
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_text(text)
    return str(site)


@pytest.mark.usefixtures("trusted_cache")
def test_cache_is_valid_for_same_package_in_other_environment(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"fit.py": WITH_PACKAGE})
    assert run(workdir, PYTHONPATH=install(tmp_path / "first", "pip")).stdout == "2 4 Bob\n"
    outputs = set((workdir / "old").iterdir())
    same = run(workdir, PYTHONPATH=install(tmp_path / "same", "uv"))
    assert (same.stdout, recompute_reasons(same)) == ("2 4 Bob\n", [])
    assert set((workdir / "old").iterdir()) == outputs

    changed = "calls of period() are computed again: package swing changed"
    patched = run(workdir, PYTHONPATH=install(tmp_path / "patched", "pip", factor=3))
    assert (patched.stdout, recompute_reasons(patched)[0], reused_count(patched)) == (
        "3 6 Bob\n",
        changed,
        0,
    )
    rebuilt = run(workdir, PYTHONPATH=install(tmp_path / "rebuilt", "pip", program="another ELF"))
    assert (recompute_reasons(rebuilt)[0], reused_count(rebuilt)) == (changed, 0)


BLOCKS_UNTIL_KILLED = """
import os, signal
from pyboinc import Executor

def same(x):
    if x and "PYBOINC_TEST_CRASH" in os.environ:
        signal.pause()
    return x

if __name__ == "__main__":
    with Executor(2) as pool:
        print(*pool.map(same, range(2)))
"""
"""A pool with two calls, of which the second never ends in a run that the test will kill."""


def test_only_finished_calls_count_as_cached_after_kill(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": BLOCKS_UNTIL_KILLED})
    assert run(workdir, **crash("handled")).killed
    assert [reused_count(run(workdir)) for _ in range(2)] == [1, 0]
