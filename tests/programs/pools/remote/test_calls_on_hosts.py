"""Tests that a call on a host does what it would do here, with no setting for its files."""

from __future__ import annotations

import re
import sys

import pytest
from pools.pool_files import script
from pools.served_pools import SERVED, run
from runs.masters import Workdir, crash
from servers.served_masters import install_keys

IN_A_SUBFOLDER = """
import logging, subprocess, sys
from pathlib import Path
import pyboinc.multiprocessing as mp

ROOT = Path(__file__).resolve().parents[1]
log = logging.getLogger("fit")

def fit(name, disk):
    value = int((ROOT / "data" / f"{name}.txt").read_text())
    path = ROOT / "results" / f"fit_{name}.txt"
    path.write_text(str(2 * value))
    table = Path(disk, "all.csv")
    is_new = not table.exists()
    with open(table, "a") as file:
        file.write("name,value\\n" * is_new + f"{name},{value}\\n")
    print("saved", path)
    subprocess.run(["echo", "solved", name])
    log.info("fitted %s", name)
    log.debug("hidden")

if __name__ == "__main__":
    logging.basicConfig(filename="run.log", level=logging.INFO, format="%(name)s %(message)s")
    (ROOT / "results").mkdir(exist_ok=True)
    with mp.Pool(2) as pool:
        pool.starmap(fit, [(name, sys.argv[1]) for name in ("iron", "tin", "zinc")])
"""
METALS = {"iron": 1, "tin": 2, "zinc": 3}
TABLE = ["name,value", "iron,1", "tin,2", "zinc,3"]


def project(path, source=IN_A_SUBFOLDER):
    for directory in ("project/data", "disk"):
        (path / directory).mkdir(parents=True)
    for name, value in METALS.items():
        (path / f"project/data/{name}.txt").write_text(str(value))
    (path / "project/data/notes.md").write_text("not for hosts")
    return Workdir(path / "project/scripts", {"fit.py": source})


def table_in(path):
    header, *rows = (path / "disk/all.csv").read_text().splitlines()
    return [header, *sorted(rows)]


@pytest.mark.usefixtures("trusted_cache")
def test_files_prints_and_log_records_come_home(tmp_path):
    workdir = project(tmp_path)
    results = tmp_path / "project/results"
    ran = run(workdir, "fit.py", str(tmp_path / "disk"))

    assert "has missed ../data/" in ran.stderr
    assert "notes.md" not in ran.stderr
    assert "stays on" not in ran.stderr
    assert [(results / f"fit_{name}.txt").read_text() for name in METALS] == ["2", "4", "6"]
    assert table_in(tmp_path) == TABLE
    assert sorted(ran.stdout.splitlines()) == [
        *(f"saved {results}/fit_{name}.txt" for name in METALS),
        *(f"solved {name}" for name in METALS),
    ]
    log = (workdir / "run.log").read_text().splitlines()
    assert sorted(log) == [f"fit fitted {name}" for name in METALS]

    (results / "fit_tin.txt").unlink()
    run(workdir, "fit.py", str(tmp_path / "disk"))
    assert (results / "fit_tin.txt").read_text() == "4"
    assert table_in(tmp_path) == TABLE


def test_rows_arrive_once_if_the_program_is_killed_between_two_of_them(tmp_path):
    # A subprocess could have read the file that records the crash, which would outdate its call.
    workdir = project(tmp_path, IN_A_SUBFOLDER.replace("subprocess.run", "len"))
    install_keys(workdir / ".pyboinc/local")
    command = [sys.executable, "fit.py", str(tmp_path / "disk")]
    killed = workdir.run(command=command, environ=SERVED | crash("append output", number=2))
    assert killed.code == -9
    assert len(table_in(tmp_path)) == 2

    run(workdir, *command[1:])
    assert table_in(tmp_path) == TABLE

    run(workdir, *command[1:], PYBOINC_FRESH="1")
    assert table_in(tmp_path) == [TABLE[0], *sorted(2 * TABLE[1:])]


