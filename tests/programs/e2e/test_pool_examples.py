"""Tests ``examples/pools``, whose programs give PyBOINC's pool to third-party libraries."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path

import pytest
from runs.masters import Run, Workdir, crash
from source import ROOT

POOLS = ROOT / "examples" / "pools"
PROGRAMS = sorted(path.name for path in POOLS.glob("*.py"))
EXPECTED = dict(
    re.findall(
        r"^\$ python (\S+)\n(.*?)(?=^\$|\Z)",
        (POOLS / "expected_output.txt").read_text(),
        re.M | re.S,
    )
)
DIFF_BY_PROGRAM = dict(
    re.findall(r"^\[(\S+)\].*?```diff\n(.*?)```", (POOLS / "README.md").read_text(), re.M | re.S)
)
"""The README's diff between each program and a version that uses the library's own pool."""


@pytest.fixture
def workdir(tmp_path: Path) -> Workdir:
    """A copy of the examples."""
    shutil.copytree(POOLS, tmp_path, dirs_exist_ok=True)
    return Workdir(tmp_path)


def _run(workdir: Workdir, *command: str, **environ: str) -> Run:
    # With bytecode kept, the libraries are compiled once, and not in each process.
    environ = {"PYBOINC_BACKEND": "local", "PYTHONDONTWRITEBYTECODE": "", **environ}
    return workdir.run(command=[sys.executable, *command], environ=environ)


@pytest.mark.parametrize(
    "program",
    [PROGRAMS[0], *(name for name in PROGRAMS[1:])],
)
def test_output_matches_librarys_own_pool(workdir: Workdir, program: str) -> None:
    """Without PyBOINC, each example must print the same expected output.

    The test undoes the README's diff, which gives the program that uses the library's own pool.
    """
    text = (workdir / program).read_text()
    for removed, added in re.findall(r"((?:^-.*\n)?)^\+(.*\n)", DIFF_BY_PROGRAM[program], re.M):
        assert added in text
        text = text.replace(added, removed[1:])
    assert "pyboinc" not in text
    (workdir / program).write_text(text)
    ran = _run(workdir, program)
    assert (ran.stdout, ran.code) == (EXPECTED[program], 0), ran.stderr


def test_killed_run_resumes_with_cached_results(workdir: Workdir) -> None:
    program = PROGRAMS[0]
    killed = _run(workdir, program, **crash("handled", number=12))
    assert killed.killed and not killed.stdout, killed.stderr
    ran = _run(workdir, program)
    assert (ran.stdout, ran.code) == (EXPECTED[program], 0), ran.stderr
    known = re.search(r"(\d+) calls are those of an earlier run", ran.stderr)
    assert known and int(known[1]) >= 12, ran.stderr


@pytest.mark.parametrize("program", PROGRAMS)
def test_output_is_unchanged_by_faults_and_master_kill(workdir: Workdir, program: str) -> None:
    command = "-m", "pyboinc", "simulate", program, "--master-crashes=1", "--seed=1"
    ran = _run(workdir, *command, "--select=faults", PYBOINC_BACKEND="")
    assert ran.code == 0 and "the same answer as without" in ran.stdout, ran.stdout + ran.stderr
