"""Tests that the calls of an ``Executor`` leave the files that they would if they ran in turn.

Each test runs a script whose function has the body that the test supplies.  In that body,
``meet(number)`` waits until the first two calls are both running.  Every attempt at a call appends
its number to ``../calls``, which is outside the project.
"""

from __future__ import annotations

import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest
from runs.masters import Run, Workdir

from pyboinc.pools.local.private_files.project_copy import MAX_COPIED_BYTES

SCRIPT = """
import fcntl, os, shutil, signal, sqlite3, subprocess, time
from pathlib import Path
from pyboinc import Executor

HERE = Path(__file__).resolve().parent

def wait_for(path):
    deadline = time.monotonic() + 60
    while not os.path.exists(path):
        assert time.monotonic() < deadline
        time.sleep(0.01)

def meet(number):
    (HERE.parent / f"arrived {{number}}").touch()
    wait_for(HERE.parent / "arrived 0")
    wait_for(HERE.parent / "arrived 1")

def shell(command, **options):
    return subprocess.check_output(command, shell=True, text=True, **options)

def call(number):
    with open(HERE.parent / "calls", "a") as log:
        print(number, file=log)
    {call}

if __name__ == "__main__":
    {before}
    with Executor(2) as pool:
        futures = [pool.submit(call, number) for number in range({count})]
        {meanwhile}
        print(*(type(f.exception()).__name__ if f.exception() else f.result() for f in futures))
"""

LARGE = f"'x' * {MAX_COPIED_BYTES + 1}"


def workdir_with(
    tmp_path: Path, call: str, before: str = "", count: int = 4, meanwhile: str = ""
) -> Workdir:
    call = call.replace("\n", "\n    ")
    script = SCRIPT.format(call=call, before=before, count=count, meanwhile=meanwhile)
    return Workdir(tmp_path / "job", {"fit.py": script})


def run(workdir: Workdir) -> Run:
    return workdir.run(command=[sys.executable, "fit.py"], environ={"PYBOINC_BACKEND": "local"})


def attempts(tmp_path: Path) -> list[int]:
    return sorted(map(int, (tmp_path / "calls").read_text().split()))


@pytest.mark.parametrize("before", ["", "Path('out').write_text('old')"])
@pytest.mark.parametrize(
    "write",
    [
        "Path('out').write_text(str(number))",
        "Path('in').write_text(str(number)); shell('cat in > out')",
        "os.makedirs('a/.b', exist_ok=True); shell(f'printf {number} > a/.b/c; cp a/.b/c out')",
    ],
)
def test_calls_that_share_a_scratch_file_overlap_and_run_once(
    tmp_path: Path, write: str, before: str
) -> None:
    body = f"{write}\nmeet(number)\nreturn Path('out').read_text()"
    workdir = workdir_with(tmp_path, body, before, count=2)
    result = run(workdir)
    assert result.stdout == "0 1\n", result
    assert attempts(tmp_path) == [0, 1]
    assert (workdir / "out").read_text() in ("0", "1")
    assert os.listdir(workdir / ".pyboinc/copies") == ["lock"]


def test_program_that_overwrites_a_large_old_file_gets_its_own(tmp_path: Path) -> None:
    body = "shell(f'printf {number} > out')\nmeet(number)\nreturn Path('out').read_text()"
    result = run(workdir_with(tmp_path, body, f"Path('out').write_text({LARGE})"))
    assert result.stdout == "0 1 2 3\n", result


def test_calls_read_the_whole_project_and_what_is_above_it(tmp_path: Path) -> None:
    (tmp_path / "above").write_text("a")
    before = f"Path('.rc').write_text('b'); Path('big').write_text({LARGE}); os.symlink('.rc', 'l')"
    body = "return shell('cat ../above .rc l; head -c 1 big'), os.stat('big').st_ino"
    workdir = workdir_with(tmp_path, body, before, count=1)
    assert run(workdir).stdout == f"('abbx', {(workdir / 'big').stat().st_ino})\n"


def test_new_files_above_the_project_are_shared_at_once(tmp_path: Path) -> None:
    body = "Path(f'../at {number}').touch(); wait_for(f'../at {1 - number}')"
    assert run(workdir_with(tmp_path, body, count=2)).stdout == "None None\n"


