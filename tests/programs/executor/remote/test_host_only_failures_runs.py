"""Runs pools whose calls go wrong only on hosts, and checks their messages and exit codes.

In these scripts, ``ON_HOST`` stands for anything that only hosts lack.  The trial tries the call 0.

The quick tests are in ``test_host_only_failures.py``.
"""

from __future__ import annotations

import subprocess
import sys
from textwrap import dedent, indent

import pytest
from pools.served_pools import logged, run, stderr_messages
from runs.masters import TIMEOUT, Workdir
from servers.served_masters import install_keys

SCRIPT = """
import logging, os, subprocess, sys, time
from contextlib import suppress
from pathlib import Path
from pyboinc import Pool

ON_HOST = "PYBOINC_SLOT" in os.environ and "-try-" not in os.getcwd()
{top}

def lacks_something():
    return "PYBOINC_SLOT" in os.environ and "-try-" not in os.getcwd()

def call(number):
{body}

if __name__ == "__main__":
    from pyboinc.executor.remote.trials import function_trial, symptom_trials
    function_trial.PROBE_SECONDS = function_trial.MAX_WAIT_SECONDS = 60
    function_trial.SAMPLE_SECONDS = 0
    {tuning}
    with Pool() as pool:
        results = [pool.apply_async(call, [number]) for number in {numbers}]
        for result in results:
            {for_each}
        pool.close()
        pool.join()
    {ending}
"""
READS_RESULTS = "print([result.get() for result in results])"
FAULT = "a call of call() works on this computer, but it "


def script(path, body, ending="pass", numbers=(0, 1), tuning="pass", top="", for_each="pass"):
    body = indent(dedent(body), "    ")
    source = SCRIPT.format(
        body=body, ending=ending, numbers=numbers, tuning=tuning, top=top, for_each=for_each
    )
    return Workdir(path, {"fit.py": source})


def run_to_exit(workdir, *flags):
    """A fork would not exit as Python does, and a tracer would hide the script's ``sys.exit``."""
    install_keys(workdir / ".pyboinc/local")
    command = [sys.executable, "fit.py", "--serve=127.0.0.1:0", "--workers=1", *flags]
    options = {"capture_output": True, "text": True, "timeout": TIMEOUT}
    return subprocess.run(command, cwd=workdir.path, check=False, **options)


def test_overlooked_exception_of_a_host_fails_even_a_script_that_exits_with_0(tmp_path):
    body = "if lacks_something(): raise RuntimeError('no licence')"
    ran = run_to_exit(script(tmp_path, body, "sys.exit(0)"), "--quiet")
    assert ran.returncode == 1, ran.stderr
    first = ran.stderr.splitlines()[0]
    assert first.startswith("pyboinc: call() has raised RuntimeError on host-")
    assert first.endswith("at fit.py, line 14: no licence")
    assert f"{FAULT}has raised RuntimeError" in ran.stderr


def test_exception_that_recurs_here_is_shown_once_and_leaves_the_exit_code(tmp_path):
    ran = run_to_exit(script(tmp_path, "if number: raise ValueError(number)", numbers=(0, 1, 2)))
    assert ran.returncode == 0, ran.stderr
    assert ran.stderr.count("has raised ValueError") == 1


@pytest.mark.parametrize(
    ("body", "symptom"),
    [
        pytest.param(
            "if lacks_something(): return logging.error('no data')\nreturn number",
            "has logged an error",
            id="logged error",
        ),
        pytest.param(
            "os.system('exit 3' if lacks_something() else f'touch {number}.txt')",
            "has started a program that failed",
            id="failed program",
        ),
        pytest.param(
            "if lacks_something(): return 0.0\nif not number: time.sleep(3)\nreturn 1.0",
            "has ended after",
            id="early end",
        ),
    ],
)
def test_call_that_hides_its_failure_on_a_host_is_found_out(tmp_path, body, symptom):
    body = f"Path(f'{{number}}.log').touch(); print(number)\n{body}"
    workdir = script(tmp_path, body, READS_RESULTS)
    assert f"{FAULT}{symptom}" in run(workdir, "fit.py", code=None).stderr


@pytest.mark.parametrize(
    ("failure", "success"),
    [
        ("return logging.error('diverged')", "return os.urandom(8)"),
        ("raise ArithmeticError", "Path(f'{number}.bin').write_bytes(os.urandom(8))"),
    ],
    ids=["logs", "raises"],
)
def test_failure_of_a_call_whose_local_runs_differ_may_be_chance(tmp_path, failure, success):
    ran = run_to_exit(script(tmp_path, f"if number and lacks_something(): {failure}\n{success}"))
    assert (ran.returncode, FAULT in ran.stderr) == (0, False), ran.stderr
    assert "since it does not end in the same way each time" in ran.stderr


