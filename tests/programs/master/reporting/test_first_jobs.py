"""Tests when a master stops early because its first jobs have all failed in the same way."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import pytest
from runs.masters import MASTER, SLAVE, Run, Workdir


def make_workdir(path: Path, slave: str, master: str = "", calls: int = 10) -> Workdir:
    """Create a program whose slave runs the code *slave* before it returns its output.

    That code finds the job's input in the variable ``number``.
    """
    first, last = SLAVE.rsplit("\n\n", 1)
    text = f"{first}\n\nnumber = pyboinc_get_input().number\n{slave}\n{last}"
    files = {"app_slave.py": text, "app_master.py": master or MASTER.format(calls=calls)}
    return Workdir(path / "job", files)


def stopped_early(run: Run) -> bool:
    """Return whether the master stopped because its first jobs all failed in the same way."""
    return "jobs all failed alike" in run.stderr


def test_running_same_command_again_tries_every_job(tmp_path: Path) -> None:
    """Jobs 12 and up wait for the file "go", because a success would prevent the early stop.

    The slave's source spells that file's path backwards.  Otherwise PyBOINC would recognize it as a
    data file of the slave, and creating the file would count as a change to the slave.
    """
    reversed_path = str(tmp_path / "go")[::-1]
    wait = f"import os, time\nwhile number >= 12 and not os.path.exists({reversed_path!r}[::-1]): "
    workdir = make_workdir(
        tmp_path,
        f"{wait}time.sleep(0.05)\n"
        "if number < 12: raise ValueError(f'no data for station {number}')",
        calls=20,
    )
    assert stopped_early(workdir.run("--max-errors=2"))
    (tmp_path / "go").touch()
    status = workdir.run(command=[sys.executable, "-m", "pyboinc", "status"])
    assert "0 done, 0 failed, 0 running, 20 queued" in status.stdout, status
    errors = workdir.run(command=[sys.executable, "-m", "pyboinc", "errors"])
    match = re.search(r"(\d+) of 20 jobs have failed, and will be tried again", errors.stdout)
    assert match and f"{match[1]} jobs have failed, and will be tried again" in status.stdout
    assert errors.stdout.endswith("Fix the cause, then: python app_master.py\n")
    errors = workdir.run(command=[sys.executable, "-m", "pyboinc", "errors", "--json"])
    data = json.loads(errors.stdout)
    assert (data["failed"], data["tried_again"]) == (0, int(match[1]))
    run = workdir.run()
    assert run.code == 1 and not stopped_early(run)
    assert "12 of 20 jobs can not be done; the other results were handled" in run.stderr
    assert "12 of 20 jobs can not be done" in workdir.run().stderr


KILLED_BETWEEN_TWO_FILES = """
import os, signal
from app_types import Input
from pyboinc.utils.filesystem import disk
from pyboinc import pyboinc_call
from pyboinc import pyboinc_master
from pyboinc.master.reporting.first_jobs import EarlyFailureWatch

def postpone(*arguments, as_always=EarlyFailureWatch._postpone):
    changed = set()

    def kill_at_the_second(step, subject):
        changed.add(os.path.basename(subject))
        if len(changed) == 2:
            os.kill(os.getpid(), signal.SIGKILL)

    disk.before_step = kill_at_the_second
    as_always(*arguments)

EarlyFailureWatch._postpone = postpone
values = []

def make_calls():
    for number in range(16):
        pyboinc_call("app_slave.py", Input(number), priority=-number)