@pytest.mark.linux
def test_calls_fill_a_shared_array_whatever_the_start_method(tmp_path: Path) -> None:
    before = "import multiprocessing; heights = multiprocessing.Array('i', 2)"
    meanwhile = "[future.result() for future in futures]; print(*heights)"
    workdir = workdir_with(tmp_path, "heights[number] = number + 1", before, 2, meanwhile)
    assert run(workdir).stdout == "1 2\nNone None\n"


UPDATES = {
    "by Python": (
        "Path('table').write_text('0')",
        "old = int(Path('table').read_text())\nPath('table').write_text(str(old + 1))",
    ),
    "if it exists": (
        "",
        (
            "old = int(Path('table').read_text()) if os.path.exists('table') else 0\n"
            "Path('part').write_text(str(old + 1))\nos.replace('part', 'table')"
        ),
    ),
    "by a program": (
        "Path('table').write_text('0')",
        "shell('n=$(cat table); printf $((n + 1)) > table')",
    ),
}
"""Ways to count in one file: the set-up code, and the call's code."""


@pytest.mark.parametrize("kind", UPDATES)
def test_overlapping_updates_are_all_kept(tmp_path: Path, kind: str) -> None:
    before, update = UPDATES[kind]
    workdir = workdir_with(tmp_path, f"{update}\nmeet(number)\nprint('done')", before)
    result = run(workdir)
    assert (workdir / "table").read_text() == "4", result
    assert result.stdout.count("done") == 4
    if before:
        assert "calls of call() change table at the same time" in result.stderr


def test_update_that_programs_have_lost_fails_a_call(tmp_path: Path) -> None:
    body = """
shell('n=$(cat table || echo 0); printf $((n + 1)) > table')
meet(number)
if number in (2, 3):
    (HERE.parent / f"second {number}").touch()
    wait_for(HERE.parent / f"second {5 - number}")
"""
    assert "SlaveError" in run(workdir_with(tmp_path, body)).stdout


@pytest.mark.parametrize("before", ["", "Path('rows').write_text('n\\n')"])
@pytest.mark.parametrize("is_new", ["not os.path.exists('rows')", "file.tell() == 0"])
def test_appends_are_all_kept_below_one_header(tmp_path: Path, before: str, is_new: str) -> None:
    body = f"""
is_new = {is_new.replace("file.tell() == 0", "False")}
with open('rows', 'a') as file:
    file.write('n\\n' * (is_new or {is_new}) + f'{{number}}\\n')
meet(number)
"""
    workdir = workdir_with(tmp_path, body, before)
    result = run(workdir)
    header, *rows = (workdir / "rows").read_text().split()
    assert (header, sorted(rows)) == ("n", ["0", "1", "2", "3"]), result


def test_appends_keep_the_file_that_the_program_has_open(tmp_path: Path) -> None:
    before = "log = open('rows', 'a'); print('first', file=log, flush=True)"
    body = "shell(f'echo {number} >> rows')\nmeet(number)"
    meanwhile = "[future.result() for future in futures]; print('last', file=log, flush=True)"
    workdir = workdir_with(tmp_path, body, before, meanwhile=meanwhile)
    run(workdir)
    assert sorted((workdir / "rows").read_text().split()) == [*"0123", "first", "last"]
    assert attempts(tmp_path) == [0, 1, 2, 3]


@pytest.mark.parametrize(
    "body",
    [
        "(HERE / 'in').write_text(str(number)); return shell('sleep 0.1; cat in')",
        "Path('in').write_text(str(number)); return shell('sleep 0.1; cat in', cwd=HERE)",
        "Path('in').write_text(str(number)); return shell(f'sleep 0.1; cat {HERE}/in')",
        "shell(f'printf {number} > in'); time.sleep(0.1); return (HERE / 'in').read_text()",
    ],
)
def test_absolute_and_relative_paths_lead_to_the_same_file(tmp_path: Path, body: str) -> None:
    result = run(workdir_with(tmp_path, f"meet(number)\n{body}"))
    assert result.stdout == "0 1 2 3\n", result
    assert attempts(tmp_path) == [0, 1, 2, 3]


