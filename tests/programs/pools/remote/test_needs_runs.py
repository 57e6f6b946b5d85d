"""Tests in real runs that public hosts get fewer files than private ones.

The quick tests are in ``test_needs.py``.
"""

from __future__ import annotations

import json
import re
import tomllib

import pytest
from pools.pool_files import script
from pools.served_pools import run
from runs.masters import Workdir


def with_data(path, body, arguments="range(3)"):
    workdir = script(path, body, arguments=arguments)
    (workdir / "data").mkdir()
    for name in ("iron", "tin", "zinc", "token"):
        (workdir / f"data/{name}.json").write_text(f"content of {name}")
    return workdir


def files_sent(workdir):
    files = (path for path in (workdir / ".pyboinc").rglob("*") if path.is_file())
    stored = b"".join(path.read_bytes() for path in files)
    return {path.stem for path in (workdir / "data").iterdir() if path.read_bytes() in stored}


READS = "return len(Path(f'data/{argument}.json').read_text())"
LISTS = "return len(list(Path('data').glob('*n?.json')))"
TESTS_ENTRIES = "return len(min(filter(Path.is_file, Path('data').iterdir())).read_text())"
PUBLIC = {"PYBOINC_PUBLIC_HOSTS": "yes"}


@pytest.mark.parametrize(
    ("body", "sent"),
    [(READS, {"iron", "tin"}), (LISTS, {"zinc"}), (TESTS_ENTRIES, {"iron", "tin", "zinc"})],
    ids=["read", "listed", "only tested"],
)
def test_private_hosts_get_the_files_that_a_call_has_looked_for(tmp_path, body, sent):
    workdir = with_data(tmp_path, body, ["iron", "tin"])
    run(workdir, "fit.py")
    assert files_sent(workdir) == sent


@pytest.mark.parametrize(
    ("body", "names"),
    [
        pytest.param(READS, ["iron"], id="read"),
        pytest.param(LISTS, ["zinc"], id="listed"),
        pytest.param("return os.path.exists('data/tin.json')", ["tin"], id="tested by name"),
    ],
)
def test_public_hosts_get_no_file_until_it_is_named(tmp_path, body, names):
    workdir = with_data(tmp_path, body, ["iron"])
    ran = run(workdir, "fit.py", code=2, **PUBLIC)
    assert files_sent(workdir) == set()
    line = f"include = {json.dumps([f'data/{name}.json' for name in names])}"
    assert f"\n    {line}\n" in ran.stderr

    (workdir / "pyboinc.toml").write_text(line)
    run(workdir, "fit.py", **PUBLIC)
    assert files_sent(workdir) == set(names)


@pytest.mark.parametrize(
    ("action", "line", "job_count"),
    [
        ("len(open('grid.txt').read())", 'include = ["grid.txt"]', 3),
        ("Path('fit1.txt').write_text('abc')", 'outputs = ["fit*.txt"]', 2),
    ],
)
def test_finished_calls_are_kept_until_the_line_is_added(tmp_path, action, line, job_count):
    body = f"return {action} if argument else 0"
    workdir = script(tmp_path, body, "", arguments="[0]")
    with open(workdir / "fit.py", "a") as file:
        file.write("        print(pool.submit(call, 1).result())")
    (workdir / "grid.txt").write_text("abc")
    assert f"\n    {line}\n" in run(workdir, "fit.py", code=2, **PUBLIC).stderr
    assert not (workdir / "fit1.txt").exists()

    (workdir / "pyboinc.toml").write_text(line)
    assert run(workdir, "fit.py", **PUBLIC).stdout == "[0]\n3\n"
    assert (workdir / "fit1.txt").exists() is line.startswith("outputs")
    assert len(list(tmp_path.glob("old/*"))) == job_count


def follow_advice(workdir):
    """Add the lines that each run prints, until one succeeds; return the final settings."""
    lines = {}
    for _ in range(4):
        ran = run(workdir, "fit.py", code=None, **PUBLIC)
        if ran.code == 0:
            return tomllib.loads("\n".join(lines.values()))
        lines |= {line.split()[0]: line for line in re.findall(r"(?m)^    (\w+ = .*)", ran.stderr)}
        (workdir / "pyboinc.toml").write_text("\n".join(lines.values()))
    raise AssertionError(ran)


