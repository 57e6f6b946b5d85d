"""Tests the commands ``pyboinc replay``, ``rerun``, ``cancel`` and ``clean``.

Most tests use the app of ``cli_apps.py``, which has eight jobs, of which job 3 always fails.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from runs.cli_apps import (
    ANSWER,
    MASTER,
    SLAVE,
    copy_of,
    make_app,
    python,
    run_cli,
    run_process,
    running_master,
)

from pyboinc.cli import main
from pyboinc.cli.common import options
from pyboinc.cli.replay import debugger
from pyboinc.jobs.jobdir import JobDirectory, locks
from pyboinc.master.reporting.next_command import path_from_here
from pyboinc.utils.filesystem import disk

FIXED_SLAVE = SLAVE.replace("work.number == 3", "work.number == 33")

# The inputs have absolute paths, so the master makes other calls in a copy of its directory.
KEEP_RESULTS = "--trust-old-results", "--use-old-calls"


@pytest.fixture(scope="module")
def finished_app(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The job directory of a finished batch in which job 3 failed.  Tests must not change it."""
    app = make_app(tmp_path_factory.mktemp("batch") / "app")
    run = python("app_master.py", "--max-errors", "1", "--seed", "1", cwd=app)
    assert run.returncode == 1, run.stderr
    return app


@pytest.fixture
def app(finished_app: Path, tmp_path: Path) -> Path:
    """A copy of the finished batch, which the test may change."""
    return copy_of(finished_app, tmp_path / "app")


def file_contents(directory: Path) -> dict[str, bytes]:
    """Return the content of each file below *directory*, by relative path."""
    paths = [path for path in directory.rglob("*") if path.is_file()]
    # Even a read-only SQLite connection creates an index and an empty log, which hold no data.
    return {
        str(path.relative_to(directory)): path.read_bytes()
        for path in paths
        if not path.name.endswith("-shm") and (path.stat().st_size or path.suffix != ".sqlite-wal")
    }


def killed_before_each_step(
    monkeypatch: pytest.MonkeyPatch, *words: object
) -> Iterator[Result | None]:
    """Run ``pyboinc WORDS`` repeatedly, aborting it one step later each time, until it completes.

    A *step* is one change, such as writing or moving a file; ``disk.before_step`` is called before
    each.  Yields None after each aborted run, and finally the result of the complete run.
    """

    class Killed(BaseException):
        pass

    for fatal_step in count(1):
        steps = count(1)

        def crash(*_: str, steps: Iterator[int] = steps, fatal_step: int = fatal_step) -> None:
            if next(steps) == fatal_step:
                raise Killed

        with monkeypatch.context() as patch:
            patch.setattr(disk, "before_step", crash)
            try:
                result = run_cli(*words)
            except Killed:
                result = None
        yield result
        if result is not None:
            assert result.exit_code == 0, result.output
            assert fatal_step > 5
            return


# replay


def test_replay_reproduces_failure(finished_app: Path, tmp_path: Path) -> None:
    before = file_contents(finished_app)
    run = run_process("replay", 3, finished_app, cwd=tmp_path, TMPDIR=str(tmp_path))
    assert list(tmp_path.iterdir()) == []
    assert run.returncode == 1
    assert run.stdout == ""
    assert 'File "app_slave.py", line 7, in <module>' in run.stderr
    assert "JSONDecodeError" in run.stderr
    assert run.stderr.splitlines()[-1] == "pyboinc: the slave failed with exit status 1"
    assert file_contents(finished_app) == before


def test_replay_prints_the_output_of_a_job_that_works(finished_app: Path) -> None:
    run = run_process("replay", "old/1_4.out", cwd=finished_app)
    assert (run.returncode, run.stdout) == (0, "Output(square=16)\n")
    assert "it worked here; its output:" in run.stderr


def test_replay_pdb_opens_debugger_at_failure(finished_app: Path) -> None:
    run = run_process(
        "replay", 3, "--pdb", cwd=finished_app, stdin="up\nup\nup\np work.number * 1000\nq\n"
    )
    assert run.returncode == 1
    assert "3000" in run.stdout
    assert "JSONDecodeError" in run.stderr