def test_paths_of_the_copy_become_the_real_ones(tmp_path: Path) -> None:
    body = "Path('note').write_text(os.getcwd())\nprint(os.getcwd())\nreturn [Path.cwd()][0]"
    workdir = workdir_with(tmp_path, body, count=1)
    real = os.path.realpath(workdir / "")
    assert run(workdir).stdout == f"{real}\n{real}\n"
    assert (workdir / "note").read_text() == real


@pytest.mark.parametrize("before", ["", "sqlite3.connect('db').execute('create table t (n)')"])
def test_database_gets_each_row_once(tmp_path: Path, before: str) -> None:
    body = """
meet(number)
with sqlite3.connect('db') as database:
    database.execute('create table if not exists t (n)')
    database.execute('insert into t values (?)', [number])
database.close()
"""
    workdir = workdir_with(tmp_path, body, before)
    result = run(workdir)
    with closing(sqlite3.connect(workdir / "db")) as database:
        assert sorted(database.execute("select n from t")) == [(0,), (1,), (2,), (3,)], result


def test_what_a_call_removes_is_removed(tmp_path: Path) -> None:
    before = "os.makedirs('tree/a'); [Path(name).touch() for name in ('tree/a/b', 'c', 'd')]"
    body = "shutil.rmtree('tree')\nos.rename('c', 'e')\nshell('rm d')"
    workdir = workdir_with(tmp_path, body, before, count=1)
    run(workdir)
    assert {"tree", "c", "d", "e"} & set(os.listdir(workdir / "")) == {"e"}


def test_deleting_the_copy_removes_no_real_file(tmp_path: Path) -> None:
    body = "if 'copies' in os.getcwd(): shell('rm data')"
    workdir = workdir_with(tmp_path, body, "Path('data').touch()", count=1)
    assert run(workdir).stdout == "None\n"
    assert (workdir / "data").exists()


@pytest.mark.parametrize("before", ["", "Path('log').touch()"])
def test_first_appends_of_a_shell_are_all_kept(tmp_path: Path, before: str) -> None:
    workdir = workdir_with(tmp_path, "shell(f'echo {number} >> log')\nmeet(number)", before, 2)
    assert run(workdir).code == 0
    assert sorted((workdir / "log").read_text().split()) == ["0", "1"]
    assert attempts(tmp_path) == [0, 1]


@pytest.mark.parametrize(
    ("path", "ending", "printed"),
    [
        ("HERE / 'scratch.h5'", "", "SlaveError SlaveError\n"),
        ("HERE / 'scratch.h5'", "with suppress(OSError): os.remove(path)", "SlaveError"),
        ("'scratch.h5'", "", "None None\n"),
        ("HERE / f'{number}.h5'", "", "None None\n"),
        ("HERE / f'run{number}' / 'scratch.h5'", "", "None None\n"),
    ],
)
def test_call_fails_if_c_code_shares_a_scratch_file(
    tmp_path: Path, path: str, ending: str, printed: str
) -> None:
    body = f"""
import ctypes
from contextlib import suppress
path = {path}
meet(number)
time.sleep(0.02)  # past the tick of the clock in which the call began
file = ctypes.CDLL(None).creat(os.fsencode(path), 0o600)
os.write(file, bytes([0, number]))
os.close(file)
{ending}
"""
    result = run(workdir_with(tmp_path, body, "os.mkdir('run0'); os.mkdir('run1')", count=2))
    assert printed in result.stdout, result


def test_running_call_sees_a_stop_file(tmp_path: Path) -> None:
    meanwhile = "wait_for('../calls'); Path('stop').touch()"
    workdir = workdir_with(tmp_path, "wait_for('stop')\nreturn 1", count=1, meanwhile=meanwhile)
    assert run(workdir).stdout == "1\n"


def test_call_resumes_from_its_files_after_a_crash(tmp_path: Path) -> None:
    body = """
if not os.path.exists('restart'):
    Path('restart').write_text('7')
    os.kill(os.getpid(), signal.SIGKILL)
return Path('restart').read_text()
"""
    result = run(workdir_with(tmp_path, body, count=1))
    assert result.stdout == "7\n", result