pyboinc_master(make_calls, lambda output: values.append(output.value))
print(sum(values))
"""


def test_fixed_slave_runs_all_jobs_after_kill_during_stop(tmp_path: Path) -> None:
    """An early stop updates the journal, then the run record.  The master is killed in between."""
    # Jobs 0 to 11 fail, and the others hang.  Lower numbers have a higher priority, so a job's
    # retry runs before later jobs, and some jobs have failed permanently when the master stops.
    failing_code = "import signal; number < 12 or signal.pause(); raise ValueError(number)"
    workdir = make_workdir(tmp_path, failing_code, KILLED_BETWEEN_TWO_FILES)
    assert workdir.run("--max-errors=1").killed
    (workdir / "app_slave.py").write_text(SLAVE)
    run = workdir.run("--max-errors=1")
    assert (run.code, run.stdout) == (0, f"{sum(n**2 for n in range(16))}\n"), run


def test_batch_with_no_jobs_left_fails_instead_of_stopping(tmp_path: Path) -> None:
    run = make_workdir(tmp_path, "raise ValueError(number)", calls=4).run("--max-errors=3")
    assert run.code == 1 and not stopped_early(run)
    assert "4 of 4 jobs can not be done" in run.stderr


def test_changed_slave_that_still_fails_is_stopped_again(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path, "raise ValueError(f'no data for station {number}')")
    assert stopped_early(workdir.run())
    text = (workdir / "app_slave.py").read_text()
    (workdir / "app_slave.py").write_text(text.replace("ValueError", "KeyError"))
    run = workdir.run()
    assert stopped_early(run) and "KeyError" in run.stderr and "ValueError" not in run.stderr


def test_slave_without_output_stops_batch(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path, "print(number ** 2); raise SystemExit")
    run = workdir.run()
    assert stopped_early(run) and "it must call pyboinc_return_output(output) once" in run.stderr


def test_broken_validate_stops_batch_until_fixed(tmp_path: Path) -> None:
    """A ``validate`` that raises or returns None is broken; one that returns False may be right."""
    # With few jobs, all might fail for good before a busy master has looked at them.
    workdir = make_workdir(tmp_path, "", calls=20)
    types = (workdir / "app_types.py").read_text()
    for body, message in {
        "output.value >= 0": "returned None; it must return True",
        "return output.valeu >= 0": "raised AttributeError",
    }.items():
        (workdir / "app_types.py").write_text(f"{types}\ndef validate(output):\n    {body}\n")
        run = workdir.run()
        assert stopped_early(run) and f"validate in app_types.py {message}" in run.stderr, run
    (workdir / "app_types.py").write_text(f"{types}\ndef validate(output):\n    return False\n")
    run = workdir.run("--max-errors=1")
    assert run.code == 1 and not stopped_early(run)
    (workdir / "app_types.py").write_text(types)
    assert workdir.run().stdout == "The answer is 2470\n"


@pytest.mark.parametrize(
    "slave",
    [
        "if number != 3: raise ValueError(number)",
        "if number % 2: raise ValueError(number)\nraise KeyError(number)",
        "import os; os._exit(3)",
    ],
    ids=["one is done", "two causes", "without a word"],
)
def test_input_or_host_failures_do_not_stop_batch(tmp_path: Path, slave: str) -> None:
    """As long as the inputs or the hosts may be at fault, every job is tried."""
    run = make_workdir(tmp_path, slave).run("--max-errors=1")
    assert run.code == 1 and not stopped_early(run)
    assert "of 10 jobs can not be done" in run.stderr


def test_handle_error_disables_early_stop(tmp_path: Path) -> None:
    master = MASTER.format(calls=10).replace(
        "handle_result)", "handle_result, lambda failure: print(failure.index))"
    )
    run = make_workdir(tmp_path, "raise ValueError(number)", master).run("--max-errors=1")
    assert run.code == 0, run
    assert sorted(run.stdout.split()[:10], key=int) == [str(index) for index in range(10)]


def test_outputs_that_never_agree_stop_batch(tmp_path: Path) -> None:
    output = "Output(random.getrandbits(60))"
    workdir = make_workdir(
        tmp_path, f"import random; pyboinc_return_output({output}); raise SystemExit", calls=6
    )
    run = workdir.run("--quorum=2")
    assert stopped_early(run), run
    assert "x its outputs differ from computer to computer: random numbers without" in run.stderr
    errors = workdir.run(command=[sys.executable, "-m", "pyboinc", "errors"])
    assert "x its outputs differ from computer to computer" in errors.stdout
    (workdir / "app_slave.py").write_text(SLAVE)
    run = workdir.run("--quorum=2")
    assert (run.code, run.stdout) == (0, "The answer is 55\n"), run


def test_limit_hit_by_all_jobs_stops_batch_until_raised(tmp_path: Path) -> None:
    slave = "memory = bytearray(120_000_000); import time; time.sleep(0.3)"
    workdir = make_workdir(tmp_path, slave, calls=6)
    run = workdir.run("--memory=100MB")
    assert stopped_early(run)
    assert "memory limit 100 MB reached" in run.stderr and "give --memory " in run.stderr
    run = workdir.run("--memory=1GB")
    assert (run.code, run.stdout) == (0, "The answer is 55\n"), run
    assert "reached" not in run.stderr


def test_jobs_that_all_crash_stop_the_batch(tmp_path: Path) -> None:
    run = make_workdir(tmp_path, "import os; os.abort()", calls=40).run()
    assert run.code == 1 and stopped_early(run), run
    assert "ended by signal 6" in run.stderr


def test_default_memory_limit_stops_no_job(tmp_path: Path) -> None:
    workdir = make_workdir(tmp_path, "memory = b'x' * 550_000_000", calls=2)
    run = workdir.run("--workers=1")
    assert run.code == 0, run
    assert run.stderr.count("a job needs more memory than the default of 500 MB") == 1
    assert "reached" not in run.stderr
