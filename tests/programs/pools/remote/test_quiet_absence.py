"""Tests that a call on a host gets each file and variable that the user has, or fails by name."""

from __future__ import annotations

import re

import pytest
from pools.served_pools import run
from runs.masters import Workdir

PATH_ADVICE = "put each into a global variable or an argument of its own"

SCRIPT = """
import configparser, functools, os, subprocess
from contextlib import suppress
from os import system
from pathlib import Path
from pyboinc import Pool

def shell(command):
    return subprocess.run(command, shell=True, capture_output=True, text=True).stdout.strip()

@functools.cache
def lookup():
    {body}

def call(number):
    return lookup()

if __name__ == "__main__":
    {main}
"""
PRINTS_RESULTS = "with Pool() as pool: print(pool.map(call, range(3)))"
IGNORES_ERRORS = """with Pool() as pool:
        for result in [pool.apply_async(call, [number]) for number in range(20)]:
            with suppress(Exception):
                print(result.get())"""


def script(directory, body, main=PRINTS_RESULTS):
    return Workdir(directory, {"fit.py": SCRIPT.format(body=body, main=main)})


def script_with_unshared_disk(tmp_path, body, main=PRINTS_RESULTS):
    """Its ``{disk}`` depends on the working directory, so only this computer has its files."""
    (tmp_path / "disk").symlink_to("/proc/self/cwd/.disk")
    workdir = script(tmp_path / "job", body.format(disk=tmp_path / "disk"), main)
    (workdir / ".disk").mkdir()
    (workdir / ".disk/gain.txt").write_text("2")
    return workdir


@pytest.mark.parametrize(
    "body",
    [
        "with suppress(OSError): return open('{disk}/gain.txt').read()",
        "return os.path.exists('{disk}/gain.txt')",
        "system('sh {disk}/gain.txt'); return 1",
        "return shell('cat {disk}/gain.txt | sort')",
    ],
    ids=["catches the error", "tests first", "ignores the status", "has a pipeline"],
)
def test_call_fails_without_an_absolute_path_that_the_user_has(tmp_path, body):
    ran = run(script_with_unshared_disk(tmp_path, body), "fit.py", code=1)
    assert f"has used {tmp_path}/disk/gain.txt, which exists on your computer but" in ran.stderr
    assert PATH_ADVICE in ran.stderr


def test_job_waits_for_a_program_that_its_call_has_left_running(tmp_path):
    body = "subprocess.Popen('echo start > a.txt; sleep 1; echo end >> a.txt', shell=True)"
    workdir = script(tmp_path, body, "with Pool() as pool: pool.apply(call, [0])")
    run(workdir, "fit.py")
    assert (workdir / "a.txt").read_text() == "start\nend\n"


def test_call_fails_if_its_host_lacks_the_directory_that_its_command_writes_to(tmp_path):
    workdir = script_with_unshared_disk(tmp_path, "system('echo 1 > {disk}/out/new.txt'); return 1")
    (workdir / ".disk/out").mkdir()
    assert f"has used {tmp_path}/disk/out, which exists on" in run(workdir, "fit.py", code=1).stderr


def test_call_fails_if_it_leaves_a_file_in_its_hosts_own_copy_of_a_directory(tmp_path):
    body = "os.makedirs('.disk', exist_ok=True); return Path('{disk}/fit.txt').write_text('1')"
    ran = run(script_with_unshared_disk(tmp_path, body), "fit.py", code=1)
    assert f"has written {tmp_path}/disk/fit.txt on its host, which does not share" in ran.stderr
    assert PATH_ADVICE in ran.stderr


def test_later_calls_do_not_use_a_default_that_the_first_has_cached(tmp_path):
    body = "return os.path.exists('{disk}/gain.txt')"
    ran = run(script_with_unshared_disk(tmp_path, body, IGNORES_ERRORS), "fit.py", code=None)
    assert ran.code != 0
    assert ran.stdout == ""


def test_path_that_the_user_lacks_too_is_not_mentioned(tmp_path):
    workdir = script_with_unshared_disk(tmp_path, "return os.path.exists('{disk}/other.txt')")
    ran = run(workdir, "fit.py")
    assert ran.stdout == "[False, False, False]\n"
    assert "other.txt" not in ran.stderr