def test_files_of_a_crashed_call_reach_no_other_call(tmp_path: Path) -> None:
    body = """
meet(number)
if os.path.exists('restart'):
    return f'{Path("restart").read_text()}{os.remove("restart") or ""}'
if number == 0:
    Path('restart').write_text('own')
    os.kill(os.getpid(), signal.SIGKILL)
return 'none'
"""
    result = run(workdir_with(tmp_path, body, count=6))
    assert result.stdout == "own none none none none none\n", result


@pytest.mark.parametrize(
    "solve",
    [
        "shell(str(HERE / 'solver'))",
        "Path('deck').write_text(str(HERE / 'in')); shell('sleep 0.2; cat $(cat deck) > out')",
        "out = Path('out').resolve(); shell(f'sleep 0.2; cat {HERE}/in > {out}')",
    ],
)
def test_program_that_finds_the_real_files_gets_its_own_input(tmp_path: Path, solve: str) -> None:
    solver = '#!/bin/sh\ncd "$(dirname "$0")"; sleep 0.2; cat in > out'
    before = f"Path('solver').write_text({solver!r}); os.chmod('solver', 0o700)"
    body = (
        f"Path('in').write_text(str(number))\nmeet(number)\n{solve}\nreturn Path('out').read_text()"
    )
    result = run(workdir_with(tmp_path, body, before))
    assert result.stdout == "0 1 2 3\n", result


def test_programs_that_create_a_log_at_once_keep_all_lines(tmp_path: Path) -> None:
    body = """
shell(f'echo {number} | tee -a log')
meet(number)
if number > 1:  # both workers make a second call
    (HERE.parent / f'again {number}').touch()
    wait_for(HERE.parent / f'again {5 - number}')
"""
    workdir = workdir_with(tmp_path, body)
    assert run(workdir).code == 0
    assert sorted((workdir / "log").read_text().split()) == ["0", "1", "2", "3"]


def test_files_above_the_project_can_be_moved(tmp_path: Path) -> None:
    (tmp_path / "0").write_text("a")
    (tmp_path / "1").write_text("b")
    body = "Path('../new').write_text('c'); os.replace('../new', '../1')"
    body = f"if number == 0: shutil.move('../0', '0')\nelse: {body}"
    workdir = workdir_with(tmp_path, body, count=2)
    assert run(workdir).stdout == "None None\n"
    assert ((workdir / "0").read_text(), (tmp_path / "1").read_text()) == ("a", "c")


@pytest.mark.parametrize("before", ["", "Path('log').write_text('0\\n')"])
def test_log_that_stays_open_gets_the_lines_of_all_calls(tmp_path: Path, before: str) -> None:
    body = "import logging; logging.basicConfig(filename='log', format='%(message)s')"
    workdir = workdir_with(tmp_path, f"{body}\nlogging.error(number)\nmeet(number)", before, 8)
    assert run(workdir).code == 0
    assert set((workdir / "log").read_text().split()) == set("01234567")


@pytest.mark.parametrize(
    ("use", "name", "text"),
    [
        ("print(1, file=open('t', 'a'), flush=True)", "t", "new1\n"),
        ("os.rename('t', 'u')", "u", "new"),
    ],
)
def test_call_does_not_undo_what_the_program_writes_meanwhile(
    tmp_path: Path, use: str, name: str, text: str
) -> None:
    meanwhile = "wait_for('../arrived 0'); Path('t').write_text('new'); meet(1)"
    workdir = workdir_with(tmp_path, f"{use}\nmeet(0)", "Path('t').write_text('old')", 1, meanwhile)
    assert run(workdir).stdout == "None\n"
    assert (workdir / name).read_text() == text


def test_program_appends_to_a_large_file_once(tmp_path: Path) -> None:
    body = "shell(f'printf {number} >> log')\nmeet(number)"
    workdir = workdir_with(tmp_path, body, f"Path('log').write_text({LARGE})")
    assert run(workdir).code == 0
    assert sorted((workdir / "log").read_text().strip("x")) == ["0", "1", "2", "3"]


def test_project_that_is_too_large_is_not_copied(tmp_path: Path) -> None:
    before = "from pyboinc.pools.local.private_files import project_copy as p; p.MAX_ENTRIES = 1"
    body = "Path('out').write_text(str(number))\nreturn shell('sleep 0.1; cat out')"
    result = run(workdir_with(tmp_path, body, before))
    assert result.stdout == "0 1 2 3\n", result
    assert "so they run one at a time" in result.stderr
