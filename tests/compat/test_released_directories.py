"""Tests that job directories written by earlier releases resume without repeating jobs.

``tests/support/released/make.py`` recorded the directories, using the programs in
``released/programs``.  A release is identified by its commit.  Each slave appends its input to
a log beside the job directory, which shows the tests what was computed.

``Released(commit, name, ...)`` unpacks the recording *name*.  Its ``new_runs()`` are the inputs
that were computed since then, ``inputs()`` are all that were ever computed, and ``printed()`` is
what the program printed when it was recorded.

``had({old: new})`` edits the master's source, and updates its digest in the run record.

These releases kept no record of their runs, so a master makes its calls again.  It continues with
the recorded ones only on request.

Exit code 4 means that the master stopped to ask the user what to do about a change.
"""

from __future__ import annotations

import json
from collections import Counter
from hashlib import sha256
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from released.released_data import (
    BEFORE_FILES,
    COMMITS,
    FIRST,
    LATER,
    WITH_CHECKPOINTS,
    WITH_LABS,
    WITH_THREE_POOLS,
)
from released.released_directory import Released
from runs.cli_apps import python
from runs.masters import Workdir
from servers.served_masters import serve, stop

SQUARES = "The answer is 506\n"

INTERRUPTED_BATCHES = {
    "killed_before_jobs": (12, SQUARES),
    "killed_while_jobs_run": (12, SQUARES),
    "killed_while_results_are_moved": (12, SQUARES),
    "fresh": (12, SQUARES),
    "calls_by_handlers": (12, "The answer is 143627\n"),
    "second_phase": (8, "The first answer is 14\nThe second answer is 980\n"),
}
"""For each recording of an interrupted batch, its final number of jobs and what it prints.

The batch "fresh" was begun with ``--fresh``.
"""

for_first_release = pytest.mark.parametrize("commit", [FIRST])
"""Runs a test only on the first release, which did not record how calls were made."""

for_later_releases = pytest.mark.parametrize("commit", LATER)

POOLS = [(commit, "pool") for commit in WITH_LABS]
POOLS += [
    (commit, name)
    for commit in WITH_THREE_POOLS
    for name in ("futures_pool", "multiprocessing_pool")
]
"""Pairs of a release and the name with which its recordings of one pool class begin.

"pool" stands for ``Executor``.
"""

for_each_pool = pytest.mark.parametrize(("commit", "pool"), POOLS)


@pytest.fixture(params=COMMITS)
def commit(request: pytest.FixtureRequest) -> str:
    """Each release in turn, unless the test parametrizes ``commit`` itself."""
    return str(request.param)


def code_and_stdout(run: CompletedProcess[str]) -> tuple[int, str]:
    """Return a run's exit code and stdout.  Print its stderr, which pytest shows on failure."""
    print(run.stderr)
    return run.returncode, run.stdout


@pytest.mark.parametrize("name", INTERRUPTED_BATCHES)
def test_killed_batch_resumes(commit: str, name: str, tmp_path: Path) -> None:
    jobs, answer = INTERRUPTED_BATCHES[name]
    released = Released(commit, name, tmp_path)
    missing = jobs - released.outcomes()
    assert code_and_stdout(released.run()) == (0, answer)
    again = released.new_runs()
    assert len(again) == len(set(again)) <= missing
    assert len(released.inputs()) == jobs
    assert code_and_stdout(released.run()) == (0, answer)
    assert released.new_runs() == again


@pytest.mark.parametrize("commit", BEFORE_FILES)
def test_batch_resumes_without_previously_included_env_file(commit: str, tmp_path: Path) -> None:
    """The run record is edited to say that the release sent ``.env``, a file with a secret.

    Later releases cannot have written such a record.
    """
    released = Released(commit, "killed_while_jobs_run", tmp_path)
    (released.path / ".env").write_text("PASSWORD=x")
    path = released.path / ".pyboinc/run.json"
    record = json.loads(path.read_text())
    record["include"] = [".e*"]
    record["files"][".env"] = sha256(b"PASSWORD=x").hexdigest()
    path.write_text(json.dumps(record))

    assert code_and_stdout(released.run()) == (0, SQUARES)


def test_random_inputs_are_kept(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "arrays_drawn_at_random", tmp_path)
    run = released.run("--use-old-calls", "--trust-old-results")  # NumPy is newer by now
    numbers = released.inputs()
    assert len(numbers) == 8
    assert code_and_stdout(run) == (0, f"The answer is {sum(map(int, numbers))}\n")