def test_replay_pdb_skips_debugger_on_success(finished_app: Path) -> None:
    run = run_process("replay", 4, "--pdb", cwd=finished_app)
    assert (run.returncode, run.stdout) == (0, "Output(square=16)\n")


def test_error_without_traceback_skips_debugger(capsys: pytest.CaptureFixture[str]) -> None:
    debugger.debug(ValueError, ValueError("no line of the slave's"), None)
    assert "no line of the slave's" in capsys.readouterr().err


def test_replay_of_changed_slave_uses_recorded_archive(app: Path) -> None:
    (app / "app_slave.py").write_text(FIXED_SLAVE)
    run = run_process("replay", 3, cwd=app)
    assert run.returncode == 1
    assert "as it was when it was called (--current runs it as it is now)" in run.stderr
    run = run_process("replay", 3, "--current", cwd=app)
    assert (run.returncode, run.stdout) == (0, "Output(square=9)\n")
    assert "app_slave.py as it is now" in run.stderr


def test_replay_of_broken_slave_uses_recorded_archive(app: Path) -> None:
    (app / "app_slave.py").write_text("print(")
    run = run_process("replay", 3, cwd=app)
    assert run.returncode == 1
    assert "app_slave.py as it was when it was called, in" in run.stderr
    run = run_process("replay", 3, "--current", cwd=app)
    assert run.returncode == 2
    assert "not valid Python" in run.stderr


def test_replay_reports_missing_archive(app: Path) -> None:
    (app / "app_slave.py").write_text(FIXED_SLAVE)
    shutil.rmtree(app / ".pyboinc" / "bundles")
    run = run_process("replay", 3, cwd=app)
    assert run.returncode == 2
    assert ".zip is gone" in run.stderr
    advised = run.stderr.partition("pyboinc replay ")[2].split()
    run = run_process("replay", *advised, cwd=app)
    assert (run.returncode, run.stdout) == (0, "Output(square=9)\n")


def test_replay_rejects_unknown_job(finished_app: Path) -> None:
    result = run_cli("replay", "8", finished_app)
    assert result.exit_code == 2
    assert "there is no job 8; the batch in" in result.stderr


CRASHING_SLAVE = "import os, app_types\nos.kill(os.getpid(), 11)\n"
SLEEPING_SLAVE = "import app_types, time\nprint('ready', flush=True)\ntime.sleep(60)\n"


def test_replay_reports_signal_that_killed_slave(app: Path) -> None:
    (app / "app_slave.py").write_text(CRASHING_SLAVE)
    run = run_process("replay", 3, "--current", cwd=app)
    assert run.returncode == 1
    assert run.stderr.endswith("pyboinc: the slave was killed by SIGSEGV\n")


def test_interrupting_replay_stops_slave_and_cleans_up(app: Path, tmp_path: Path) -> None:
    (app / "app_slave.py").write_text(SLEEPING_SLAVE)
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    command = [sys.executable, "-m", "pyboinc", "replay", "3", "--current"]
    with subprocess.Popen(
        command,
        cwd=app,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env={**os.environ, "TMPDIR": str(scratch)},
        start_new_session=True,
    ) as run:
        assert run.stdout is not None
        assert run.stdout.readline() == b"ready\n"
        os.killpg(run.pid, signal.SIGINT)
        assert run.wait(60) == 130
    assert list(scratch.iterdir()) == []


POOL_PROGRAM = """
from pyboinc import Executor

def length(data):
    return len(data)

if __name__ == "__main__":
    with Executor() as pool:
        print(*pool.map(length, [bytes(2000)]))
"""


