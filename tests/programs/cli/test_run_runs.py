"""Tests the apps that ``pyboinc init`` writes, and compares ``pyboinc run`` with ``python``.

The quick tests are in ``test_run.py``.
"""

from __future__ import annotations

import os
import signal
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from runs.cli_apps import make_app, python, run_cli, run_process, running_master

from pyboinc.cli import init

# init


def init_small_app(directory: Path) -> None:
    """Run ``pyboinc init``, and edit the master to make two calls instead of a hundred."""
    assert run_cli("init", directory).exit_code == 0
    master = directory / "app_master.py"
    text = master.read_text()
    assert "range(100)" in text
    master.write_text(text.replace("range(100)", "range(2)"))


def test_generated_files_are_ignored_by_git(tmp_path: Path) -> None:
    init_small_app(tmp_path)
    assert python("app_master.py", cwd=tmp_path).returncode == 0
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    command = ["git", "status", "--short"]
    git_status = subprocess.run(
        command, cwd=tmp_path, check=True, capture_output=True, text=True
    ).stdout
    names = {line.removeprefix("?? ") for line in git_status.splitlines()}
    assert names == {*init.APP_FILES, init.TEST_FILE, "pyboinc.toml", ".gitignore"}


def test_init_keeps_existing_gitignore(tmp_path: Path) -> None:
    (tmp_path / ".gitignore").write_text("*.csv\n")
    assert run_cli("init", tmp_path).exit_code == 0
    assert (tmp_path / ".gitignore").read_text() == "*.csv\n"


def test_init_writes_a_pool_that_prints_the_answer(tmp_path: Path) -> None:
    assert "squares.py" in run_cli("init", "--pool", tmp_path).stdout
    assert sorted(os.listdir(tmp_path)) == [".gitignore", "pyboinc.toml", "squares.py"]
    assert python("squares.py", cwd=tmp_path).stdout == f"{init.EXPECTED_ANSWER}\n"


# run

NEW_INTERPRETER = {"PYTHONVERBOSE": ""}
"""Environment variables that make ``python()`` start a real interpreter.

To save time it normally forks a preloaded one, but not if a variable configures Python itself.
"""

PRINTS_ITS_GLOBALS = """\
import __main__, sys
print(sys.argv)
print(sys.path[0])
print(__name__, __file__, __main__.__file__, __spec__, sorted(__builtins__.__dict__) == sorted(
    __import__("builtins").__dict__))
print(__main__.__dict__ is globals())
import pyboinc
import app_types
print(app_types.Input.__name__)
"""


@pytest.mark.parametrize("where", [".", "../.."])
def test_run_sets_argv_path_and_globals_like_python(where: str, tmp_path: Path) -> None:
    app = make_app(tmp_path / "app", master=PRINTS_ITS_GLOBALS)
    cwd = (app / where).resolve()
    program = os.path.relpath(app / "app_master.py", cwd)
    words = [program, "--own", "flag", "-x"]
    expected = python(*words, cwd=cwd, **NEW_INTERPRETER)
    actual = run_process("run", *words, cwd=cwd)
    assert expected.returncode == 0
    assert (actual.returncode, actual.stdout, actual.stderr) == (0, expected.stdout, "")


def test_run_resolves_symlink_for_sys_path(tmp_path: Path) -> None:
    make_app(tmp_path / "app", master=PRINTS_ITS_GLOBALS)
    (tmp_path / "link.py").symlink_to("app/app_master.py")
    expected = python("link.py", cwd=tmp_path, **NEW_INTERPRETER)
    actual = run_process("run", "link.py", cwd=tmp_path)
    assert expected.returncode == 0
    assert actual.stdout == expected.stdout


def test_an_error_in_what_a_program_imports_shows_only_the_users_frames(tmp_path: Path) -> None:
    """The program imports nothing, so it is PyBOINC that imports app_types.py for it."""
    (tmp_path / "app_types.py").write_text("import os\nos.nonsense\n")
    (tmp_path / "own.py").write_text("print('never')\n")
    run = run_process("run", "own.py", cwd=tmp_path)
    assert run.returncode == 1
    assert run.stdout == ""
    assert "app_types.py" in run.stderr
    assert "cli" not in run.stderr
    assert "importlib" not in run.stderr


