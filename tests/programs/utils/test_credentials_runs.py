"""Tests that real runs neither send credentials to other computers nor show them.

The imported helper ``run`` runs a program whose jobs go to a served project, because PyBOINC
refuses credentials only if jobs may leave this computer.

The quick tests are in ``test_credentials.py``.
"""

from __future__ import annotations

import sys
from pathlib import Path
from zipfile import ZipFile

import pytest
from pools.served_pools import run, stderr_messages
from runs.masters import Run, Workdir

from pyboinc.utils.credentials import redact

SECRET = "made-up-word-123"
URL = f"postgresql://ada:{SECRET}@db.example.org/runs"


@pytest.mark.parametrize("unclosed", ["pwd={;uid=", "\\"])
def test_long_repetitive_text_is_redacted(unclosed: str) -> None:
    """A host can send such text, and a pattern that backtracks would need hours for it."""
    assert SECRET not in redact(f"{unclosed * 20_000} password={SECRET}")


def assert_secret_not_leaked(workdir: Workdir, ran: Run) -> None:
    """Assert that SECRET is neither in the output nor in any file in ``.pyboinc``."""
    assert SECRET not in ran.stdout + ran.stderr
    for path in filter(Path.is_file, (workdir / ".pyboinc").rglob("*")):
        assert SECRET.encode() not in path.read_bytes(), path


def archived_bytes(workdir: Workdir) -> bytes:
    """Return the contents of all files in the job directory's archives, concatenated."""
    contents = []
    for path in (workdir / ".pyboinc/bundles").glob("*.zip"):
        with ZipFile(path) as archive:
            contents += map(archive.read, archive.namelist())
    return b"".join(contents)


POOL_WITH_SECRETS_EVERYWHERE = f"""
import os
from pyboinc import Executor

key = os.environ["MY_API_TOKEN"]

def fetch(number):
    return len(key + os.environ["MY_API_TOKEN"] + open("db.ini").read())

def store():
    return dict(password="{SECRET}")

if __name__ == "__main__":
    with Executor() as pool:
        print(*pool.map(fetch, range(2)))
"""


def test_pool_sends_no_credential_unless_allowed(tmp_path: Path) -> None:
    workdir = Workdir(
        tmp_path, {"fit.py": POOL_WITH_SECRETS_EVERYWHERE, "db.ini": f"[db]\nurl = {URL}\n"}
    )
    names = "db.ini,fit.py,key,MY_API_TOKEN"
    environ = {"MY_API_TOKEN": SECRET, "PYBOINC_INCLUDE": "db.ini", "PYBOINC_SEND_ENV": "MY_*"}
    refused = run(workdir, "fit.py", code=2, **environ)
    places = [
        line.strip().partition(" holds ")[0]
        for line in stderr_messages(refused)
        if " holds " in line
    ]
    assert places == [
        "db.ini, line 2",
        "fit.py, line 11",
        "the variable key",
        "the environment variable MY_API_TOKEN",
    ]
    assert f"PYBOINC_ALLOW_CREDENTIALS={names}\n" in refused.stderr
    assert SECRET.encode() not in archived_bytes(workdir)

    allowed = run(workdir, "fit.py", PYBOINC_ALLOW_CREDENTIALS=names, **environ)
    assert len(allowed.stdout.split()) == 2
    assert SECRET not in refused.stderr + allowed.stderr + (workdir / ".pyboinc/log").read_text()


POOL_WITH_SECRET_ARGUMENT = """
import os
from pyboinc import Executor

def fetch(number, password):
    return number

if __name__ == "__main__":
    with Executor() as pool:
        print(*pool.map(fetch, range(3), ["", "", os.environ["WORD"]]))
"""


def test_credential_in_the_last_call_stops_all_calls(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": POOL_WITH_SECRET_ARGUMENT})
    refused = run(workdir, "fit.py", code=2, WORD=SECRET)
    assert "the argument password of fetch() holds a password" in refused.stderr
    assert "takes this to" not in refused.stderr  # the heading of the list of what is sent
    assert_secret_not_leaked(workdir, refused)


POOL_WITH_SUBPROCESSES = """
import os, subprocess
from os import environ
from pyboinc import Executor

COPY = os.environ.copy()

def solve(number):
    subprocess.run(["true"])
    subprocess.run(["true"], env=COPY)
    subprocess.run(["true"], env=dict(environ))
    subprocess.run(["true"], env={name: environ[name] for name in sorted(environ)})
    return environ["RATE"], subprocess.check_output("echo $SOLVER_MODE", shell=True, text=True)

if __name__ == "__main__":
    with Executor() as pool:
        print(*pool.map(solve, [1]))
"""


def test_subprocess_gets_only_variables_that_are_named(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": POOL_WITH_SUBPROCESSES})
    environ = {"RATE": "5", "SOLVER_MODE": "implicit", "UNRELATED": SECRET}
    environ["PYBOINC_PUBLIC_HOSTS"] = "1"  # the user's own hosts inherit the environment
    refused = run(workdir, "fit.py", code=2, **environ)
    assert 'send_env = ["RATE"]' in refused.stderr
    assert "implicit" not in refused.stderr

    ran = run(workdir, "fit.py", "--send-env=RATE,SOLVER_*,ABSENT", **environ)
    assert ran.stdout == "('5', 'implicit\\n')\n"
    assert "  environment   RATE, SOLVER_MODE, TZ" in stderr_messages(ran)
    assert "send_env names ABSENT, but" in ran.stderr
    assert "implicit" not in ran.stderr + (workdir / ".pyboinc/log").read_text()
    assert_secret_not_leaked(workdir, ran)


MASTER = """
import os
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: pyboinc_call("app_slave.py", {"url": os.environ["WORD"]}), print)
"""
SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(len(pyboinc_get_input()))
"""


@pytest.mark.parametrize(
    ("line", "job_input", "expected_place"),
    [(f"URL = {URL!r}", "", "app_slave.py, line 1"), ("", URL, "the input of call 0")],
    ids=["slave", "input"],
)
def test_master_sends_no_credential_but_runs_locally(
    tmp_path: Path, line: str, job_input: str, expected_place: str
) -> None:
    workdir = Workdir(tmp_path, {"app_master.py": MASTER, "app_slave.py": line + SLAVE})
    refused = run(workdir, "app_master.py", code=2, WORD=job_input)
    assert f"{expected_place} holds a password in a URL" in refused.stderr
    assert_secret_not_leaked(workdir, refused)

    environ = {"PYBOINC_BACKEND": "local", "WORD": job_input}
    local = workdir.run(command=[sys.executable, "app_master.py"], environ=environ)
    assert (local.code, local.stdout.split()[0]) == (0, "1"), local


def test_failure_report_and_log_hide_credentials(tmp_path: Path) -> None:
    slave = f"raise ConnectionError({URL!r})"
    workdir = Workdir(tmp_path, {"app_master.py": MASTER, "app_slave.py": slave})
    environ = {"PYBOINC_BACKEND": "local", "WORD": "", "PYBOINC_MAX_ERRORS": "1"}
    failed = workdir.run(command=[sys.executable, "app_master.py", "--verbose"], environ=environ)
    assert "postgresql://ada:***@db.example.org" in failed.stderr
    assert SECRET not in failed.stderr + (workdir / ".pyboinc/log").read_text()
    report = workdir.run(command=[sys.executable, "-m", "pyboinc", "errors", "--json"]).stdout
    assert "postgresql://ada:***@db.example.org" in report
    assert SECRET not in report
    (stored,) = workdir.path.glob("*/*.error")  # not redacted: the program's handler gets it
    assert SECRET in stored.read_text()
