"""Tests ``pyboinc init``, and that ``pyboinc run`` runs a program just as ``python`` does."""

from __future__ import annotations

import re
import signal
import sys
from pathlib import Path

import pytest
from runs.cli_apps import MASTER, make_app, python, run_cli, run_process

from pyboinc import config
from pyboinc.cli import init


def test_init_prints_next_steps(tmp_path: Path) -> None:
    result = run_cli("init", tmp_path / "app")
    assert result.exit_code == 0
    assert f"cd {tmp_path / 'app'}" in result.stdout
    assert "app_master.py" in result.stdout


def test_init_in_current_directory_omits_cd_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    result = run_cli("init", ".")
    assert result.exit_code == 0
    assert "cd " not in result.stdout
    names = {path.name for path in tmp_path.iterdir()}
    assert names == {*init.APP_FILES, init.TEST_FILE, "pyboinc.toml", ".gitignore"}


@pytest.mark.parametrize("name", [*init.APP_FILES, config.FILE_NAME])
def test_init_never_overwrites_files(name: str, tmp_path: Path) -> None:
    (tmp_path / name).symlink_to("nowhere")
    result = run_cli("init", tmp_path)
    assert result.exit_code == 2
    assert f"{tmp_path / name} already exists" in result.stderr
    assert [path.name for path in tmp_path.iterdir()] == [name]


def test_init_reports_file_in_place_of_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    result = run_cli("init", tmp_path / "file" / "app")
    assert result.exit_code == 2
    assert "cannot make the directory" in result.stderr


def test_settings_template_is_short_and_sets_nothing(tmp_path: Path) -> None:
    text = init.settings_file()
    (tmp_path / config.FILE_NAME).write_text(text)
    assert {row.origin for row in config.load(tmp_path, environ={}).describe()} == {"default"}
    assert len(text.splitlines()) <= 12
    assert max(map(len, text.splitlines())) <= 95


@pytest.mark.parametrize("name", re.findall(r"^# (\w+) = ", init.settings_file(), re.MULTILINE))
def test_each_commented_setting_can_be_switched_on(name: str, tmp_path: Path) -> None:
    text = init.settings_file().replace(f"# {name} = ", f"{name} = ")
    (tmp_path / config.FILE_NAME).write_text(text)
    assert config.load(tmp_path, environ={}).origin(name) == config.FILE_NAME


# run

NEW_INTERPRETER = {"PYTHONVERBOSE": ""}
"""Environment variables that make ``python()`` start a real interpreter.

To save time it normally forks a preloaded one, but not if a variable configures Python itself.
"""