def test_call_whose_files_are_all_unnamed_stops_the_run(tmp_path):
    body = "Path(f'{argument}.txt').write_text('x')"
    workdir = script(tmp_path, body, arguments="['iron']")
    with open(workdir / "fit.py", "a") as file:
        file.write("        pool.submit(call, 'tin').result()")
    assert follow_advice(workdir) == {"outputs": ["iron.txt", "tin.txt"]}
    assert (workdir / "tin.txt").read_text() == "x"


def test_advice_covers_a_numbered_series_but_no_other_file(tmp_path):
    workdir = with_data(tmp_path, READS)
    for number in range(3):
        (workdir / f"data/{number}.json").touch()
    assert follow_advice(workdir) == {"include": [f"data/{n}.json" for n in range(3)]}


def test_old_output_in_a_command_is_not_taken_for_an_input(tmp_path):
    workdir = script(tmp_path, "os.system(f'echo new > o{argument}.txt')")
    (workdir / "o0.txt").write_text("old")
    assert follow_advice(workdir) == {"outputs": ["o*.txt"]}
    assert (workdir / "o0.txt").read_text() == "new\n"


def test_calls_on_public_hosts_continue_a_common_file(tmp_path):
    body = """header = "" if os.path.exists("r.csv") else "name\\n"
    with open("r.csv", "a") as file:
        file.write(f"{header}{argument}\\n")"""
    workdir = script(tmp_path, body)
    (workdir / "r.csv").write_text("name\nold\n")
    follow_advice(workdir)
    header, old, *rows = (workdir / "r.csv").read_text().split()
    assert (header, old, sorted(rows)) == ("name", "old", ["0", "1", "2"])


WRITES_BESIDE = """os.makedirs(f"out{argument}/.state", exist_ok=True)
    for name in ("fit.csv", "run.log", "plot.png", ".state/a", ".state/b", f"../.done{argument}"):
        Path(f"out{argument}", name).write_text(name)"""


@pytest.mark.parametrize("given", [{}, {"PYBOINC_OUTPUTS": "out*/fit.csv"}], ids=["none", "one"])
def test_printed_line_brings_back_every_file(tmp_path, given):
    workdir = script(tmp_path, WRITES_BESIDE)
    stopped = run(workdir, "fit.py", code=2, **given, **PUBLIC)
    line = re.findall(r"(?m)^    (outputs = .*)", stopped.stderr)[0]

    (workdir / "pyboinc.toml").write_text(line)
    assert "stays on the computer" not in run(workdir, "fit.py", **PUBLIC).stderr
    names = "fit.csv", "run.log", "plot.png", ".state/a", ".state/b", "../.done2"
    assert [(workdir / "out2" / name).read_text() for name in names] == list(names)


@pytest.mark.parametrize("name", [".envrc", "made.py"])
def test_file_that_no_pattern_can_name_is_left_with_a_warning(tmp_path, name):
    workdir = script(tmp_path, f"return Path({name!r}).write_text('x')", arguments="[0]")
    ran = run(workdir, "fit.py", PYBOINC_OUTPUTS="*.csv", **PUBLIC)
    assert f"wrote {name}, which stays on the computer" in ran.stderr
    assert not (workdir / name).exists()


def test_call_that_lacks_a_file_stops_the_other_calls(tmp_path):
    source = """
import time
from pyboinc import Pool

def call(argument):
    return time.sleep(600) if argument else open("grid.txt").read()

if __name__ == "__main__":
    with Pool() as pool:
        pool.map(call, range(9), chunksize=1)
"""
    workdir = Workdir(tmp_path, {"fit.py": source, "grid.txt": ""})
    ran = run(workdir, "fit.py", code=2, **PUBLIC)
    assert 'include = ["grid.txt"]' in ran.stderr


def test_archive_for_private_hosts_is_not_reused_for_public_ones(tmp_path):
    workdir = with_data(tmp_path, LISTS, "[os.environ['METAL']]")
    run(workdir, "fit.py", METAL="iron")
    ran = run(workdir, "fit.py", code=2, METAL="tin", **PUBLIC)
    assert "reads data/zinc.json, but public hosts" in ran.stderr
