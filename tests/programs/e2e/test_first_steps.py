"""Mistakes that new users make with the app of ``pyboinc init``, and the advice that they get."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.master.program_runner import read_source

MASTER = """\
from pyboinc import pyboinc_call, pyboinc_master
{prelude}
pyboinc_master(lambda: pyboinc_call("app_slave.py", 1), print)
"""

INTERRUPTED_POOL = """\
import os, signal, threading, pyboinc

def work(number):
    if number > 2:
        threading.Event().wait()

if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with pyboinc.ProcessPoolExecutor(1) as pool:
        for _ in pool.map(work, range(40), chunksize=3):
            os.kill(os.getpid(), signal.SIGINT)
"""

INTERRUPTED_WHEN_IDLE = """\
import concurrent.futures, multiprocessing, pyboinc

may_end = multiprocessing.Event()

def work(number):
    may_end.wait(60)

if __name__ == "__main__":
    with pyboinc.ProcessPoolExecutor(1) as pool:
        futures = [pool.submit(work, number) for number in range(40)]
        running = [future for future in reversed(futures) if not future.cancel()]
        may_end.set()
        concurrent.futures.wait(running)
        pool.shutdown()
        raise KeyboardInterrupt
"""


def run_python(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, cwd=directory, capture_output=True, text=True, check=False, timeout=120
    )


def write_app(directory: Path, prelude: str = "") -> None:
    (directory / "app_master.py").write_text(MASTER.format(prelude=prelude))
    (directory / "app_slave.py").write_text("import pyboinc\npyboinc.pyboinc_return_output(7)\n")


def test_init_suggests_faults_with_fresh(tmp_path: Path) -> None:
    assert "--fresh --failure-rate 0.2" in run_python(tmp_path, "-m", "pyboinc", "init", ".").stdout


def test_faults_after_a_finished_run_suggest_fresh(tmp_path: Path) -> None:
    """Faults can't affect finished jobs, so a second run with faults must suggest ``--fresh``."""
    write_app(tmp_path)
    flags = "--failure-rate", "0.01", "--seed", "1"
    assert "--fresh" not in run_python(tmp_path, "app_master.py", *flags).stderr
    assert re.search(
        "--failure-rate .* --fresh", run_python(tmp_path, "app_master.py", *flags).stderr
    )
    assert "--fresh" not in run_python(tmp_path, "app_master.py").stderr


def test_flag_with_underscore_exits_before_any_job(tmp_path: Path) -> None:
    write_app(tmp_path)
    run = run_python(tmp_path, "app_master.py", "--failure_rate", "0.2")
    assert (run.returncode, run.stdout) == (2, "")
    assert "did you mean --failure-rate?" in run.stderr


def test_flag_with_underscore_that_a_parser_defines_is_kept(tmp_path: Path) -> None:
    """The flag's name is computed, so PyBOINC can learn it only by asking the running parser."""
    prelude = (
        "import argparse; parser = argparse.ArgumentParser()\n"
        "parser.add_argument('-' * 2 + '_'.join(['failure', 'rate']), dest='rate')\n"
        "print(parser.parse_args().rate)"
    )
    write_app(tmp_path, prelude)
    run = run_python(tmp_path, "app_master.py", "--failure_rate", "0.2")
    assert (run.returncode, run.stdout) == (0, "0.2\n7\n")


def test_simulate_accepts_a_job_directory(tmp_path: Path) -> None:
    write_app(tmp_path)
    run = run_python(tmp_path, "-m", "pyboinc", "simulate", ".", "--select", "baseline")
    assert run.returncode == 0, run.stderr


def test_directory_as_program_suggests_its_master(tmp_path: Path) -> None:
    write_app(tmp_path)
    with pytest.raises(ConfigurationError, match=re.escape(f": {tmp_path}/app_master.py")):
        read_source(tmp_path)


def test_interrupted_map_counts_every_call(tmp_path: Path) -> None:
    """The last message must count all 40 calls, including those that the interrupt cancelled."""
    (tmp_path / "scan.py").write_text(INTERRUPTED_POOL)
    run = run_python(tmp_path, "scan.py")
    assert run.returncode == 130
    assert re.search(r"\b[123] of 40 ", run.stderr.splitlines()[-1]), run.stderr


def test_interrupt_tells_how_to_resume_when_all_waiting_calls_are_cancelled(tmp_path: Path) -> None:
    """The pool may have nothing left to do by the time that it sees the interrupt.

    That happens because an interrupt first makes ``map()`` cancel its calls.  The program here
    cancels them by hand.
    """
    (tmp_path / "scan.py").write_text(INTERRUPTED_WHEN_IDLE)
    run = run_python(tmp_path, "scan.py")
    assert run.returncode == 130
    assert run.stderr.endswith(" of 40 handled; to resume: python scan.py\n"), run.stderr
