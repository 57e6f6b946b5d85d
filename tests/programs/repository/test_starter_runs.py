"""Tests that keepers, probes and commands from ``support/launching`` are like fresh ones."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from launching import starter
from runs.masters import Run, Workdir, finish
from simulations.quick_simulations import quick_simulations

pytestmark = pytest.mark.linux  # the fork server


def run_forked_and_fresh(workdir: Workdir, *flags: str, **environ: str) -> Iterator[Run]:
    """Run the program twice: first as a fork, then in a fresh interpreter."""
    yield finish(started := workdir.start(*flags, environ=environ))
    assert isinstance(started, starter.Started)
    fresh = workdir.start(*flags, environ={**environ, **starter.WITHOUT_FORKING})
    assert isinstance(fresh, subprocess.Popen)
    yield finish(fresh)


REPORTING_SLAVE = """
import gc, os, signal, sys
from pyboinc import pyboinc_get_input, pyboinc_return_output
number = pyboinc_get_input()
pyboinc_return_output([
    sorted(sys.modules), sys.path, sys.argv, sys.flags.safe_path, sys.stdin.read(),
    sorted({**os.environ, "TMPDIR": ""}.items()),
    sorted(os.listdir("/proc/self/fd")), sorted(os.listdir()),
    os.getpgrp() == os.getpid(), os.getsid(0) == os.getppid(), gc.get_threshold(),
    str(signal.getsignal(signal.SIGINT)), str(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
])
"""
"""A slave that returns the state that it has inherited from its parent processes."""

PRINTING_MASTER = """
from pyboinc import pyboinc_call, pyboinc_master
pyboinc_master(lambda: pyboinc_call("app_slave.py", 0), print)
"""


@pytest.mark.parametrize("isolation", ["fork", "spawn"])
def test_forked_keeper_gives_slave_same_environment(tmp_path: Path, isolation: str) -> None:
    workdir = Workdir(
        tmp_path / "job", {"app_slave.py": REPORTING_SLAVE, "app_master.py": PRINTING_MASTER}
    )
    flags = f"--isolation={isolation}", "--fresh", "--quiet", "--seed=7"
    forked, fresh = run_forked_and_fresh(workdir, *flags)
    assert forked.stdout.split(", ") == fresh.stdout.split(", ")
    assert len(forked.stdout) > 1000, forked


REPORTING_PROBE = """
import gc, os, signal, sys
from pyboinc import pyboinc_return_output
pyboinc_return_output([
    sorted(sys.modules), sys.path[1:], len(sys.argv), str(sys.flags), sys.stdin.read(), hash("text"),
    sorted(os.environ), sorted(os.listdir("/proc/self/fd")), sorted(os.listdir()),
    os.getsid(0) == os.getpid(), gc.get_threshold(), str(signal.getsignal(signal.SIGINT)),
])
"""


def test_forked_probe_gives_slave_same_environment(tmp_path: Path, pyboinc_slave) -> None:
    slave = Workdir(tmp_path, {"app_slave.py": REPORTING_PROBE}) / "app_slave.py"
    fresh = pyboinc_slave(slave, 0).output
    with quick_simulations():
        assert pyboinc_slave(slave, 0).output == fresh


def test_command_gets_arguments_stdin_and_environment(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pyboinc", "config", "--json"]
    forked = starter.run(command, tmp_path, {**os.environ, "PYBOINC_SEED": "7"})
    fresh = starter.run(
        command, tmp_path, {**os.environ, "PYBOINC_SEED": "7", **starter.WITHOUT_FORKING}
    )
    assert '"origin": "PYBOINC_SEED"' in forked.stdout
    assert (forked.stdout, forked.stderr) == (fresh.stdout, fresh.stderr)