def test_output_and_replay_honor_raised_output_limit(tmp_path: Path) -> None:
    """The commands use the limit that the batch was started with, not the current setting."""
    slave = SLAVE.replace("Output(work.number ** 2)", "Output(bytes(66_000_000))")
    master = MASTER.replace("range(8)", "range(1)").replace("output.square", "len(output.square)")
    app = make_app(tmp_path / "large", slave=slave, master=master)
    run = python("app_master.py", "--max-output=100MB", cwd=app)
    assert (run.returncode, run.stdout) == (0, "The answer is 66000000\n"), run.stderr
    shown = run_process("output", 0, cwd=app, PYBOINC_MAX_OUTPUT="10")
    assert (shown.returncode, "app_slave.py: done" in shown.stdout) == (0, True), shown
    assert run_process("replay", 0, cwd=app).returncode == 0


def test_replay_works_for_pool_job_whose_input_exceeds_the_output_limit(tmp_path: Path) -> None:
    app = make_app(tmp_path / "small", master=POOL_PROGRAM)
    run = python("app_master.py", "--max-output=1000", cwd=app)
    assert (run.returncode, run.stdout) == (0, "2000\n"), run.stderr
    replayed = run_process("replay", 0, cwd=app)
    assert (replayed.returncode, replayed.stdout[:7]) == (0, "length("), replayed


def test_replay_truncates_long_output(app: Path) -> None:
    slave = FIXED_SLAVE.replace("Output(work.number ** 2)", "Output([work.number] * 5000)")
    (app / "app_slave.py").write_text(slave)
    run = run_process("replay", 4, "--current", cwd=app)
    assert run.returncode == 0
    assert len(run.stdout) < 2_100
    assert "characters)" in run.stdout or "..." in run.stdout


# rerun


def test_rerun_failed_uses_fixed_slave(app: Path) -> None:
    first_line = python("app_master.py", cwd=app).stderr.splitlines()[0]
    assert first_line.endswith("1 of them failed (to try these again: pyboinc rerun --failed)")
    (app / "app_slave.py").write_text(FIXED_SLAVE)
    result = run_cli("rerun", "--failed", app)
    assert result.exit_code == 0
    assert result.stdout == (
        "1 job will be done again.  Now run: "
        f"(cd {path_from_here(app)} && python app_master.py --trust-old-results)\n"
        "  (app_slave.py changed; to recompute the old results too, use --fresh instead)\n"
    )
    assert (app / ".pyboinc" / "previous" / "1" / "1_3.error").exists()
    run = python("app_master.py", *KEEP_RESULTS, cwd=app)
    assert (run.returncode, run.stdout) == (0, ANSWER), run.stderr
    assert run_cli("status", app).exit_code == 0
    assert run_cli("rerun", "--failed", app).stdout.startswith("No job has failed")
    # Now that the change is accepted, a replay runs the new slave too.
    run = run_process("replay", 3, cwd=app)
    assert (run.returncode, run.stdout) == (0, "Output(square=9)\n")
    assert "as it was changed and accepted" in run.stderr


def test_rerun_accepts_jobs_by_index_or_name(app: Path) -> None:
    result = run_cli("rerun", "0", "--job", "1_4", "--failed", app)
    assert result.exit_code == 0
    command = f"(cd {path_from_here(app)} && python app_master.py)"
    assert result.stdout == f"3 jobs will be done again.  Now run: {command}\n"
    assert sorted(path.name for path in (app / ".pyboinc" / "previous" / "1").iterdir()) == [
        "1_0.out",
        "1_3.error",
        "1_4.out",
    ]
    assert len(list((app / "old").iterdir())) == 5
    again = run_cli("rerun", "--job", "0", app)
    assert again.exit_code == 0
    assert again.stdout == "Job 0 has no outcome yet: it is still to be done.\n"


