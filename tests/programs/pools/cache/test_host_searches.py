"""Tests that a host's result is outdated by a file which its call has looked for in vain."""

import sys

import pytest
from pools.served_pools import SERVED, run
from runs.masters import Workdir

SCRIPT = """
import glob
from pathlib import Path
from pyboinc import Pool

def call(path):
    return {}

if __name__ == "__main__":
    with Pool() as pool:
        print(pool.map(call, [Path(f"data/{{name}}.txt") for name in "abc"]))
"""


def program(path, expression, names):
    workdir = Workdir(path, {"fit.py": SCRIPT.format(expression)})
    (workdir / "data").mkdir()
    for name in names:
        (workdir / f"data/{name}.txt").write_text("1")
    return workdir


@pytest.mark.usefixtures("trusted_cache")
def test_call_is_recomputed_once_the_file_in_its_argument_exists(tmp_path):
    workdir = program(tmp_path, "int(path.read_text()) if path.exists() else 0", "ac")
    assert run(workdir, "fit.py").stdout == "[1, 0, 1]\n"
    (workdir / "data/unrelated.txt").write_text("2")
    assert "computed again" not in run(workdir, "fit.py").stderr

    (workdir / "data/b.txt").write_text("2")
    assert run(workdir, "fit.py").stdout == "[1, 2, 1]\n"
    ran = run(workdir, "fit.py")
    assert (ran.stdout, "computed again" in ran.stderr) == ("[1, 2, 1]\n", False)


@pytest.mark.parametrize(
    "expression", ["int(Path(f'{path}.gain').exists())", "len(glob.glob(f'{path}.*'))"]
)
@pytest.mark.usefixtures("trusted_cache")
def test_optional_file_that_is_added_later_is_not_overlooked(tmp_path, expression):
    workdir = program(tmp_path, expression, "abc")
    assert run(workdir, "fit.py").stdout == "[0, 0, 0]\n"
    (workdir / "data/b.txt.gain").write_text("2")
    # The file is sent unasked only if its call is the first of those that are recomputed.
    ran = workdir.run(command=[sys.executable, "fit.py"], environ=SERVED)
    assert "data/b.txt.gain changed" in ran.stderr
    assert (ran.code, ran.stdout) in [
        (0, "[0, 1, 0]\n"),
        (1, ""),
        (2, ""),
    ] or "lacked" in ran.stderr
    assert run(workdir, "fit.py", PYBOINC_INCLUDE="data").stdout == "[0, 1, 0]\n"


@pytest.mark.usefixtures("trusted_cache")
def test_search_that_is_too_long_to_report_gives_a_note_but_keeps_the_results(tmp_path):
    lookups = "any(Path(f'data/{number}.gain').exists() for number in range(500))"
    workdir = program(tmp_path, f"int(path.stem == 'b' and {lookups})", "abc")
    run(workdir, "fit.py")
    (workdir / "data/1_fit.gain").write_text("2")
    stderr = run(workdir, "fit.py").stderr
    assert "computed again" not in stderr
    assert stderr.count("data/1_fit.gain is new") == 1


def test_file_that_is_newer_than_the_archive_is_sent_if_a_call_misses_it(tmp_path):
    workdir = program(tmp_path, "int(path.exists() or Path(f'{path}.gain').exists())", "")
    with open(workdir / "fit.py", "a") as script:
        script.write("        Path('d.gain').touch(); print(pool.apply(call, [Path('d')]))\n")
    assert run(workdir, "fit.py").stdout.splitlines()[-1] == "1"


READS_IN_C = "__import__('ctypes').CDLL(None).open(bytes(path), 0) >= 0"


@pytest.mark.linux
def test_files_in_arguments_are_sent_even_if_that_of_the_first_call_is_missing(tmp_path):
    assert run(program(tmp_path, READS_IN_C, "bc"), "fit.py").stdout == "[False, True, True]\n"


def test_summary_lists_files_in_arguments_even_if_no_call_reads_them(tmp_path):
    stderr = run(program(tmp_path, "path.stem", "abc"), "fit.py").stderr
    assert stderr.count("the files that each call names") == 1
