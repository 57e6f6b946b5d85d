"""Each check of ``pyboinc simulate`` finds a bug in a real program, and passes once it is fixed.

The programs come from ``planted_bugs.py``.  There, ``make_program(code)`` gives a slave whose
*code* computes ``output`` from ``number``, and a master that submits the numbers 1 to ``jobs``.
"""

from __future__ import annotations

import re
import shlex
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from pyboinc_simulator.campaign.watchdog import Watchdog
from pyboinc_simulator.checks.running import experiments
from pyboinc_simulator.repository import consent
from runs.cli_apps import run_cli, run_process
from runs.masters import TIMEOUT
from simulations.planted_bugs import (
    BUGS,
    STATE_FILE,
    Bug,
    daytime_zone,
    make_program,
    simulate,
    write_program,
)

from pyboinc import config
from pyboinc.jobs.backend_api.hosts import SIMULATED
from pyboinc.pools.job_sizes import JobSizes


@pytest.fixture
def bug(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Bug]:
    """The bug named by the parameter, with its placeholders OUTSIDE and PORT filled in.

    They refer to a directory and a listening socket that this computer has, but hosts would not.
    """
    if BUGS[request.param].check == "timing":
        monkeypatch.setenv("TZ", daytime_zone())
    (tmp_path / "data").write_text("42")
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = str(server.getsockname()[1])
        yield BUGS[request.param].replace("OUTSIDE", str(tmp_path)).replace("PORT", port)


@pytest.mark.parametrize("bug", BUGS, indirect=True)
def test_check_finds_the_bug_and_can_repeat_it(bug: Bug, tmp_path: Path) -> None:
    report = simulate(write_program(tmp_path, bug.files), "--select", bug.check)
    (finding,) = report["findings"]
    assert (finding["check"], finding["severity"]) == (bug.check, bug.severity), finding
    assert report["passed"] == (bug.severity == "warning")
    assert re.fullmatch(bug.scenario, finding["scenario"]), finding
    assert not bug.line or finding["location"] == bug.location(), finding

    report = simulate(*shlex.split(finding["repeat"])[2:])
    (again,) = report["findings"]
    assert not report["passed"]
    for key in ("check", "severity", "scenario", "location", "cause"):
        assert again[key] == finding[key]


@pytest.mark.parametrize("bug", BUGS, indirect=True)
def test_check_passes_the_fixed_program(bug: Bug, tmp_path: Path) -> None:
    report = simulate(
        write_program(tmp_path, bug.replace(*bug.fix).files), "--select", bug.check, "--strict"
    )
    assert (report["findings"], report["passed"]) == ([], True)
    assert [(check["name"], check["status"]) for check in report["checks"]] == [(bug.check, "ok")]


# ---------------------------------------------------------------- the whole command


