"""Tests that a master finds its program and job directory, however Python was started."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest
from runs.cli_apps import run_process
from runs.masters import MASTER, Workdir, finish

MASTER_WITH_MAIN_GUARD = MASTER.format(calls=3).replace(
    'pyboinc_master(make_calls, handle_result)\nprint("The answer is", total)',
    """
def main():
    pyboinc_master(make_calls, handle_result, quiet=True)
    print("The answer is", total)

if __name__ == "__main__":
    main()
""",
)

USER_TEST = """
from app_master import main
def test_the_answer(capsys):
    main()
    assert capsys.readouterr().out == "The answer is 5\\n"
"""

PROGRAM = "study/app_master.py"
ADD_STUDY_TO_PATH = "import sys; sys.path[:0] = ['study'];"

LAUNCH_ARGUMENTS = {
    "by a roundabout path": ["study/../study/app_master.py"],
    "under a profiler": ["-m", "cProfile", "-o", "profile", PROGRAM],
    "under a debugger": ["-m", "pdb", "-c", "continue", "-c", "quit", PROGRAM],
    "by runpy": [
        "-c",
        f"{ADD_STUDY_TO_PATH} import runpy; runpy.run_path({PROGRAM!r}, run_name='__main__')",
    ],
    "from -c": ["-c", f"{ADD_STUDY_TO_PATH} import app_master; app_master.main()"],
    "in a test": ["-m", "pytest", "-q", "-p", "no:cacheprovider", "study/test_study.py"],
}


@pytest.mark.parametrize(
    "launch",
    LAUNCH_ARGUMENTS,
)
def test_job_directory_is_program_directory(tmp_path: Path, launch: str) -> None:
    workdir = Workdir(
        tmp_path / "study", {"app_master.py": MASTER_WITH_MAIN_GUARD, "test_study.py": USER_TEST}
    )
    elsewhere = Workdir(tmp_path)
    for name in ("app_types.py", "app_slave.py", "app_master.py"):
        (elsewhere / name).unlink()

    run = elsewhere.run(command=(sys.executable, *LAUNCH_ARGUMENTS[launch]))

    assert run.code == 0, run.stderr
    assert (workdir / "pyboinc_checkpoint").exists()
    assert not (tmp_path / ".pyboinc").exists()
    recorded = json.loads((workdir / ".pyboinc/run.json").read_text())["directory"]
    assert recorded == str(workdir.path)


def test_dash_c_program_is_unchanged_across_hash_seeds(tmp_path: Path) -> None:
    """``python -c`` has no file to compare, and the order of its sets differs between processes."""
    condition = 'if number in {0, "one", "two", "three", "four"}:\n            '
    program = MASTER.format(calls=3).replace("pyboinc_call(", condition + "pyboinc_call(")
    workdir = Workdir(tmp_path)

    for seed in ("1", "2"):
        environ = {"PYTHONHASHSEED": seed}
        run = workdir.run(command=(sys.executable, "-c", program), environ=environ)
        assert run.stdout == "The answer is 0\n", run.stderr
        assert "changed" not in run.stderr


def test_changed_stdin_program_gets_new_result(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path)
    for calls, answer in ((3, 5), (4, 14)):
        (workdir / "app_master.py").write_text(MASTER.format(calls=calls))
        run = finish(workdir.start(command=("sh", "-c", f"{sys.executable} - < app_master.py")))
        assert run.stdout == f"The answer is {answer}\n", run.stderr
    assert "3 of 4 calls were made before" in run.stderr


TWO_PHASE_MASTER = """
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

def calls(*numbers):
    return lambda: [pyboinc_call("app_slave.py", Input(number)) for number in numbers]

values = []
handle_result = lambda output: values.append(output.value)
pyboinc_master(calls(1, 2), handle_result, quiet=True)
pyboinc_master(calls(3), handle_result)
print("The answer is", sum(values))
"""

COMMANDS_WITHOUT_FILE = {
    "from standard input": ("sh", "-c", f"{sys.executable} - < app_master.py"),
    "in a command line": (sys.executable, "-c", TWO_PHASE_MASTER),
}


@pytest.mark.parametrize("launch", COMMANDS_WITHOUT_FILE)
def test_program_without_file_supports_phases(tmp_path: Path, launch: str) -> None:
    workdir = Workdir(tmp_path, {"app_master.py": TWO_PHASE_MASTER})

    for _ in range(2):
        run = finish(workdir.start(command=COMMANDS_WITHOUT_FILE[launch]))
        assert (run.stdout, run.code) == ("The answer is 14\n", 0), run.stderr

    assert (workdir / "pyboinc_checkpoint").read_text().count("jobs: 3") == 1
    assert (
        json.loads(run_process("status", "--json", cwd=workdir.path).stdout)["jobs"]["handled"] == 3
    )


def test_changed_slave_requires_confirmation(tmp_path: Path) -> None:
    """A program without a file has no command to show, so the advice describes it in words."""
    command = COMMANDS_WITHOUT_FILE["in a command line"]
    workdir = Workdir(tmp_path, {"app_master.py": TWO_PHASE_MASTER})
    assert finish(workdir.start(command=command)).code == 0
    slave = workdir / "app_slave.py"
    slave.write_text(slave.read_text().replace("** 2", "** 3"))

    refused = finish(workdir.start(command=command))
    assert refused.code == 4
    assert "  the master's command, with --trust-old-results\n" in refused.stderr
    rerun = run_process("rerun", "--job", "0", cwd=workdir.path).stdout
    advice = (
        "Now run: the master's command, with --trust-old-results\n"
        "  (app_slave.py changed; to recompute the old results too, use --fresh instead)\n"
    )
    assert rerun.endswith(advice)

    accepted = finish(workdir.start(command=command, environ={"PYBOINC_TRUST_OLD_RESULTS": "1"}))
    assert (accepted.stdout, accepted.code) == ("The answer is 14\n", 0), accepted.stderr


PROFILER = """
import sys
del sys.argv[0]
sys.path[0] = "study"
names = {"__name__": "__main__", "__file__": sys.argv[0]}
exec(compile(open(sys.argv[0]).read(), sys.argv[0], "exec"), names)
"""


def test_custom_profiler_is_not_taken_for_program(tmp_path: Path) -> None:
    """The job directory is that of the script which the profiler runs, not the profiler's.

    The script mentions ``--seed`` itself, so PyBOINC must leave that flag in ``sys.argv``.
    """
    workdir = Workdir(tmp_path / "study")
    tool = Workdir(tmp_path, {"profiler.py": PROFILER})
    own_flag = 'import sys; print(sys.argv.index("--seed"))'
    for calls, answer in ((3, 5), (4, 14)):
        (workdir / "app_master.py").write_text(MASTER.format(calls=calls) + own_flag)
        run = tool.run(command=(sys.executable, "profiler.py", PROGRAM, "--seed", "1"))
        assert run.stdout == f"The answer is {answer}\n1\n", run.stderr
    assert (workdir / "pyboinc_checkpoint").exists()
    assert not (tool / ".pyboinc").exists()