def test_include_and_outputs_may_lead_out_of_the_scripts_directory(tmp_path):
    workdir = project(tmp_path)
    settings = {"PYBOINC_INCLUDE": "../data", "PYBOINC_OUTPUTS": f"../results/,{tmp_path}/disk/"}
    run(workdir, "fit.py", str(tmp_path / "disk"), **settings)
    assert (tmp_path / "project/results/fit_zinc.txt").read_text() == "6"
    assert table_in(tmp_path) == TABLE


def test_no_call_runs_on_the_users_computer(tmp_path):
    (tmp_path / "disk").mkdir()
    body = f"""with open("{tmp_path}/disk/posted.txt", "a") as file:
        print(argument, "PYBOINC_SLOT" in os.environ, file=file)"""
    run(script(tmp_path / "job", body), "fit.py")  # these hosts share the disk
    posted = (tmp_path / "disk/posted.txt").read_text().splitlines()
    assert sorted(posted) == ["0 True", "1 True", "2 True"]


WITH_A_TIME_STAMP = """Path(f"{argument}.txt").write_text("stable")
    Path(f"{argument}.json").write_text(str(__import__("time").time_ns()))
    print(os.getpid())
    return argument"""


def test_time_stamps_do_not_keep_a_quorum_from_agreeing(tmp_path):
    """Unlike BOINC clients, emulated hosts must agree on all files that they return."""
    ran = run(script(tmp_path, WITH_A_TIME_STAMP, "quorum=2", "[0]"), "fit.py", PYBOINC_WORKERS="2")
    assert ran.stdout == "[0]\n"
    assert "0.json is not known to be the same on all hosts" in ran.stderr


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (
            "Path(f'{argument}.bin').write_bytes(bytes(3_000_000))",
            '.bin is too large to return; give the pool max_output="7MB"',
        ),
        (
            "Path('a.txt').write_text(Path('a.txt').read_text().upper())",
            "its file a.txt would replace an input",
        ),
    ],
    ids=["too large", "input"],
)
def test_call_fails_if_its_only_result_cannot_come_home(tmp_path, body, cause):
    workdir = script(tmp_path, body, "max_output='2MB'")
    (workdir / "a.txt").write_text("input")
    stderr = run(workdir, "fit.py", code=1).stderr
    assert "call() returns None, and its file" in stderr
    assert cause in stderr
    assert (workdir / "a.txt").read_text() == "input"


CATCHES_EACH_ERROR = """
import pyboinc

def call(number):
    return open("a.txt").read()

if __name__ == "__main__":
    pool = pyboinc.Pool()
    for result in [pool.apply_async(call, [number]) for number in range(2)]:
        try:
            result.get()
        except Exception:
            print("skipped")
    pool.close()
    pool.join()
    print("all done")
"""