OWN_FLAGS = """\
import argparse
parser = argparse.ArgumentParser()
parser.add_argument("-n", type=int)
parser.add_argument("--seed", type=int)
parser.add_argument("--hosts")
print(parser.parse_args())
"""


def test_program_receives_flags_that_it_defines(tmp_path: Path) -> None:
    """The program gets its own flags even if PyBOINC has flags with the same names."""
    init_small_app(tmp_path)
    master = tmp_path / "app_master.py"
    master.write_text(OWN_FLAGS + master.read_text())
    flags = ["-n", "5", "--seed", "8", "--hosts", "a.example,b.example"]
    run = python("app_master.py", *flags, cwd=tmp_path)
    assert run.returncode == 0, run.stderr
    assert run.stdout.splitlines()[0] == "Namespace(n=5, seed=8, hosts='a.example,b.example')"
    assert "  seed=8  " in run.stderr
    assert "-n" not in run.stderr
    run = run_process("run", "--seed", "7", "app_master.py", *flags, cwd=tmp_path)
    assert run.stdout.splitlines()[0] == "Namespace(n=5, seed=8, hosts='a.example,b.example')"
    assert "  seed=7  " in run.stderr and "--seed is" not in run.stderr


def test_program_can_import_its_modules_in_safe_path_mode(tmp_path: Path) -> None:
    """With ``python -P``, sys.path has no first entry for ``pyboinc run`` to replace."""
    make_app(tmp_path, master="import pyboinc, app_types, json\nprint(app_types.Input.__name__)\n")
    run = python("-P", "-m", "pyboinc", "run", "app_master.py", cwd=tmp_path)
    assert (run.returncode, run.stdout) == (0, "Input\n"), run.stderr


def test_interrupt_stops_master_and_shows_resume_command(tmp_path: Path) -> None:
    """The jobs have been computed when the master stops, but ``--latency`` delays their results.

    The resumed run must compute each of them again in a clean slot.
    """
    run_cli("init", tmp_path / "app")
    with running_master(tmp_path / "app", "--seed", "3") as master:
        master.send_signal(signal.SIGINT)
        assert master.wait(60) == 130
        assert master.stderr is not None
        stderr = master.stderr.read()
    assert "stopped with 0 of 100 handled; to resume: python app_master.py" in stderr
    assert "Traceback" not in stderr
    shown = run_cli("status", tmp_path / "app")
    assert shown.exit_code == 3
    assert "0 of 100 handled: 0 done, 0 failed, 0 running, 100 queued" in shown.stdout
    run = run_process("run", "app_master.py", cwd=tmp_path / "app")
    assert (run.returncode, run.stdout) == (0, init.EXPECTED_ANSWER + "\n"), run.stderr


def test_files_created_by_init_follow_the_umask(tmp_path: Path) -> None:
    subprocess.run(
        [sys.executable, "-m", "pyboinc", "init", "app"], cwd=tmp_path, check=True, umask=0o027
    )
    for path in (tmp_path / "app").iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == 0o640


IN_A_TERMINAL = """\
import os, pty, sys
sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))
"""


def test_terminal_interrupt_clears_live_display(tmp_path: Path) -> None:
    """After the last escape sequence that erases a line, only the final message may follow."""
    run_cli("init", tmp_path / "app")
    master = [sys.executable, "-m", "pyboinc", "run", "--latency", "60", "app_master.py"]
    with subprocess.Popen(
        [sys.executable, "-c", IN_A_TERMINAL, *master],
        cwd=tmp_path / "app",
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "TERM": "xterm", "COLUMNS": "80", "CI": ""},
        bufsize=0,
    ) as terminal:
        assert terminal.stdin is not None
        assert terminal.stdout is not None
        shown = b""
        while b" so far" not in shown:
            data = terminal.stdout.read(65536)
            assert data, shown
            shown += data
        terminal.stdin.write(b"\x03")
        while data := terminal.stdout.read(65536):
            shown += data
        assert terminal.wait(60) == 130
    last = shown.decode().rsplit("\x1b[2K", 1)[1]
    assert last == "pyboinc: stopped with 0 of 100 handled; to resume: python app_master.py\r\n"
