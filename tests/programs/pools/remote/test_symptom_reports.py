"""Runs pools whose calls go wrong on hosts, and checks their messages and exit codes."""

from __future__ import annotations

import subprocess
import sys
from textwrap import dedent, indent

import pytest
from pools.served_pools import run
from runs.masters import TIMEOUT, Workdir
from servers.served_masters import install_keys

SCRIPT = """
import logging, os, subprocess, sys, time
from contextlib import suppress
from pathlib import Path
from pyboinc import Pool

ON_HOST = "PYBOINC_SLOT" in os.environ
{top}

def lacks_something():
    return "PYBOINC_SLOT" in os.environ

def call(number):
{body}

if __name__ == "__main__":
    with Pool() as pool:
        results = [pool.apply_async(call, [number]) for number in {numbers}]
        for result in results:
            {for_each}
        pool.close()
        pool.join()
    {ending}
"""
READS_RESULTS = "print([result.get() for result in results])"


def script(path, body, ending="pass", numbers=(0, 1), top="", for_each="pass"):
    body = indent(dedent(body), "    ")
    source = SCRIPT.format(body=body, ending=ending, numbers=numbers, top=top, for_each=for_each)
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
    assert ran.stderr.endswith("the script has not noticed that, so the exit code is 1\n")


def test_script_that_catches_its_exceptions_is_told_of_one_and_keeps_its_exit_code(tmp_path):
    catches = "with suppress(ValueError): result.get()"
    workdir = script(
        tmp_path, "if number: raise ValueError(number)", "pass", (0, 1, 2), "", catches
    )
    ran = run_to_exit(workdir)
    assert ran.returncode == 0, ran.stderr
    assert ran.stderr.count("has raised ValueError") == 1


@pytest.mark.parametrize(
    ("body", "symptom"),
    [
        pytest.param("logging.error('no data')", "has logged an error", id="logged error"),
        pytest.param(
            "os.system('exit 3'); print()", "has started a program that failed", id="program"
        ),
    ],
)
@pytest.mark.usefixtures("trusted_cache")
def test_failure_that_a_call_hides_is_reported_also_when_cached(tmp_path, body, symptom):
    workdir = script(tmp_path, body, READS_RESULTS)
    for _ in ("computed", "cached"):
        assert run(workdir, "fit.py").stderr.count(f"call() {symptom} on host-") == 1


def test_import_that_fails_in_a_call_is_tried_once_and_names_its_host(tmp_path):
    workdir = script(tmp_path, "if number and lacks_something(): import nowhere")
    stderr = run(workdir, "fit.py", code=None).stderr
    assert "call() cannot import what it needs on host-" in stderr
    jobs = workdir.select("select count(*) from workunit")
    assert workdir.select("select count(*) from result") == jobs


def test_import_that_fails_in_the_script_is_no_name_error(tmp_path):
    top = "if ON_HOST:\n    import os.nowhere as solver"
    ending = "print([result.successful() for result in results])"
    workdir = script(tmp_path, "return lacks_something() and solver", ending, top=top)
    stderr = run(workdir, "fit.py", code=None).stderr
    assert "has raised ImportError on host-" in stderr
    assert "could not import what it uses: fit.py, line 8: ModuleNotFoundError" in stderr