@pytest.mark.parametrize("word", ["0", "old/1_0.out"])
def test_rerun_treats_argument_as_job_even_if_path_exists(
    word: str, app: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(app)
    (app / "0").mkdir()
    assert run_cli("rerun", word).stdout.startswith("1 job will be done again.")


def test_rerun_failed_accepts_numeric_directory_name(
    finished_app: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(copy_of(finished_app, tmp_path / "2024").parent)
    assert run_cli("rerun", "--failed", "2024").stdout.startswith("1 job will be done again.")


def test_rerun_reports_slave_that_is_still_invalid(app: Path) -> None:
    (app / "app_slave.py").write_text("print(")
    result = run_cli("rerun", "--failed", app)
    assert result.exit_code == 0
    assert f"(cd {path_from_here(app)} && python app_master.py)\n  (but first: " in result.stdout
    assert "not valid Python" in result.stdout


def test_interrupted_rerun_can_be_repeated(app: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (app / "app_slave.py").write_text(FIXED_SLAVE)
    for _ in killed_before_each_step(monkeypatch, "rerun", "--job", "3", "--job", "0", app):
        outcomes = [path for path in app.rglob("1_[03].*") if path.suffix in (".out", ".error")]
        assert len(outcomes) == 2, "each outcome is in old/ or in previous/"
    run = python("app_master.py", *KEEP_RESULTS, cwd=app)
    assert (run.returncode, run.stdout) == (0, ANSWER), run.stderr
    status = json.loads(run_cli("status", app, "--json").stdout)
    assert (status["jobs"]["total"], status["jobs"]["handled"]) == (8, 8)


def test_interrupted_rerun_takes_effect_once_recorded(
    app: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command is killed once the run record lists the job among those to redo ("again")."""
    (app / "app_slave.py").write_text(FIXED_SLAVE)
    for _ in killed_before_each_step(monkeypatch, "rerun", "--failed", app):
        if json.loads((app / ".pyboinc" / "run.json").read_text())["again"]:
            break
    run = python("app_master.py", *KEEP_RESULTS, cwd=app)
    assert (run.returncode, run.stdout) == (0, ANSWER), run.stderr


CHAINING_MASTER = """\
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

squares = []

def make_calls():
    pyboinc_call("app_slave.py", Input(1, ""))

def handle_result(output):
    squares.append(output.square)
    if output.square < 9:
        pyboinc_call("app_slave.py", Input(output.square * 2, ""))

pyboinc_master(make_calls, handle_result)
print(*squares)
"""


def test_rerun_remakes_calls_made_by_handler(tmp_path: Path) -> None:
    """The handler derives each job's input from the previous result, which the edit changes."""
    slave = FIXED_SLAVE.replace("** 2", "** {}")
    app = make_app(tmp_path / "app", master=CHAINING_MASTER)
    (app / "app_slave.py").write_text(slave.format(2))
    assert python("app_master.py", cwd=app).stdout == "1 4 64\n"
    (app / "app_slave.py").write_text(slave.format(3))
    for job in (1, 0):
        assert run_cli("rerun", job, app).exit_code == 0
    run = python("app_master.py", "--trust-old-results", cwd=app)
    assert (run.returncode, run.stdout) == (0, "1 8 4096\n"), run.stderr
    assert python("app_master.py", "--trust-old-results", cwd=app).stdout == run.stdout


def test_rerun_with_unknown_job_changes_nothing(app: Path) -> None:
    result = run_cli("rerun", "--job", "3", "--job", "8", app)
    assert result.exit_code == 2
    assert "there is no job 8" in result.stderr
    assert (app / "old" / "1_3.error").exists()


# cancel


def test_cancelled_jobs_fail_and_can_be_rerun(tmp_path: Path) -> None:
    app = make_app(tmp_path / "app", slave=FIXED_SLAVE)
    with running_master(app) as master:
        master.send_signal(signal.SIGINT)
        assert master.wait(60) == 130
    result = run_cli("cancel", app)
    assert result.exit_code == 0
    assert result.stdout.startswith("8 jobs were cancelled.\n")
    assert run_cli("cancel", app).stdout == "0 jobs were cancelled.\n"
    run = python("app_master.py", cwd=app)
    assert run.returncode == 1
    assert "8 x cancelled" in run.stderr
    assert run_cli("rerun", "--failed", app).stdout.startswith("8 jobs will be done again.")
    assert run_cli("cancel", app).stdout.startswith("8 jobs were cancelled.\n")
    run = python("app_master.py", cwd=app)
    assert "8 x cancelled" in run.stderr
    assert run.stderr.endswith("\nTo run them after all: pyboinc rerun --failed\n")
    assert run_cli("rerun", "--failed", app).stdout.startswith("8 jobs will be done again.")
    run = python("app_master.py", cwd=app)
    assert (run.returncode, run.stdout) == (0, ANSWER), run.stderr


def test_suggested_command_accounts_for_changed_slave(tmp_path: Path) -> None:
    app = make_app(tmp_path / "app", slave=FIXED_SLAVE)
    assert python("app_master.py", cwd=app).returncode == 0
    (app / "app_slave.py").write_text(FIXED_SLAVE.replace("** 2", "** 2 + 1"))
    again = run_process("rerun", "7", cwd=app).stdout
    status = run_process("status", cwd=app).stdout
    cancelled = run_process("cancel", cwd=app).stdout
    command = (
        "python app_master.py --trust-old-results\n"
        "  (app_slave.py changed; to recompute the old results too, use --fresh instead)\n"
    )
    assert again.endswith(f"  Now run: {command}")
    assert status.endswith(f"  to resume:    {command}")
    assert f"To see what was done: {command}" in cancelled


def test_a_batch_without_jobs_has_nothing_to_cancel(app: Path) -> None:
    """The set-up imitates a master that was killed before it created any job."""
    directory = JobDirectory(app)
    directory.load()
    assert directory.record is not None
    directory.record.batch = None
    directory.save(directory.record)
    for path in (app / "pyboinc_checkpoint", *(app / "old").iterdir()):
        path.unlink()
    result = run_cli("cancel", app)
    assert (result.exit_code, result.stdout) == (
        0,
        "The batch has no jobs yet: there is nothing to cancel.\n",
    )


# clean


def test_clean_removes_only_pyboinc_files(app: Path) -> None:
    (app / "pyboinc.toml").write_text("seed = 3\n")
    (app / "new" / "notes.txt").write_text("mine")
    (app / "data").mkdir()
    (app / "data" / "1_3.out").write_text("mine")
    result = run_cli("clean", "--yes", app)
    assert result.exit_code == 0, result.output
    assert "batch 1: 8 jobs, 8 of them handled" in result.stdout
    assert "pyboinc_checkpoint, and 8 outcomes in new/ and old/" in result.stdout
    assert result.stdout.endswith("Removed.\n")
    assert f"{app / 'new'} holds files of your own and stays" in result.stderr
    left = {name for name in file_contents(app) if "__pycache__" not in name}
    assert left == {
        "app_master.py",
        "app_slave.py",
        "app_types.py",
        "data/1_3.out",
        "marker",  # the slave's file, by which job 5 fails only once
        "new/notes.txt",
        "pyboinc.toml",
    }
    assert not (app / "old").exists()
    assert run_cli("clean", "--yes", app).stdout.startswith("There is nothing of PyBOINC's")
    run = python("app_master.py", "--max-errors", "1", cwd=app)
    assert "a new batch" in run.stderr


@pytest.mark.parametrize(
    ("answer", "code"), [("y\n", 0), ("n\n", 130), ("\n", 130), ("", 130)], ids="ynd0"
)
def test_clean_asks_for_confirmation(
    app: Path, answer: str, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(options, "_can_ask", lambda: True)
    result = CliRunner().invoke(main, ["clean", str(app)], input=answer)
    assert result.exit_code == code
    assert "Remove it?" in result.stdout
    assert (app / "pyboinc_checkpoint").exists() == (code != 0)
    assert ("Nothing was removed." in result.stdout) == (code != 0)


def test_clean_without_terminal_requires_yes_flag(app: Path) -> None:
    result = run_cli("clean", app)
    assert result.exit_code == 2
    assert f"pyboinc clean --yes {path_from_here(app)}\n" in result.stderr
    assert (app / "pyboinc_checkpoint").exists()


def test_clean_lists_what_will_be_lost(app: Path) -> None:
    assert run_cli("rerun", "--job", "0", app).exit_code == 0
    (app / ".pyboinc" / "quarantine").mkdir(exist_ok=True)
    (app / ".pyboinc" / "quarantine" / "x.reason").write_text("'odd'")
    (app / ".pyboinc" / "replaced" / "previous").mkdir(parents=True)
    (app / ".pyboinc" / "withheld" / "a.csv").parent.mkdir()
    (app / ".pyboinc" / "withheld" / "a.csv").touch()
    result = run_cli("clean", "--yes", app)
    assert "earlier outputs in .pyboinc/replaced" in result.stdout
    assert "outputs in .pyboinc/withheld" in result.stdout
    assert "1 jobs are NOT handled yet: they are cancelled" in result.stdout
    assert "refused files in .pyboinc/quarantine" in result.stdout
    assert "set aside in .pyboinc/previous" in result.stdout
    assert result.exit_code == 0
    assert not (app / ".pyboinc").exists()


def test_clean_removes_corrupt_batch(app: Path) -> None:
    (app / ".pyboinc" / "run.json").write_text("nonsense")
    result = run_cli("clean", "--yes", app)
    assert result.exit_code == 0
    assert "run.json" in result.stderr
    assert not (app / ".pyboinc").exists()


def test_clean_removes_corrupt_emulated_project(app: Path) -> None:
    run_cli("rerun", "0", app)
    for path in (app / ".pyboinc" / "local").glob("project.sqlite*"):
        path.write_text("nonsense")
    result = run_cli("clean", "--yes", app)
    assert (result.exit_code, (app / ".pyboinc").exists()) == (0, False), result.output


def test_clean_reports_missing_project_and_removes_batch(app: Path) -> None:
    run_cli("rerun", "0", app)
    path = app / ".pyboinc" / "run.json"
    record = {**json.loads(path.read_text()), "backend": "boinc", "project": {"project_dir": "/x"}}
    path.write_text(json.dumps(record))
    result = run_cli("clean", "--yes", app)
    assert (result.exit_code, (app / ".pyboinc").exists()) == (0, False), result.output
    assert "not be cancelled: /x is not a BOINC project" in result.stderr
    assert result.stdout.endswith("Removed, but its unfinished jobs may still run.\n")


def test_clean_removes_state_directory_without_record(app: Path) -> None:
    for name in (".pyboinc/run.json", ".pyboinc/journal", "pyboinc_checkpoint"):
        (app / name).unlink()
    result = run_cli("clean", "--yes", app)
    assert result.exit_code == 0
    assert not (app / ".pyboinc").exists()


def test_interrupted_clean_can_be_repeated(app: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    user_files = {name: text for name, text in file_contents(app).items() if "/" not in name}
    del user_files["pyboinc_checkpoint"]
    for _ in killed_before_each_step(monkeypatch, "clean", "--yes", app):
        assert {name: (app / name).read_bytes() for name in user_files} == user_files
    assert {name for name in file_contents(app) if "/" not in name} == set(user_files)


# The lock


@pytest.mark.parametrize(
    "words", [["rerun", "--failed"], ["cancel"], ["clean", "--yes"]], ids=lambda words: words[0]
)
def test_locked_directory_is_not_modified(words: list[str], app: Path) -> None:
    lock = locks.take_lock(app / ".pyboinc" / "lock")
    before = file_contents(app)
    try:
        result = run_cli(*words, app)
        assert result.exit_code == 3
        assert f"process {os.getpid()} is running in {app}" in result.stderr
        # The lock file normally holds the PID of its holder.
        os.ftruncate(lock, 0)
        assert "process unknown is running" in run_cli(*words, app).stderr
    finally:
        locks.release(lock)
    assert {name: text for name, text in file_contents(app).items() if name != ".pyboinc/lock"} == {
        name: text for name, text in before.items() if name != ".pyboinc/lock"
    }
    shown = run_cli("status", app)
    assert "(not running)" in shown.stdout