def test_script_that_catches_each_error_cannot_hide_a_refusal(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": CATCHES_EACH_ERROR, "a.txt": ""})
    ran = run(workdir, "fit.py", code=2, PYBOINC_PUBLIC_HOSTS="1")
    assert ran.stdout == "skipped\nskipped\n"
    assert "call() reads a.txt, but public hosts" in ran.stderr


def test_endless_messages_are_shortened_without_failing_the_call(tmp_path):
    body = (
        "print('begin' + 'x' * 9_000_000 + 'end'); "
        "[__import__('logging').error('y' * 10_000) for _ in range(900)]; return argument"
    )
    workdir = script(tmp_path, body, arguments="[7]")
    source = workdir / "fit.py"
    source.write_text(f"import logging; logging.basicConfig(){source.read_text()}")
    ran = run(workdir, "fit.py")
    assert re.fullmatch(
        r"beginx+\n\[\.\.\. [\d,]+ characters left out \.\.\.\]\nx+end\n\[7\]\n", ran.stdout
    )
    assert "log records left out" in ran.stderr
    assert "characters of stdout left out" in ran.stderr
    assert len(ran.stdout + ran.stderr) < 8_010_000


TWO_ROUNDS = """
import os
from pyboinc import concurrent

def train(seed):
    is_new = not os.path.exists("results.csv")
    with open("results.csv", "a") as file:
        file.write("seed\\n" * is_new + f"{seed}\\n")

if __name__ == "__main__":
    with concurrent.futures.ProcessPoolExecutor() as pool:
        pool.submit(train, 0).result()
        list(pool.map(train, range(1, 4)))
"""


def test_rows_of_all_rounds_arrive_below_one_header(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": TWO_ROUNDS})
    run(workdir, "fit.py")
    header, *rows = (tmp_path / "results.csv").read_text().split()
    assert [header, *sorted(rows)] == ["seed", "0", "1", "2", "3"]


@pytest.mark.linux
def test_call_that_clears_its_directory_does_not_continue_an_earlier_runs_file(tmp_path):
    body = """if os.path.isdir(str(argument)):
        __import__("shutil").rmtree(str(argument))
    os.mkdir(str(argument))
    with open(f"{argument}/trace.txt", "a") as file:
        file.write("new")"""
    workdir = script(tmp_path, body)
    for number in range(3):
        (workdir / str(number)).mkdir()
        (workdir / f"{number}/trace.txt").write_text("old")
    run(workdir, "fit.py")
    assert [path.read_text() for path in tmp_path.glob("?/trace.txt")] == ["new"] * 3


@pytest.mark.linux
def test_subprocesses_append_much_to_a_common_file(tmp_path):
    run(script(tmp_path, "os.system('seq 200000 >> all.txt')"), "fit.py")
    assert (tmp_path / "all.txt").read_text().count("\n") == 600_000


@pytest.mark.linux
def test_command_line_finds_its_inputs_by_absolute_paths_and_irregular_names(tmp_path):
    names = ["chr1", "chrX", "chr2"]
    commands = [f"cat {tmp_path}/{name}.fa > {tmp_path}/{name}.out" for name in names]
    workdir = script(tmp_path, "assert os.getcwd() in argument; os.system(argument)", "", commands)
    for name in names:
        (workdir / f"{name}.fa").write_text(name)
    run(workdir, "fit.py")
    assert [(workdir / f"{name}.out").read_text() for name in names] == names


WRITES_FOR_EACH_WORKER = """
import os
from pyboinc import Pool

def begin():
    global part
    part = open(f"part_{os.getpid()}.csv", "w", buffering=1)
    print("number", file=part)

def call(number):
    print(number, file=part)

if __name__ == "__main__":
    with Pool(1, begin) as pool:
        pool.map(call, range(3), chunksize=3)
"""


def test_file_that_the_initializer_begins_arrives_whole(tmp_path):
    run(Workdir(tmp_path, {"fit.py": WRITES_FOR_EACH_WORKER}), "fit.py")
    [part] = tmp_path.glob("part_*.csv")
    assert part.read_text().split() == ["number", "0", "1", "2"]


def test_calls_that_have_left_files_are_recomputed_once_outputs_is_removed(tmp_path):
    workdir = script(tmp_path, "Path('a.csv').touch(); Path('a.png').touch()", arguments="[0]")
    run(workdir, "fit.py", PYBOINC_OUTPUTS="*.csv")
    assert not (workdir / "a.png").exists()
    run(workdir, "fit.py")
    assert (workdir / "a.png").exists()


APPENDS_BY_GROUP = """
import os, sys
from pyboinc import Pool

def call(group, day):
    path = f"{group}.csv"
    is_new = IS_NEW
    with open(path, "a") as file:
        file.write("day\\nunit\\n" * (is_new or not file.tell()) + f"{day}\\n")

if __name__ == "__main__":
    with Pool() as pool:
        for day in sys.argv[1:]:
            pool.starmap(call, [(group, day) for group in ("iron", "tin", "zinc")])
"""


@pytest.mark.parametrize("is_new", ["not os.path.exists(path)", "False"], ids=["exists", "tell"])
@pytest.mark.usefixtures("trusted_cache")
def test_file_of_each_group_gets_one_header_in_all_rounds_and_runs(tmp_path, is_new):
    workdir = Workdir(tmp_path, {"fit.py": APPENDS_BY_GROUP.replace("IS_NEW", is_new)})
    for _ in ("computed", "cached"):
        run(workdir, "fit.py", "mon", "tue")
    run(workdir, "fit.py", "wed")
    tables = [path.read_text().split() for path in tmp_path.glob("*.csv")]
    assert tables == [["day", "unit", "mon", "tue", "wed"]] * 3


@pytest.mark.linux
@pytest.mark.parametrize("other", ["train.en", "odd.en"])
def test_subprocess_gets_its_input(tmp_path, other):
    body = """os.system(f"cp data/{argument} {argument[-2:]}.out")"""
    names = ["train.de", other, "train.it"]
    workdir = script(tmp_path, body, arguments=names)
    (workdir / "data").mkdir()
    for name in names:
        (workdir / "data" / name).write_text(name)
    stderr = run(workdir, "fit.py").stderr
    assert "has missed" in stderr
    assert (workdir / "en.out").read_text() == other


def test_default_argument_may_be_an_absolute_path(tmp_path):
    workdir = script(tmp_path, "return Path(path).read_text()", arguments="[0]")
    source = workdir / "fit.py"
    source.write_text(source.read_text().replace("(argument)", f"(_, path='{tmp_path}/a.txt')"))
    (workdir / "a.txt").write_text("found")
    assert run(workdir, "fit.py").stdout == "['found']\n"


def test_inputs_go_only_to_the_calls_that_miss_them(tmp_path):
    body = """return Path(f"{argument}.in").read_text()"""
    workdir = script(tmp_path, body)
    for number in range(4):
        (workdir / f"{number}.in").write_text(str(number))
    ran = run(workdir, "fit.py")
    assert ran.stdout == "['0', '1', '2']\n"
    assert "3.in" not in ran.stderr


def test_call_that_appends_in_a_new_directory_does_not_find_it_there_already(tmp_path):
    body = """os.mkdir(str(argument))
    with open(f"{argument}/trace.txt", "a") as file:
        file.write("row")"""
    run(script(tmp_path, body), "fit.py")
    assert [path.read_text() for path in tmp_path.glob("?/trace.txt")] == ["row"] * 3


def test_scratch_directories_of_an_earlier_run_do_not_fail_the_next(tmp_path):
    body = """__import__("shutil").copytree("template", f"case_{argument}")
    print(os.getpid())
    return Path(f"case_{argument}/mesh.dat").read_text()"""
    workdir = script(tmp_path, body)
    (workdir / "template").mkdir()
    for mesh in ("coarse", "fine"):
        (workdir / "template/mesh.dat").write_text(mesh)
        assert run(workdir, "fit.py").stdout.endswith(f"{[mesh] * 3}\n")
    assert [path.read_text() for path in tmp_path.glob("case_?/mesh.dat")] == ["fine"] * 3

    (workdir / "case_0/notes.txt").write_text("the user's")
    run(workdir, "fit.py", PYBOINC_FRESH="1")
    assert (workdir / "case_0/notes.txt").exists()


def test_call_runs_in_a_process_that_is_named_like_a_worker(tmp_path):
    body = "import multiprocessing as mp; p = mp.current_process(); return p.name, p._identity"
    ran = run(script(tmp_path, body, arguments="range(2)"), "fit.py")
    assert ran.stdout == f"{[('ForkPoolWorker-1', (1,))] * 2}\n"


@pytest.mark.usefixtures("trusted_cache")
def test_run_on_hosts_says_why_it_recomputes(tmp_path):
    source = """
from pyboinc import Pool
RATE = 2

def scale(number):
    return RATE * number

if __name__ == "__main__":
    with Pool() as pool:
        print(pool.map(scale, [1]))
"""
    workdir = Workdir(tmp_path, {"fit.py": source})
    run(workdir, "fit.py")
    (workdir / "fit.py").write_text(source.replace("= 2", "= 3"))
    ran = run(workdir, "fit.py")
    assert "calls of scale() are computed again: RATE changed" in ran.stderr
