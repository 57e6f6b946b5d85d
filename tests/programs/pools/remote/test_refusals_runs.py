"""Tests the exit code of scripts that overlook refused or failed calls.

The quick tests are in ``test_refusals.py``.
"""

from __future__ import annotations

import subprocess
import sys

import pytest
from pools.pool_files import script
from runs.masters import TIMEOUT, Workdir
from servers.served_masters import install_keys

SCRIPT = """
import atexit
atexit.register(print, "handler")
from contextlib import suppress
from pyboinc import Executor, Pool, ProcessPoolExecutor

def fit(number):
    return number

if __name__ == "__main__":
    unclosed = open("unclosed", "w")
    unclosed.write("kept")
"""
BAD_HOSTS = "--serve=127.0.0.1:0", "--workers=1", "--fault=error=1", "--max-errors=1"
NO_BACKEND = ("--backend=absent",)
JOINS = "pool = Pool(); result = pool.map_async(fit, [1]{}); pool.close(); pool.join()"
CATCHES_EACH = """pool = Pool()
    for number in range(3):
        with suppress(Exception): pool.apply(fit, [number])"""
FALLS_BACK = "with suppress(Exception), Pool() as pool: list(pool.{}(fit, range(50)))"
JOBLIB_FALLS_BACK = """from joblib import Parallel, delayed
    from pyboinc.joblib_backend import PyboincBackend
    with suppress(Exception): Parallel(2, PyboincBackend())(map(delayed(fit), range(50)))"""


@pytest.mark.parametrize(
    ("flags", "main", "code"),
    [
        (BAD_HOSTS, JOINS.format(""), 1),
        (BAD_HOSTS, JOINS.format("") + "; result.successful()", 0),
        (BAD_HOSTS, JOINS.format(", error_callback=id"), 0),
        (BAD_HOSTS, "ProcessPoolExecutor().submit(fit, 1)", 1),
        (BAD_HOSTS, "with Executor() as pool: pool.map(fit, [1])", 1),
        (BAD_HOSTS, "with Pool() as pool: pool.apply_async(fit, [1]).wait()", 1),
        (BAD_HOSTS, "pool = Pool(); pool.imap(fit, [1]); pool.close(); pool.join()", 1),
        (BAD_HOSTS, CATCHES_EACH, 0),
        (BAD_HOSTS, JOINS.format("") + "; raise SystemExit(0)", 0),
        (NO_BACKEND, CATCHES_EACH, 2),
        pytest.param(NO_BACKEND, JOBLIB_FALLS_BACK, 0, id="joblib"),
        (NO_BACKEND, FALLS_BACK.format("imap"), 0),
        (NO_BACKEND, FALLS_BACK.format("map"), 0),
        (NO_BACKEND, "ProcessPoolExecutor().submit(fit, 1)", 2),
    ],
)
def test_exit_code_tells_of_calls_that_the_script_has_overlooked(tmp_path, flags, main, code):
    workdir = Workdir(tmp_path / "job", {"fit.py": f"{SCRIPT}    {main}\n"})
    install_keys(workdir / ".pyboinc/local")
    command = [sys.executable, "fit.py", *flags]  # a fork would not exit as Python does
    ran = subprocess.run(
        command, cwd=workdir.path, capture_output=True, text=True, check=False, timeout=TIMEOUT
    )
    assert (ran.returncode, ran.stdout) == (code, "handler\n"), ran.stderr
    assert (f"so the exit code is {code}" in ran.stderr) == bool(code)
    assert (workdir / "unclosed").read_text() == "kept"


def run_command(command, directory):
    options = {"capture_output": True, "text": True, "timeout": TIMEOUT}
    return subprocess.run(command, cwd=directory, check=False, **options)


@pytest.mark.parametrize(("name", "code"), [("../results/a.txt", 1), ("run.sh", 0)])
def test_run_fails_if_a_calls_only_output_is_withheld(tmp_path, name, code):
    (tmp_path / "results").mkdir()
    body = f"Path(' {name}'.strip()).touch(); return 7"
    workdir = script(tmp_path / "job", body, "", [0])
    (workdir / "fit.py").write_text((workdir / "fit.py").read_text() + "    raise SystemExit(0)")
    install_keys(workdir / ".pyboinc/local")
    command = [sys.executable, "fit.py", "--serve=127.0.0.1:0", "--workers=1"]
    ran = run_command(command, workdir.path)
    assert (ran.returncode, ran.stdout) == (code, "[7]\n"), ran.stderr
    assert "PYBOINC_OUTPUTS=" in ran.stderr


ENDING = """
import atexit, sys
from pyboinc.pools.script_exit import SCRIPT_EXIT

def main():
    SCRIPT_EXIT.find_script()
    if sys.argv[1] == "True":
        SCRIPT_EXIT.observe()

atexit.register(lambda: print(SCRIPT_EXIT.has_chosen_code()))
"""


@pytest.mark.parametrize(
    ("ending", "is_observed", "has_chosen"),
    [
        ("main()", True, False),
        ("main()", False, False),
        ("main(); sys.exit(0)", True, True),
        ("main(); exit(0)", True, True),
        ("main(); raise SystemExit(75)", True, True),
        ("main(); sys.exit(75)", False, True),
        ("sys.exit(main())", True, False),
        ("import click; click.command(main)([])", True, False),
        ("main()\ntry: sys.exit(75)\nexcept SystemExit: pass", True, False),
    ],
)
def test_only_an_explicit_exit_code_is_the_scripts_choice(
    tmp_path, ending, is_observed, has_chosen
):
    (tmp_path / "fit.py").write_text(ENDING + ending)
    command = [sys.executable, "fit.py", str(is_observed)]
    ran = run_command(command, tmp_path)
    assert ran.stdout == f"{has_chosen}\n", ran.stderr