@for_first_release
def test_variables_of_other_inputs_are_not_kept(commit: str, tmp_path: Path) -> None:
    """``make_calls`` runs again and draws other inputs, which give way to the recorded ones.

    What it has stored in ``drawn`` belongs to the discarded inputs, so that must be undone.
    """
    released = Released(commit, "arrays_drawn_at_random", tmp_path)
    released.had(
        {
            "def make_calls():": "drawn = {}\n\ndef make_calls():\n    drawn[0] = 0",
            "pyboinc_master(": "if True: pyboinc_master(",
            "print(": "print(drawn, ",
        }
    )
    for _ in range(2):
        run = released.run("--use-old-calls")
        assert code_and_stdout(run)[0] == 0
        assert run.stdout.startswith("{} ")
    assert len(released.inputs()) == 8


@for_first_release
def test_random_inputs_are_kept_when_some_recur(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "finished", tmp_path)
    released.had({"range(12)": "range(3, 15)"})
    run = released.run("--use-old-calls")
    assert code_and_stdout(run) == (0, SQUARES)
    assert "continuing with the recorded calls, as requested" in run.stderr
    assert released.new_runs() == []


@for_first_release
def test_results_skipped_by_program_are_handled_again(commit: str, tmp_path: Path) -> None:
    """The program makes no calls once a file exists, but its handler still gets all results."""
    released = Released(commit, "finished", tmp_path)
    released.had({"range(12)": "range(0 if __import__('os').path.exists('results') else 12)"})
    (released.path / "results").touch()
    for _ in range(2):
        assert code_and_stdout(released.run("--use-old-calls")) == (0, SQUARES)
    assert released.new_runs() == []


@for_later_releases
@pytest.mark.parametrize("name", ["drawn", "skipping"])
def test_irreproducible_calls_are_kept(commit: str, name: str, tmp_path: Path) -> None:
    """A second run of these programs would make other calls than the recorded ones.

    "drawn" has random inputs, and "skipping" omits the calls whose results it has saved in files.
    """
    released = Released(commit, name, tmp_path)
    for _ in range(2):
        assert code_and_stdout(released.run("--use-old-calls")) == (0, released.printed())
    assert released.new_runs() == []


@for_each_pool
@pytest.mark.parametrize("suffix", ["", "_with_files"])
def test_finished_pool_is_not_recomputed(
    commit: str, pool: str, suffix: str, tmp_path: Path
) -> None:
    """The results contain random text, so recomputing them would change the output."""
    released = Released(commit, pool + suffix, tmp_path)
    assert code_and_stdout(released.run_pool()) == (0, released.printed())


@for_each_pool
def test_results_of_a_finished_pool_load(commit: str, pool: str, tmp_path: Path) -> None:
    reader = (
        "from measure import Sample; import pyboinc; "
        "print({result.as_row()['run'] for result in pyboinc.load_results()})"
    )
    run = python("-c", reader, cwd=Released(commit, pool, tmp_path).path)
    assert (run.stdout, run.stderr) == ("{None}\n", "")


@pytest.mark.parametrize("commit", WITH_THREE_POOLS)
def test_finished_joblib_calls_are_not_recomputed(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "joblib", tmp_path)
    assert code_and_stdout(released.run_pool()) == (0, released.printed())


@pytest.mark.parametrize("commit", WITH_CHECKPOINTS)
@pytest.mark.parametrize("name", ["pool_checkpoints", "pool_checkpoints_on_hosts"])
def test_pool_that_saves_checkpoints_is_not_recomputed(
    commit: str, name: str, tmp_path: Path
) -> None:
    released = Released(commit, name, tmp_path)
    assert code_and_stdout(released.run_pool()) == (0, released.printed())


@pytest.mark.parametrize("commit", WITH_LABS)
def test_pool_restores_deleted_files(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "pool_with_files", tmp_path)
    for number in range(4):
        (released.path / f"sample_{number}.txt").unlink()
    assert code_and_stdout(released.run_pool()) == (0, released.printed())


@for_each_pool
def test_pool_recomputes_after_its_input_file_changed(
    commit: str, pool: str, tmp_path: Path
) -> None:
    released = Released(commit, f"{pool}_with_files", tmp_path)
    (released.path / "factor.txt").write_text("5")
    code, printed = code_and_stdout(released.run_pool(trusts=False))
    assert (code, printed.split()[::2]) == (0, ["0", "5", "10", "15"])


@for_each_pool
def test_killed_pool_resumes(commit: str, pool: str, tmp_path: Path) -> None:
    released = Released(commit, f"{pool}_killed", tmp_path)
    code, printed = code_and_stdout(released.run_pool())
    assert (code, printed.split()[::2]) == (0, [str(number**2) for number in range(10)])
    assert printed.splitlines()[:4] == released.printed().splitlines()