@pytest.mark.parametrize(("numbers", "code"), [((0, 1), 0), ((1,), 1)])
def test_call_too_slow_to_compare_fails_the_run_only_if_none_succeeds(tmp_path, numbers, code):
    body = "if number: logging.error('no data') if lacks_something() else time.sleep(600)"
    top = "from importlib import import_module"
    launcher = "import_module('pyboinc.executor.remote.trials.launcher')"
    tuning = f"symptom_trials.MIN_SECONDS = {launcher}.MAX_TRIAL_SECONDS = 1"
    ran = run_to_exit(script(tmp_path, body, numbers=numbers, tuning=tuning, top=top))
    assert (ran.returncode, FAULT in ran.stderr) == (code, True), ran.stderr


def test_next_run_computes_again_what_has_gone_wrong_on_a_host(tmp_path):
    body = f"""
        if lacks_something() and not os.path.exists({str(tmp_path / "repaired")!r}):
            return logging.error("no data")
        return number
    """
    workdir = script(tmp_path / "job", body, READS_RESULTS)
    assert run_to_exit(workdir).returncode == 1
    (tmp_path / "repaired").touch()
    assert run(workdir, "fit.py").stdout == "[0, 1]\n"


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(
            "if number: subprocess.run(['false']); lacks_something() or time.sleep(600)",
            id="it recurs, which ends the run here",
        ),
        pytest.param(
            "if lacks_something(): logging.error('no cache')\nreturn time.time()",
            id="only what varies differs",
        ),
    ],
)
def test_harmless_symptom_is_not_mentioned(tmp_path, body):
    workdir = script(tmp_path, body, READS_RESULTS)
    ran = run(workdir, "fit.py")
    assert not [line for line in stderr_messages(ran) if "call() has" in line or FAULT in line]
    assert "running a call of call() here too, since it has" in logged(workdir)
    assert "may use a file that is not sent" not in logged(workdir)


def test_symptom_of_the_trial_needs_no_further_run(tmp_path):
    workdir = script(tmp_path, "logging.error('no data')", READS_RESULTS)
    assert FAULT not in run(workdir, "fit.py").stderr
    assert "here too" not in logged(workdir)


def test_other_error_at_the_same_line_is_another_symptom(tmp_path):
    body = """
        try:
            return int("x") if not lacks_something() else {}["table"]
        except Exception as error:
            logging.error("%s", error)
            return type(error).__name__
    """
    stderr = run(script(tmp_path, body, READS_RESULTS), "fit.py", code=None).stderr
    assert f"{FAULT}has logged an error" in stderr


def test_script_that_catches_every_exception_is_warned_and_keeps_its_exit_code(tmp_path):
    body = "if lacks_something(): raise RuntimeError('no licence')"
    # Handling takes a moment, so the master runs out of jobs before the last exception is caught.
    catches = "with suppress(RuntimeError): result.wait(); time.sleep(0.3); result.get()"
    tuning = "import pyboinc.executor.dispatch.pool_master as master; master._LINGER_SECONDS = 60"
    ran = run_to_exit(script(tmp_path, body, tuning=tuning, for_each=catches))
    assert (ran.returncode, FAULT in ran.stderr) == (0, True), ran.stderr


@pytest.mark.parametrize(
    ("tuning", "text"),
    [
        ("symptom_trials.MIN_SECONDS = 1", f"{FAULT}has logged an error"),
        ("symptom_trials.MAX_SECONDS = 1; symptom_trials._SLOWDOWN = 1e9", "since it takes over"),
    ],
    ids=["past the symptom", "not yet"],
)
def test_slow_call_is_judged_only_if_it_has_got_past_its_symptom_here(tmp_path, tuning, text):
    body = "if number: logging.error('no data') if lacks_something() else time.sleep(600)"
    stderr = run(script(tmp_path, body, tuning=tuning), "fit.py", code=None).stderr
    assert text in stderr
    assert (FAULT in stderr) == (FAULT in text)


def test_run_without_a_trial_says_what_it_has_not_compared(tmp_path):
    ran = run(script(tmp_path, "logging.error('no data')"), "fit.py", PYBOINC_SKIP_TRIAL="1")
    assert "is not known to do the same here, since the trial is skipped" in ran.stderr


def test_import_that_fails_in_a_call_is_tried_once_and_names_its_host(tmp_path):
    workdir = script(tmp_path, "if number and lacks_something(): import nowhere")
    stderr = run(workdir, "fit.py", code=None).stderr
    assert f"{FAULT}cannot import what it needs on host-" in stderr
    jobs = workdir.select("select count(*) from workunit")
    assert workdir.select("select count(*) from result") == jobs


def test_import_that_fails_in_the_script_is_no_name_error(tmp_path):
    top = "if ON_HOST:\n    import os.nowhere as solver"
    ending = "print([result.successful() for result in results])"
    workdir = script(tmp_path, "return lacks_something() and solver", ending, top=top)
    stderr = run(workdir, "fit.py", code=None).stderr
    assert "has raised ImportError on host-" in stderr
    assert "could not import what it uses: fit.py, line 8: ModuleNotFoundError" in stderr