def test_plain_command_runs_all_checks_and_is_repeatable(tmp_path: Path) -> None:
    master = write_program(tmp_path, BUGS["checkpoint repeats a step"].files)
    before = {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")}
    first, second = (
        run_cli("simulate", master, "--failure-rate=0.5", "--seed=3") for _ in range(2)
    )
    assert (first.exit_code, first.stdout) == (1, second.stdout)
    assert re.findall(r"(?:error|warning) \[(.*)\]", first.stdout) == ["checkpoint"]
    assert "answer [(1, 3)]" in first.stdout
    assert {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")} == before


def test_harmless_output_causes_no_finding(tmp_path: Path) -> None:
    handler = 'results[job.input] = output; print(len(results), "done, the last on", job.host)'
    end = 'print(results, sum(results.values()), "at", time.time(), random.random())'
    files = make_program(
        "output = number / 10", before="import random", jobs=3, handler=handler, end=end
    )
    report = simulate(write_program(tmp_path, files), "--select=order,master-restart", "--strict")
    assert report["findings"] == []


def test_pool_without_a_seed_passes(tmp_path: Path) -> None:
    text = """\
import random
from pyboinc import Executor
def hits(offset):
    return offset + sum(random.random() < 0.5 for _ in range(1000))
if __name__ == "__main__":
    with Executor() as pool:
        print("mean", sum(pool.map(hits, [random.random() for _ in range(4)])) / 4)
"""
    master = write_program(tmp_path, {"app_master.py": text})
    report = simulate(master, "--select=baseline,faults", "--failure-rate=0.3")
    assert (report["passed"], report["same"]) == (True, True), report


def test_simulated_pool_groups_calls_regardless_of_their_run_time(tmp_path: Path) -> None:
    sizes = JobSizes(config.load(tmp_path, environ={}), lambda: SIMULATED)
    unknown_time: Any = None
    assert sizes.calls_in_job(unknown_time, waiting=4, pending_jobs=0) == 1
    assert sizes.calls_in_job(unknown_time, waiting=20_000, pending_jobs=0) >= 100


def test_calls_that_make_their_own_generator_draw_different_numbers(tmp_path: Path) -> None:
    """The simulator seeds the master's random generators, to make its runs repeatable.

    The pool's calls run in forks of the master, and must not all inherit that seed.
    """
    text = (
        "import random\nfrom pyboinc import Executor\n"
        "def draw(_):\n    return random.Random().random()\n"
        "if __name__ == '__main__':\n    print(len(set(Executor().map(draw, range(2)))))\n"
    )
    report = simulate(write_program(tmp_path, {"app_master.py": text}), "--select=baseline")
    assert (report["findings"], report["answer"]) == ([], ["2"])


SAVES_ITS_START_TIME = """\
step, started = pyboinc_load_checkpoint() or (0, time.time())
for step in range(step, 4):
    now = time.time()
    assert now > started or not step
    if now - started > 300:
        pyboinc_save_checkpoint((step + 1, started))
output = number"""

LOGS_BY_THE_CLOCK = """\
open("progress.log", "w").close()
began = time.time()
for output in range(6):
    if (now := time.time()) - began > 60:
        open("progress.log", "w").close()"""

TWO_POOLS = """\
import random
from pyboinc import ProcessPoolExecutor
def draw():
    return random.random()
if __name__ == "__main__":
    print(len({ProcessPoolExecutor(directory=name).submit(draw).result() for name in "ab"}))
"""


@pytest.mark.parametrize(
    ("check", "files"),
    [
        ("checkpoint", make_program(SAVES_ITS_START_TIME)),
        ("checkpoint", make_program(f"{LOGS_BY_THE_CLOCK}\noutput = round(time.time() - began)")),
        (
            "portability",
            make_program("from numpy import *\nfrom time import *\noutput = gmtime(0)[0]"),
        ),
        (
            "timing",
            make_program(
                before="from datetime import datetime; began = datetime.now()",
                jobs=2,
                end="print(results)\nprint('took', datetime.now() - began)",
            ),
        ),
    ],
    ids=[
        "clock in a checkpoint",
        "duration in the output",
        "star imports",
        "duration by the local clock",
    ],
)
def test_fake_clocks_and_hosts_cause_no_false_finding(
    check: str, files: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if check == "timing":
        monkeypatch.setenv("TZ", daytime_zone())
    report = simulate(write_program(tmp_path, files), "--select", check)
    assert (report["findings"], report["checks"][0]["status"]) == ([], "ok")


def test_two_pools_draw_different_numbers(tmp_path: Path) -> None:
    report = simulate(write_program(tmp_path, {"app_master.py": TWO_POOLS}), "--select=limits")
    assert report["answer"] == ["2"]


def test_job_that_needs_its_masters_server_is_not_portable(tmp_path: Path) -> None:
    files = make_program(
        "socket.create_connection(number).close()\noutput = 1",
        before="import socket; server = socket.create_server(('127.0.0.1', 0))",
    )
    files["app_master.py"] = files["app_master.py"].replace(
        '", number)', '", server.getsockname())'
    )
    (finding,) = simulate(write_program(tmp_path, files), "--select=portability")["findings"]
    assert finding["scenario"] == "job 0 runs on a host with no network"


def test_compare_may_ignore_a_duration(tmp_path: Path) -> None:
    types = "def compare(a, b): return a[0] == b[0]"
    files = make_program("output = number, time.perf_counter()", types, more="quorum=2")
    assert simulate(write_program(tmp_path, files), "--select=validation")["findings"] == []


def test_output_limit_that_the_program_sets_is_checked(tmp_path: Path) -> None:
    files = make_program("output = bytes(950)", more="max_output=1000")
    (finding,) = simulate(write_program(tmp_path, files), "--select=limits")["findings"]
    assert (finding["check"], finding["severity"]) == ("limits", "warning")


def test_job_that_uses_a_unix_signal_is_not_portable(tmp_path: Path) -> None:
    files = make_program("import signal; signal.alarm(0); output = number")
    (finding,) = simulate(write_program(tmp_path, files), "--select=portability")["findings"]
    assert finding["scenario"] == "job 0 runs on a host with Windows"


def test_answer_that_builds_on_an_earlier_run_is_an_error(tmp_path: Path) -> None:
    state = repr(str(tmp_path / "total"))
    (tmp_path / "total").write_text("0")
    handler = f"total = int(open({state}).read()) + output; print(total, file=open({state}, 'w'))"
    files = make_program(handler=handler, end=f"print('total', open({state}).read())")
    (finding,) = simulate(write_program(tmp_path, files), "--select=master-restart")["findings"]
    assert (finding["severity"], finding["location"]) == ("error", "app_master.py:9")


@pytest.mark.parametrize(
    ("scenario", "passes"),
    [
        ("job 0 meets the fault crash, then the master dies after 1 result", True),
        ("job 0 returns a wrong output", False),
        ("job 1 fails", False),
    ],
)
def test_scenario_is_judged_by_the_answer(tmp_path: Path, scenario: str, passes: bool) -> None:
    report = simulate(write_program(tmp_path, make_program(jobs=2)), "--scenario", scenario)
    assert report["passed"] == passes
    assert [finding["scenario"] for finding in report["findings"]] == ([] if passes else [scenario])


def test_keep_flag_saves_the_files_of_master_and_job(tmp_path: Path) -> None:
    files = make_program(STATE_FILE, end="print(results, file=open('answer.txt', 'w'))")
    kept = tmp_path / "kept"
    simulate(write_program(tmp_path, files), "--scenario=job 0 runs alone", "--keep", kept)
    assert {path.read_text() for path in kept.rglob("answer.txt")} == {"{1: 1}\n"}
    assert [path.read_text() for path in kept.rglob("state")] == ["1"]


def test_program_that_handles_a_failed_job_passes_with_a_warning(tmp_path: Path) -> None:
    files = make_program("output = 6 // (number - 2)", jobs=3, more="lambda _: print('failed')")
    report = simulate(
        write_program(tmp_path, files), "--select=baseline,failed-job", "--max-errors=1"
    )
    assert report["passed"]
    assert [check["status"] for check in report["checks"]] == ["warning", "ok"]
    # Job 1 divides by zero even in the baseline, so the check makes another job fail.
    assert report["checks"][1]["exercised"] == ["job 2 fails for good"]


STOPS_MAKING_PROGRESS = """\
from pyboinc import pyboinc_fraction_done
for step in range(1, 10**9):
    pyboinc_fraction_done(min(step, 25) / 100)
    time.sleep(0.1)
"""


def test_default_timeout_counts_from_the_last_progress_of_a_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The short timeout does not apply until the job has begun: starting up may take longer."""
    job_is_running = Watchdog.job_is_running

    def watch_once_begun(
        watchdog: Watchdog, slave: str, seconds: float, fraction_done: float, *rest: float
    ) -> None:
        if fraction_done or seconds > TIMEOUT:
            job_is_running(watchdog, slave, seconds, fraction_done, *rest)

    monkeypatch.setattr(Watchdog, "job_is_running", watch_once_begun)
    monkeypatch.setattr(Watchdog, "master_is_silent", lambda *_: None)
    monkeypatch.setattr(experiments, "DEFAULT_TIMEOUT", 2.0)
    result = run_cli("simulate", write_program(tmp_path, make_program(STOPS_MAKING_PROGRESS)))
    assert result.exit_code == 2
    seconds = re.search(r"app_slave\.py has run for ([\d.]+) s.*longer --timeout", result.stderr)
    assert float(seconds[1]) > 3, result.stderr


WITH_BREAKPOINTS = make_program("breakpoint()\noutput = number", end="breakpoint()\nprint(results)")


@pytest.mark.parametrize(
    ("check", "scenario", "expression"),
    [("order", "job 0 arrives last", "results[1]"), ("baseline", "job 0 runs alone", "number")],
    ids=["master", "slave"],
)
def test_run_of_a_given_scenario_stops_at_a_breakpoint(
    tmp_path: Path, check: str, scenario: str, expression: str
) -> None:
    master = write_program(tmp_path, WITH_BREAKPOINTS)
    flags = ("--select", check, "--scenario", scenario)
    commands = f"p {expression} + 4710\ncontinue\n"
    done = run_process("simulate", master, *flags, cwd=tmp_path, stdin=commands)
    assert done.returncode == 0, done
    assert "(Pdb) 4711" in done.stdout


def test_breakpoint_is_ignored_unless_a_scenario_is_given(tmp_path: Path) -> None:
    flags = ("--select=master-restart,portability", "--strict")
    done = run_process(
        "simulate", write_program(tmp_path, WITH_BREAKPOINTS), *flags, cwd=tmp_path, stdin="quit\n"
    )
    assert done.returncode == 0, done
    assert "Pdb" not in done.stdout + done.stderr


# ---------------------------------------------------------------- bad input


@pytest.mark.parametrize(
    ("files", "timeout", "hint"),
    [
        (make_program(before="time.sleep(600)"), 2, "--timeout"),
        (make_program("time.sleep(600)"), 2, "--timeout"),
        (make_program(before="input()"), 60, "standard input"),
        (make_program(jobs="len(sys.stdin.readlines())"), 60, "standard input"),
    ],
    ids=["endless master", "endless slave", "prompt", "jobs from stdin"],
)
def test_program_that_cannot_be_simulated_gets_one_message(
    tmp_path: Path, files: dict[str, str], timeout: int, hint: str
) -> None:
    result = run_cli("simulate", write_program(tmp_path, files), f"--timeout={timeout}")
    assert (result.exit_code, result.stdout) == (2, "")
    (message,) = result.stderr.removeprefix(f"pyboinc: {consent.WARNING}\n").splitlines()
    assert hint in message


@pytest.mark.parametrize(("is_terminal", "exit_code"), [(False, 2), (True, 0)])
def test_timeout_limits_a_run_that_may_be_debugged_unless_it_has_a_terminal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_terminal: bool, exit_code: int
) -> None:
    def report_a_long_silence(watchdog: Watchdog) -> None:
        watchdog.master_is_silent(601.0, lambda _: "")

    monkeypatch.setattr(Watchdog, "begin_run", report_a_long_silence)
    monkeypatch.setattr("os.isatty", lambda _: is_terminal)
    master = write_program(tmp_path, make_program())
    result = run_cli("simulate", master, "--select=baseline", "--timeout=600")
    assert result.exit_code == exit_code
    assert ("longer --timeout" in result.stderr) == (not is_terminal)
