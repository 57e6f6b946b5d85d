"""Tests that hosts follow the files that a pool's program adds and removes between its rounds."""

from textwrap import indent

import pytest
from pools.served_pools import run
from runs.masters import Workdir

SCRIPT = """
import glob, os, shutil, subprocess
from pathlib import Path
from pyboinc import Pool

def write(name, size=1):
    Path("data", name).parent.mkdir(parents=True, exist_ok=True)
    Path("data", name).write_text("x" * size)

def count(pattern, round=0):
    return {count}

if __name__ == "__main__":
    shutil.rmtree("data", ignore_errors=True)
    write("first")
    with Pool() as pool:
{rounds}
"""
IN_PYTHON = "len(glob.glob(f'data/{pattern}'))"
IN_SHELL = "int(subprocess.getoutput(f'ls data/{pattern} 2>/dev/null | wc -l'))"


def program(path, rounds, count=IN_PYTHON):
    return Workdir(path, {"fit.py": SCRIPT.format(count=count, rounds=indent(rounds, " " * 8))})


def around(change):
    return f"print(pool.apply(count, ['*', 1]))\n{change}\nprint(pool.apply(count, ['*', 2]))"


@pytest.mark.parametrize(
    ("count", "size", "archives"),
    [
        pytest.param(IN_PYTHON, 1, 1, id="glob"),
        pytest.param(IN_SHELL, 1, 1, id="shell"),
        pytest.param(IN_SHELL, 2_000_000, 2, id="large"),
    ],
)
def test_file_that_the_program_adds_reaches_later_calls(tmp_path, count, size, archives):
    workdir = program(tmp_path, around(f"write('second', {size})"), count)
    ran = run(workdir, "fit.py", PYBOINC_INCLUDE="data")
    assert ran.stdout == "1\n2\n"
    assert "may be wrong" not in ran.stderr
    assert ran.stderr.count("takes this to") == archives

    ran = run(workdir, "fit.py", PYBOINC_INCLUDE="data")
    assert (ran.stdout, "are recomputed" in ran.stderr) == ("1\n2\n", False)


@pytest.mark.parametrize("environ", [{"PYBOINC_INCLUDE": "data"}, {}], ids=["included", "read"])
def test_file_that_the_program_removes_is_gone_for_later_calls(tmp_path, environ):
    count = "sum(len(path.read_text()) for path in Path('data').glob(pattern))"
    workdir = program(tmp_path, "write('second')\n" + around("os.remove('data/second')"), count)
    assert run(workdir, "fit.py", **environ).stdout == "2\n1\n"


def test_added_program_stays_executable(tmp_path):
    count = "sum(os.access(path, os.X_OK) for path in glob.glob('data/*'))"
    workdir = program(tmp_path, around("write('tool'); os.chmod('data/tool', 0o755)"), count)
    assert run(workdir, "fit.py", PYBOINC_INCLUDE="data").stdout == "0\n1\n"


def test_cached_later_round_is_outdated_by_a_file_that_the_program_now_adds(tmp_path):
    for names, expected in (("a", "1\n2\n"), ("ab", "1\n3\n"), ("b", "1\n2\n")):
        workdir = program(tmp_path, around(f"for name in {names!r}: write(name)"), IN_SHELL)
        assert run(workdir, "fit.py", PYBOINC_INCLUDE="data").stdout == expected


def test_program_goes_on_with_a_warning_if_the_change_cannot_be_sent(tmp_path):
    workdir = program(tmp_path, around("os.remove('data/first')"), "round")
    ran = run(workdir, "fit.py", "--quiet", PYBOINC_INCLUDE="data")
    assert ran.stdout == "1\n2\n"
    assert "hosts keep the earlier files of count()" in ran.stderr
    assert "include 'data' matches no file" in ran.stderr


PIPELINE = """
pool.map(write, [f"b/{name}" for name in NAMES])
print(pool.map(count, ["a/*", "b/*", "first"]))
"""


@pytest.mark.parametrize("count", [IN_PYTHON, IN_SHELL], ids=["glob", "shell"])
@pytest.mark.usefixtures("trusted_cache")
def test_later_stage_is_recomputed_when_an_earlier_one_returns_more_files(tmp_path, count):
    for names in ("x", "xy", "xy"):
        workdir = program(tmp_path, PIPELINE.replace("NAMES", repr(names)), count)
        ran = run(workdir, "fit.py", PYBOINC_INCLUDE="data", PYBOINC_OUTPUTS="data/")
        assert ran.stdout == f"[0, {len(names)}, 1]\n"


def test_untried_call_gets_the_returned_files_that_it_has_lacked(tmp_path):
    # With so many calls, the one that finds files is not among those that are tried.
    rounds = "pool.map(write, ['b/x'])\nprint(sum(pool.map(count, ['a', 'b/*'] + ['c'] * 99)))"
    workdir = program(tmp_path, rounds)
    ran = run(workdir, "fit.py", PYBOINC_OUTPUTS="data/")
    assert (ran.stdout, "host that lacked" in ran.stderr) == ("1\n", False)


@pytest.mark.linux
def test_new_archive_keeps_the_files_that_its_own_first_call_does_not_read(tmp_path):
    count = "len(subprocess.getoutput(f'cat data/{pattern} 2>/dev/null'))"
    rounds = """
write("table", 10)
print(pool.apply(count, ["*"]))
pool.apply(count, ["none", "data/table"])
os.remove("data/first")
print(pool.apply(count, ["none"]), pool.apply(count, ["table"]))
"""
    assert run(program(tmp_path, rounds, count), "fit.py").stdout == "11\n0 10\n"


@pytest.mark.usefixtures("trusted_cache")
def test_inputs_of_later_rounds_do_not_outdate_earlier_ones_in_the_next_run(tmp_path):
    rounds = "for name in 'abc': write(name); print(pool.apply(count, [name]))"
    workdir = program(tmp_path, rounds, "len(Path('data', pattern).read_text())")
    script = workdir / "fit.py"
    script.write_text(script.read_text().replace("shutil.rmtree", "# shutil.rmtree"))
    for _ in range(3):
        assert run(workdir, "fit.py", PYBOINC_INCLUDE="data").stdout == "1\n1\n1\n"
        assert len(list(tmp_path.glob("old/*"))) == 3

    (workdir / "data/by hand").touch()
    assert "matches new files" in run(workdir, "fit.py", PYBOINC_INCLUDE="data").stderr


def test_run_says_that_the_initializer_sees_a_changed_file(tmp_path):
    workdir = program(tmp_path, around("write('first', 2)"))
    script = workdir / "fit.py"
    script.write_text(script.read_text().replace("Pool()", "Pool(1, count, ['*'])"))
    stderr = run(workdir, "fit.py", PYBOINC_INCLUDE="data").stderr
    assert stderr.count("data/first has changed, and each job of count() runs the init") == 1