@pytest.mark.parametrize("commit", ["b2cf6ef9"])
def test_pool_recomputes_results_in_the_first_form(commit: str, tmp_path: Path) -> None:
    """This release stored a pool's results in a form that later releases don't reuse."""
    released = Released(commit, "pool", tmp_path)
    before = released.outcomes()
    assert "run its script to recompute it" in released.cli("replay", "3").stderr
    first = released.run(script="measure.py")
    numbers = [
        [line.split()[0] for line in text.splitlines()]
        for text in (first.stdout, released.printed())
    ]
    assert numbers[0] == numbers[1]
    assert released.outcomes() > before


def test_program_with_other_calls_asks(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "finished", tmp_path)
    master = released.path / "app_master.py"
    master.write_text(master.read_text().replace("range(12)", "range(100, 112)"))
    run = released.run()
    assert code_and_stdout(run) == (4, "")
    assert "matches an earlier result" in run.stderr
    assert code_and_stdout(released.run("--use-old-calls")) == (0, SQUARES)


def test_batch_with_quorum_and_faults_resumes(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "quorum_and_faults", tmp_path)
    flags = ("--quorum=2", "--failure-rate=0.3", "--seed=7")
    assert code_and_stdout(released.run(*flags)) == (0, SQUARES)
    assert min(Counter(released._runs()).values()) >= 2


def test_finished_batch_is_not_recomputed(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "finished", tmp_path)
    status = released.cli("status", "--json")
    assert status.returncode == 0
    assert json.loads(status.stdout)["jobs"]["handled"] == 12
    assert released.cli("errors").returncode == 0
    assert code_and_stdout(released.run()) == (0, SQUARES)
    assert released.new_runs() == []
    assert code_and_stdout(released.replay("4")) == (0, "Output(square=16)\n")
    assert code_and_stdout(released.cli("clean", "--yes"))[0] == 0
    left = {path.name for path in released.path.iterdir()} - {"new", "old", "__pycache__"}
    assert left == {
        "app_master.py",
        "app_slave.py",
        "app_types.py",
        "counting.py",
    }


def test_released_program_prints_same_output(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "every_name", tmp_path)
    printed = released.printed()
    assert code_and_stdout(released.run()) == (0, printed)
    assert code_and_stdout(released.cli("clean", "--yes"))[0] == 0
    # Nothing of the release is left now, so one more run covers all that have the same program.
    first = Released(FIRST, "every_name", tmp_path / "first")
    if commit == FIRST or (released.sources(), printed) != (first.sources(), first.printed()):
        assert code_and_stdout(released.run()) == (0, printed)


def test_failed_job_can_be_replayed_and_rerun(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "failed", tmp_path)
    assert released.cli("status").returncode == 1
    errors = released.cli("errors")
    assert errors.returncode == 1
    assert "ValueError: seven again" in errors.stdout
    assert "seven again" in released.cli("output", "7").stdout
    assert released.cli("jobs").stdout.count(" success ") == 11
    replay = released.replay("7")
    assert replay.returncode == 1
    assert "seven again" in replay.stderr
    assert released.run().returncode == 1
    assert released.new_runs() == []
    released.repair()
    assert code_and_stdout(released.cli("rerun", "--failed"))[0] == 0
    # Later releases noted that the slave looked for the file that `repair` creates.
    flags = () if commit in BEFORE_FILES else ("--trust-old-results",)
    assert code_and_stdout(released.run(*flags)) == (0, SQUARES)
    assert released.new_runs() == ["7"]


def test_serve_resumes_killed_batch(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "killed_while_jobs_run", tmp_path)
    server, _ = serve(Workdir(released.path, released.sources()), "--workers=1")
    run = released.run()
    assert code_and_stdout(run) == (0, SQUARES)
    assert f"pyboinc serve, process {server.pid}" in run.stderr
    assert stop(server).code == 0


def test_cancelled_jobs_can_be_rerun(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "cancelled", tmp_path)
    assert released.run().returncode == 1
    assert released.new_runs() == []
    assert code_and_stdout(released.cli("rerun", "--failed"))[0] == 0
    assert code_and_stdout(released.run()) == (0, SQUARES)
    assert len(released.inputs()) == 12


def test_moved_directory_resumes_with_accept_copy(commit: str, tmp_path: Path) -> None:
    released = Released(commit, "finished", tmp_path)
    record = released.path / ".pyboinc/run.json"
    record.write_text(record.read_text().replace(str(tmp_path), "/somewhere/else"))
    assert released.run().returncode == 4
    assert code_and_stdout(released.run("--accept-copy")) == (0, SQUARES)
    assert released.new_runs() == []