@pytest.mark.parametrize(
    "ending",
    [
        "raise SystemExit(7)",
        "raise SystemExit('a last word')",
        "def deep():\n    1 / 0\ndeep()",
        "import app_missing",
        "raise KeyboardInterrupt",
    ],
)
def test_run_matches_python_exit_code_and_output(ending: str, tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(f"import os, sys, pyboinc\nprint('began')\n{ending}\n")
    expected = python("own.py", cwd=tmp_path, **NEW_INTERPRETER)
    actual = run_process("run", "own.py", cwd=tmp_path)
    # A shell shows 130 for a death by SIGINT, which is how python itself ends.
    code = 130 if expected.returncode == -signal.SIGINT else expected.returncode
    text = expected.stderr.replace('"own.py"', f'"{tmp_path / "own.py"}"')
    assert (actual.returncode, actual.stdout) == (code, expected.stdout)
    assert actual.stderr.replace('"own.py"', f'"{tmp_path / "own.py"}"') == text


@pytest.mark.parametrize(
    ("program", "hint"),
    [
        ("app_mister.py", "did you mean app_master.py?"),
        ("sqaures", "did you mean squares?"),
        ("quite_different", "pyboinc init DIR"),
        ("app", "app/app_master.py"),
        ("empty", "name the program: a file"),
        ("broken.py", "broken.py, line 2: not valid Python"),
    ],
)
def test_run_explains_invalid_program_argument(
    program: str, hint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_app(tmp_path)
    make_app(tmp_path / "app")
    make_app(tmp_path / "squares")
    (tmp_path / "empty").mkdir()
    (tmp_path / "broken.py").write_text("import pyboinc\nprint(\n")
    monkeypatch.chdir(tmp_path)
    # `pyboinc run` changes these three in this process; monkeypatch restores them afterwards.
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "argv", sys.argv)
    monkeypatch.setitem(sys.modules, "__main__", sys.modules["__main__"])
    result = run_cli("run", program)
    assert result.exit_code == 2
    assert hint in result.stderr


def test_run_reports_unreadable_program(tmp_path: Path) -> None:
    loop = tmp_path / "loop.py"
    loop.symlink_to("loop.py")
    result = run_cli("run", loop)
    assert result.exit_code == 2
    assert "loop.py" in result.stderr
    assert "Traceback" not in result.stderr


SHOWS_SETTINGS = """\
import sys
from pathlib import Path
from pyboinc import config
found = config.load(Path("."), argv=config.original_arguments())
for name in ("seed", "fault", "fresh", "include", "quiet"):
    print(name, getattr(found, name), found.origin(name))
print(sys.argv[1:])
"""


def test_flags_before_program_are_not_passed_to_it(tmp_path: Path) -> None:
    """The program prints each setting with its value and its origin, and then its own arguments."""
    (tmp_path / "own.py").write_text(SHOWS_SETTINGS)
    flags = ["--seed", "7", "--fault", "crash=0.1", "--fault", "late=0.2", "--fresh"]
    run = run_process(
        "run", *flags, "--include", "a.csv", "own.py", "file", cwd=tmp_path, PYBOINC_SEED="5"
    )
    assert run.returncode == 0, run.stderr
    assert run.stdout.splitlines() == [
        "seed 7 --seed",
        "fault {<FaultKind.CRASH: 'crash'>: 0.1, <FaultKind.LATE: 'late'>: 0.2} --fault",
        "fresh True --fresh",
        "include ('a.csv',) --include",
        "quiet False default",
        "['file']",
    ]


def test_a_flag_after_the_program_wins(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(SHOWS_SETTINGS)
    run = run_process("run", "--seed", "7", "own.py", "--seed", "8", cwd=tmp_path)
    assert run.stdout.splitlines()[0] == "seed 8 --seed"
    assert run.stdout.splitlines()[-1] == "[]"  # the flag is removed from sys.argv


@pytest.mark.parametrize(
    ("neighbour", "line", "remaining_arguments"),
    [
        ("test_own.py", "run('own.py', '--seed=7')", []),
        ("worker.py", "subprocess.run(['tool', '--seed', '7'])", []),
        ("options.py", "parser.add_argument('--seed')", ["--seed=7"]),
        ("options/flags.py", "parser.add_argument('--seed')", ["--seed=7"]),
    ],
)
def test_sibling_module_flags_count_only_if_imported(
    neighbour: str, line: str, remaining_arguments: list[str], tmp_path: Path
) -> None:
    """The program keeps ``--seed`` only if it, or a module that it imports, defines that flag."""
    (tmp_path / "options").mkdir()
    (tmp_path / "options" / "__init__.py").write_text("from options import flags\n")
    (tmp_path / neighbour).write_text(f"def later():\n    {line}\n")
    program = """\
from pyboinc import pyboinc_master  # test_own.py tests this
import sys
print(sys.argv[1:])
slave = "worker.py"
import reading
"""
    (tmp_path / "own.py").write_text(program)
    (tmp_path / "reading.py").write_text("def read():\n    import options\n")
    assert python("own.py", "--seed=7", cwd=tmp_path).stdout == f"{remaining_arguments}\n"
    assert (
        run_process("run", "own.py", "--seed=7", cwd=tmp_path).stdout == f"{remaining_arguments}\n"
    )


@pytest.mark.parametrize("words", [("--seed", "7", "--help"), ("-h",)])
def test_help_after_a_program_runs_nothing(tmp_path: Path, words: tuple[str, ...]) -> None:
    make_app(tmp_path, master=MASTER + "print('more')\n")
    before = sorted(tmp_path.iterdir())
    for run in (
        python("app_master.py", *words, cwd=tmp_path, PYTHONDONTWRITEBYTECODE="1"),
        run_process("run", "app_master.py", *words, cwd=tmp_path, PYTHONDONTWRITEBYTECODE="1"),
    ):
        assert (run.returncode, run.stdout) == (0, config.usage("app_master.py") + "\n"), run.stderr
        assert sorted(tmp_path.iterdir()) == before


PRINTS_INJECTED_NAMES = (
    "print(pyboinc_call.__name__, Input.__name__, 'hidden' in globals(), '_private' in globals())"
)


@pytest.mark.parametrize(
    ("exported", "hidden"), [("", True), ("__all__ = ['Input', '_private']\n", False)]
)
def test_run_injects_names_into_program_without_imports(
    exported: str, hidden: bool, tmp_path: Path
) -> None:
    types = f"{exported}class Input: pass\nhidden = _private = 1\n"
    (tmp_path / "app_types.py").write_text(types)
    (tmp_path / "own.py").write_text(PRINTS_INJECTED_NAMES)
    run = run_process("run", "own.py", cwd=tmp_path)
    assert run.stdout == f"pyboinc_call Input {hidden} {not hidden}\n", run.stderr


def test_run_injects_nothing_if_program_imports_pyboinc(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text("import os, pyboinc\nprint('pyboinc_call' in globals())\n")
    assert run_process("run", "own.py", cwd=tmp_path).stdout == "False\n"
    (tmp_path / "own.py").write_text("print('pyboinc_call' in globals())\n")
    assert run_process("run", "own.py", cwd=tmp_path).stdout == "True\n"


@pytest.mark.parametrize(
    ("settings", "words", "flags"),
    [
        ("", "serve app_master.py 3", " 3 --serve=127.0.0.1:0"),
        ("", "run app_master.py --serve localhost:0 --seed 3", " --serve=localhost:0"),
        ("serve = 'localhost:0'", "serve app_master.py", ""),
    ],
)
def test_interrupted_serve_shows_restart_command(
    settings: str, words: str, flags: str, tmp_path: Path
) -> None:
    interrupting_code = (
        "import os, signal\nmake_calls = lambda: os.kill(os.getpid(), signal.SIGINT)\n"
    )
    make_app(tmp_path, master=f"{interrupting_code}pyboinc_master(make_calls, print)\n")
    (tmp_path / "pyboinc.toml").write_text(settings)
    run = run_process(*words.split(), cwd=tmp_path)
    assert run.returncode == 130
    assert f"run pyboinc run app_master.py{flags} to start" in run.stderr
