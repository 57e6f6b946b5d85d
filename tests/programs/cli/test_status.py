"""Tests ``pyboinc status`` and ``pyboinc errors``, with and without a running master."""

from __future__ import annotations

import json
import os
import platform
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import ANY

import pytest
from runs.cli_apps import MASTER, copy_of, make_app, python, run_cli, run_process, running_master
from source import ROOT

from pyboinc.backends import Counts
from pyboinc.cli import status as status_module
from pyboinc.cli.common.stored_batch import StoredBatch
from pyboinc.cli.status import BatchStatus
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.jobdir import locks
from pyboinc.master.reporting import progress
from pyboinc.master.reporting.next_command import path_from_here


@pytest.fixture(scope="module")
def finished_app(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A finished batch in which job 3 failed and job 5 was retried.  Tests must not change it."""
    app = make_app(tmp_path_factory.mktemp("batch") / "app")
    run = python("app_master.py", "--max-errors", "1", "--seed", "1", cwd=app)
    assert run.returncode == 1, run.stderr
    return app


@pytest.fixture
def unfinished_app(finished_app: Path, tmp_path: Path) -> Path:
    """A copy of the finished batch, in which job 0 is marked to be run again."""
    app = copy_of(finished_app, tmp_path / "app")
    assert run_cli("rerun", "--job", "0", app).exit_code == 0
    return app


# status


def test_status_summarizes_finished_batch(finished_app: Path) -> None:
    result = run_cli("status", finished_app)
    assert result.exit_code == 1
    text = re.sub(r"[\d-]{10} [\d:]{5}", "TIME", result.stdout)
    assert re.sub(r"[\d.]+ (s|MB)\b", r"N \1", text).splitlines() == [
        f"app_master.py in {finished_app} (not running)",
        "  batch 1, backend local, seed 1, started once",
        "  8 of 8 handled: 7 done, 1 failed, 2 retries",
        "  CPU time: N s",
        "  largest peak memory: N MB; the default limit is N MB, and grows if needed",
        "  run 1  TIME  app_master.py  (interrupted, 7 jobs made)",
        "  the present code made the last run's results",
        f"  what failed:  pyboinc errors {os.path.relpath(finished_app)}",
    ]


def test_status_defaults_to_current_directory(
    finished_app: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(finished_app)
    assert run_cli("status").stdout.splitlines()[-1] == "  what failed:  pyboinc errors"


def test_status_as_json_has_the_documented_keys(finished_app: Path) -> None:
    result = run_cli("status", finished_app, "--json")
    assert result.exit_code == 1
    data = json.loads(result.stdout)
    assert data == {
        "measurements": {
            "instances": 10,
            "cpu_seconds": {"value": ANY, "instances": 10},
            "peak_memory": {"value": ANY, "instances": 10},
        },
        "memory_limit": None,
        "directory": str(finished_app),
        "program": "app_master.py",
        "backend": "local",
        "batch": "1",
        "seed": 1,
        "starts": 1,
        "process": None,
        "running": False,
        "finished": True,
        "jobs": {"total": 8, "queued": 0, "running": 0, "done": 7, "failed": 1, "handled": 8},
        "raised": {"calls": 0, "jobs": 0},
        "transfers": {"downloading": 0, "uploading": 0},
        "waiting": [],
        "replaced": 0,
        "has_run_failed": False,
        "retries": 2,
        "backups": 0,
        "rate": None,
        "time_left": None,
        "fraction_done": 1.0,
        "elapsed": None,
        "quarantined": 0,
        "uses_old_calls": False,
        "has_wrong_outputs": False,
        "longest_running": None,
        "trickle": None,
        "runs": [ANY],
        "result_origins": [{"run": 1, "jobs": 7, "code_changes": [], "data_changes": []}],
    }
    document = ROOT / "docs" / "command_line.md"
    for key in [*data, *data["jobs"], *data["runs"][0]]:
        assert f"`{key}`" in document.read_text("utf-8"), f"{key} is not documented"


def test_status_of_unfinished_batch_shows_resume_command(unfinished_app: Path) -> None:
    result = run_cli("status", unfinished_app)
    assert result.exit_code == 3
    assert "  7 of 8 handled: 6 done, 1 failed, 0 running, 1 queued" in result.stdout
    assert (
        f"  to resume:    (cd {path_from_here(unfinished_app)} && python app_master.py)"
        in result.stdout
    )


def test_status_suggests_pyboinc_run_for_importless_program(unfinished_app: Path) -> None:
    start = f"  to resume:    (cd {path_from_here(unfinished_app)} &&"
    (unfinished_app / "app_master.py").write_text("pyboinc_master(make_calls, print)")
    assert f"{start} pyboinc run app_master.py)" in run_cli("status", unfinished_app).stdout
    (unfinished_app / "app_master.py").unlink()
    assert f"{start} python app_master.py)" in run_cli("status", unfinished_app).stdout


def test_status_names_the_backend_that_a_batch_needs(
    unfinished_app: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The environment selects another backend, so the suggested command must override it."""
    monkeypatch.setenv("PYBOINC_BACKEND", "boinc")
    assert run_cli("status", unfinished_app).stdout.endswith("app_master.py --backend local)\n")


def test_status_shows_batch_killed_before_creating_jobs(unfinished_app: Path) -> None:
    for name in ("journal", "spool"):
        (unfinished_app / ".pyboinc" / name).unlink()
    record = json.loads((unfinished_app / ".pyboinc" / "run.json").read_text())
    (unfinished_app / ".pyboinc" / "run.json").write_text(json.dumps({**record, "batch": None}))
    result = run_cli("status", unfinished_app)
    assert result.exit_code == 3
    assert "  batch -, backend local" in result.stdout
    assert "  0 of 0 handled" in result.stdout


def test_status_of_finished_empty_batch_exits_0(tmp_path: Path) -> None:
    app = make_app(tmp_path / "app", master=MASTER.replace("range(8)", "range(0)"))
    assert python("app_master.py", cwd=app).returncode == 0
    result = run_cli("status", app)
    assert (result.exit_code, "to resume" in result.stdout) == (0, False), result.stdout
    assert json.loads(run_cli("status", app, "--json").stdout)["finished"] is True


def test_status_counts_quarantined_files(unfinished_app: Path) -> None:
    quarantine = unfinished_app / ".pyboinc" / "quarantine"
    quarantine.mkdir(exist_ok=True)
    (quarantine / "x.reason").write_text("'odd'")
    assert (
        "  1 file was refused: see .pyboinc/quarantine" in run_cli("status", unfinished_app).stdout
    )
    (quarantine / "y.reason").write_text("'odd'")
    assert "  2 files were refused" in run_cli("status", unfinished_app).stdout
    assert json.loads(run_cli("status", unfinished_app, "--json").stdout)["quarantined"] == 2


def test_status_measures_the_rate_of_the_last_minute(unfinished_app: Path) -> None:
    now = time.time()
    # Pose as a running master.  The time of its lock file is taken as the time of its start.
    lock = locks.take_lock(unfinished_app / ".pyboinc" / "lock")
    try:
        os.utime(unfinished_app / ".pyboinc" / "lock", (now - 30, now - 30))
        for n, path in enumerate(sorted((unfinished_app / "old").iterdir())):
            age = 10 if n < 6 else 40  # six outcomes arrived after the master started
            os.utime(path, (now - age, now - age))
        with_rate = status_module.status_of(StoredBatch(unfinished_app), now)
        os.utime(unfinished_app / ".pyboinc" / "lock", (now - 0.5, now - 0.5))
        too_early = status_module.status_of(StoredBatch(unfinished_app), now)
    finally:
        locks.release(lock)
    assert with_rate.pid == os.getpid()
    assert with_rate.rate == pytest.approx(6 / 30)
    assert with_rate.time_left == pytest.approx(1 / (6 / 30))
    assert (too_early.rate, too_early.time_left) == (None, None)
    shown = status_module.describe(with_rate, StoredBatch(unfinished_app), now)
    assert f"(running, process {os.getpid()})" in shown
    assert " % done, 12.0 jobs/min, 30 s so far, 5.0 s left" in shown


def test_file_moved_during_listing_has_time_0(tmp_path: Path) -> None:
    """A running master may move an outcome between our listing it and reading its time."""
    assert status_module._modification_time(tmp_path / "gone") == 0.0


def test_running_master_allows_only_read_only_commands(tmp_path: Path) -> None:
    app = make_app(tmp_path / "app")
    with running_master(app) as master:
        data = json.loads(run_cli("status", app, "--json").stdout)
        assert (data["running"], data["process"]) == (True, master.pid)
        assert (data["jobs"]["total"], data["jobs"]["handled"]) == (8, 0)
        assert data["jobs"]["queued"] + data["jobs"]["running"] == 8
        assert run_cli("errors", app).stdout == "No job has failed.\n"
        for words in (
            ["rerun", "--failed"],
            ["rerun", "--job", "1"],
            ["cancel"],
            ["clean", "--yes"],
        ):
            result = run_cli(*words, app)
            assert result.exit_code == 3, result.output
            assert f"process {master.pid} is running in {app}" in result.stderr
            assert f"kill -INT {master.pid}" in result.stderr
        assert run_process("run", "app_master.py", cwd=app).returncode == 3
        assert master.poll() is None


def test_status_names_a_job_that_has_been_running_for_long(finished_app: Path) -> None:
    batch = StoredBatch(finished_app)
    status = make_status(9, longest_running=("3", 1000.0))
    command = f"pyboinc output 3{batch.directory_suffix}"
    line = f"  job 3 was sent 9 min 30 s ago and is not back: {command}"
    assert line in status_module.describe(status, batch, 1570.0).splitlines()
    assert "job 3" not in status_module.describe(status, batch, 1050.0)


# status --watch


def make_status(handled: int, **overrides: object) -> BatchStatus:
    """Return the status of a running batch of ten jobs, of which *handled* are handled."""
    defaults: dict[str, object] = {
        "pid": 7,
        "running": True,
        "has_submitted": True,
        "jobs": Counts(total=10, done=handled, queued=10 - handled),
        "handled": handled,
        "quarantined": 0,
    }
    return BatchStatus(**{**defaults, **overrides})  # type: ignore[arg-type]


@pytest.fixture
def watch_pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Make each poll of ``--watch`` find one more job handled, and skip the pauses in between.

    Returns the list of the pauses, in seconds.
    """
    polls = iter(range(11))
    pauses: list[float] = []
    monkeypatch.setattr(status_module, "status_of", lambda batch, now: make_status(next(polls)))
    monkeypatch.setattr(status_module.time, "sleep", pauses.append)
    return pauses


def test_watch_exits_when_all_jobs_are_handled(
    finished_app: Path, watch_pauses: list[float]
) -> None:
    result = run_cli("status", finished_app, "--watch")
    assert result.exit_code == 0
    assert "  10 of 10 handled: 10 done, 0 failed, 0 retries" in result.stdout.splitlines()
    assert len(watch_pauses) == 10
    assert min(watch_pauses) >= status_module.MIN_PERIOD_SECONDS


def test_watch_json_prints_one_line_per_poll(finished_app: Path, watch_pauses: list[float]) -> None:
    result = run_cli("status", finished_app, "--watch", "--json")
    polls = [json.loads(line) for line in result.stdout.splitlines()]
    assert [poll["jobs"]["handled"] for poll in polls] == list(range(11))
    assert [poll["finished"] for poll in polls] == [False] * 10 + [True]


def test_watch_shows_live_display_on_terminal(unfinished_app: Path) -> None:
    terminal, child_end = pty.openpty()
    program = (
        "from pyboinc.master.reporting import progress; from pyboinc.cli import main; "
        "progress.SECONDS_BEFORE_DRAWING = 0; "
        "from pyboinc.cli import status; status.MIN_PERIOD_SECONDS = 0.05; "
        "main(prog_name='pyboinc')"
    )
    environ = {**os.environ, "TERM": "xterm", "COLUMNS": "80", "CI": ""}
    with subprocess.Popen(
        [sys.executable, "-c", program, "status", "--watch"],
        cwd=unfinished_app,
        env=environ,
        stdout=child_end,
        stderr=subprocess.PIPE,
    ) as watch:
        os.close(child_end)
        shown = b""
        while b"so far" not in shown:
            assert select.select([terminal], [], [], 30)[0], shown
            shown += os.read(terminal, 65536)
        watch.send_signal(signal.SIGINT)
        # Keep reading, or the command could block while it writes its final output.
        while select.select([terminal], [], [], 30)[0]:
            try:
                shown += os.read(terminal, 65536)
            except OSError:
                break
        assert watch.wait(30) == 130
        assert watch.stderr is not None
        assert watch.stderr.read() == b""
    os.close(terminal)
    plain = re.sub(rb"\x1b\[[0-9;?]*[a-zA-Z]", b"", shown).decode()
    assert "7 of 8 handled" in plain
    assert "6 done  1 failed  0 running  1 queued" in plain
    assert progress.SECONDS_BEFORE_DRAWING > 0  # the constant that `program` overrides exists


# errors


def test_errors_shows_each_cause_with_the_slaves_own_lines_first(finished_app: Path) -> None:
    result = run_cli("errors", finished_app)
    assert result.exit_code == 1
    lines = result.stdout.splitlines()
    where = os.path.relpath(finished_app)
    assert lines[0] == "1 of 8 jobs can not be done."
    assert lines[2].startswith("1 x json.decoder.JSONDecodeError: Expecting value")
    assert lines[3:5] == [
        "  at app_slave.py, line 7, in <module>",
        '       json.loads("no JSON")',
    ]
    assert "  jobs:    3" in lines
    assert f"  replay:  pyboinc replay 3 {where}" in lines
    assert lines[-1] == f"Fix the cause, then: pyboinc rerun --failed {where}"
    assert re.search(
        rf"  where:   this computer; {platform.system()}.*, Python 3\.\d+.*; at most 2 attempts",
        result.stdout,
    )
    assert "only once" not in result.stdout


def test_errors_all_includes_recovered_failures(finished_app: Path) -> None:
    """Job 5 failed once, with a terminal escape sequence in its message."""
    result = run_cli("errors", finished_app, "--all")
    assert result.exit_code == 1
    assert "1 error was fixed by a retry." in result.stdout
    assert "1 x OSError: only once \\x1b[2J" in result.stdout
    assert "\x1b" not in result.stdout


def test_errors_json_reports_same_data(finished_app: Path) -> None:
    data = json.loads(run_cli("errors", finished_app, "--json").stdout)
    assert (data["directory"], data["failed"], data["tried_again"]) == (str(finished_app), 1, 0)
    assert [cause["jobs"] for cause in data["causes"]] == [[3]]
    assert data["causes"][0]["frames"][0]["line"] == 7
    assert data["causes"][0]["replay"] == f"pyboinc replay 3 {os.path.relpath(finished_app)}"
    assert "retried" not in data
    data = json.loads(run_cli("errors", finished_app, "--json", "--all").stdout)
    assert [cause["jobs"] for cause in data["retried"]] == [[5]]


def test_errors_reports_that_no_job_failed(
    finished_app: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failure report that is invalid or has disappeared is ignored."""
    app = copy_of(finished_app, tmp_path / "app")
    (app / "old" / "1_3.error").write_text("no report")
    result = run_cli("errors", app)
    assert (result.exit_code, result.stdout) == (0, "No job has failed.\n")
    monkeypatch.setattr(
        "pyboinc.cli.common.stored_batch.read_outcome", lambda *_: None
    )  # it was moved
    assert run_cli("errors", app).stdout == "No job has failed.\n"


def test_errors_all_reports_that_no_retry_was_needed(tmp_path: Path) -> None:
    app = make_app(tmp_path / "app", slave=GOOD_SLAVE)
    assert python("app_master.py", cwd=app).returncode == 0
    result = run_cli("errors", app, "--all")
    assert result.exit_code == 0
    assert result.stdout == (
        "No job has failed.\n\nNo finished job needed a retry after an error.\n"
    )
    assert run_cli("status", app).exit_code == 0


GOOD_SLAVE = """\
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(Output(pyboinc_get_input().number ** 2))
"""


# The JOB argument


@pytest.mark.parametrize("reference", ["3", "1_3", "1_3.out", "new/1_3.error", "03"])
def test_a_job_is_named_by_index_name_or_file(reference: str, finished_app: Path) -> None:
    assert StoredBatch(finished_app).find_job(reference) == 3


@pytest.mark.parametrize(
    "reference", ["", "x", "-1", "2_3", "1_", "_3x", "3.5", "\u0663", "8", "1_8"]
)
def test_invalid_job_reference_is_rejected(reference: str, finished_app: Path) -> None:
    with pytest.raises(ConfigurationError, match=r"is not a job of batch 1|there is no job 8"):
        StoredBatch(finished_app).find_job(reference)


def test_read_only_copy_of_a_batch_can_be_inspected(
    finished_app: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # root can write anywhere, so make os.access report what it would for an ordinary user.
    monkeypatch.setattr(os, "access", lambda path, mode: mode != os.W_OK)
    app = copy_of(finished_app, tmp_path / "elsewhere")
    for top, _, names in os.walk(app, topdown=False):
        for name in names:
            os.chmod(Path(top, name), 0o444)
        os.chmod(top, 0o555)
    before = sorted(str(path) for path in app.rglob("*"))
    try:
        assert run_cli("status", app).exit_code == 1
        assert run_cli("errors", app, "--all").exit_code == 1
        assert sorted(str(path) for path in app.rglob("*")) == before
    finally:
        for top, _, _ in os.walk(app):
            os.chmod(top, 0o755)
        shutil.rmtree(app)