READS_SETTINGS = (
    "parser = configparser.ConfigParser(); parser.read(os.path.expanduser('{name}')); "
    "return parser.get('fit', 'gain', fallback='1')"
)
RUNS_PROGRAM = "return shell('tail -c1 {name}') or '1'"


@pytest.mark.parametrize(
    ("body", "name"),
    [
        (READS_SETTINGS, "~/.fitrc"),
        (READS_SETTINGS, "~/.config/fit/settings"),
        (READS_SETTINGS, ".fitrc"),
        (
            READS_SETTINGS.replace("os.path.expanduser('{name}')", "Path.home() / 'a.ini'"),
            "~/a.ini",
        ),
        (RUNS_PROGRAM, "~/a.ini"),
        (RUNS_PROGRAM, ".fitrc"),
    ],
    ids=[
        "hidden",
        "in .config",
        "in the project",
        "visible",
        "by a program",
        "hidden, by a program",
    ],
)
def test_optional_settings_are_named_with_the_line_that_sends_them(tmp_path, body, name):
    home = tmp_path / "home"
    workdir = script(home / "job", body.format(name=name))
    settings = workdir / name.replace("~", str(home))
    settings.parent.mkdir(parents=True, exist_ok=True)
    settings.write_text("[fit]\ngain = 2")
    stderr = run(workdir, "fit.py", code=1, HOME=str(home)).stderr
    advice = re.search(r"give the pool include=\['(.*)'\]", stderr)
    assert advice, stderr
    ran = run(workdir, "fit.py", HOME=str(home), PYBOINC_INCLUDE=advice[1])
    assert ran.stdout == "['2', '2', '2']\n"


def test_call_does_without_the_hidden_settings_of_a_library(tmp_path):
    workdir = script(tmp_path / "job", "with suppress(OSError): __import__('netrc').netrc()")
    (tmp_path / ".netrc").touch()
    assert run(workdir, "fit.py", HOME=str(tmp_path)).stdout == "[None, None, None]\n"


VARIABLES = {
    "TOLERANCE": "1e-9",
    "SOLVER_TOKEN": "abc",
    "DATABASE": "postgresql://ada:" + "h4rdToGuess@db/study",
    "DISPLAY": ":7",
    "https_proxy": "http://localhost:3128",
}
PRINTS_VARIABLES = f"return shell('printenv {' '.join(VARIABLES)}')"


def test_subprocess_has_the_users_variables_except_secrets_and_the_computers(tmp_path):
    ran = run(script(tmp_path, PRINTS_VARIABLES), "fit.py", **VARIABLES)
    assert ran.stdout == "['1e-9', '1e-9', '1e-9']\n"


def test_public_host_inherits_no_variable(tmp_path):
    workdir = script(tmp_path, PRINTS_VARIABLES)
    settings = {"PYBOINC_PUBLIC_HOSTS": "1", "PYBOINC_INCLUDE": "fit.py", "PYBOINC_OUTPUTS": "out"}
    assert run(workdir, "fit.py", **settings, **VARIABLES).stdout == "['', '', '']\n"


def test_each_pool_and_each_run_passes_its_own_variables(tmp_path):
    main = """for suffix in "ab":
        os.environ["TOLERANCE"] += suffix
        with Pool() as pool:
            print(*pool.map(call, [0]))"""
    workdir = script(tmp_path, "return shell('printenv TOLERANCE')", main)
    assert run(workdir, "fit.py", TOLERANCE="1").stdout == "1a\n1ab\n"
    assert run(workdir, "fit.py", TOLERANCE="2").stdout == "2a\n2ab\n"


def test_interrupted_run_does_not_resume_with_other_variables(tmp_path):
    main = f"{PRINTS_RESULTS}\n    raise KeyboardInterrupt"
    workdir = script(tmp_path, "return shell('printenv TOLERANCE')", main)
    runs = [run(workdir, "fit.py", code=None, TOLERANCE=value) for value in "112"]
    assert ["resuming" in each.stderr for each in runs] == [False, True, False]
    assert runs[2].stdout == "['2', '2', '2']\n"
