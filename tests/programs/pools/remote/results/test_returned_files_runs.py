"""Runs pools on hosts, and checks the files that their calls get and return, and the warnings.

The quick tests are in ``test_returned_files.py``.
"""

from __future__ import annotations

import ast
import os
import sys

import pytest
from pools.pool_files import SCRIPT, script
from pools.served_pools import run
from runs.masters import Workdir

import pyboinc
from pyboinc import codec

CHAIN = """
import os
from pathlib import Path
from pyboinc import Executor

def step(number, previous):
    previous = previous or f"{number - 1}.state"
    count = int(Path(previous).read_text()) if os.path.exists(previous) else 0
    Path(f"{number}.state").write_text(str(count + 1))
    return count + 1

if __name__ == "__main__":
    with Executor(outputs=["*.state"]) as pool:
        print([pool.submit(step, number, f"{number - 1}.state").result() for number in range(3)])
        print(pool.submit(step, 3, None).result())
"""


def test_call_gets_an_earlier_calls_file_whether_it_names_it_or_looks_for_it(tmp_path):
    assert run(Workdir(tmp_path, {"fit.py": CHAIN}), "fit.py").stdout == "[1, 2, 3]\n4\n"


def test_files_land_where_a_local_call_writes_them_and_come_back_from_the_cache(tmp_path):
    body = "Path(f'plots/{argument}.txt').write_text(str(argument)); return pyboinc_cores()"
    workdir = script(tmp_path, body, "outputs=['plots/'], cores=2")
    (workdir / "plots").mkdir()
    expected = {f"{number}.txt": str(number) for number in range(3)}

    def plots():
        return {path.name: path.read_text() for path in (workdir / "plots").iterdir()}

    assert run(workdir, "fit.py", PYBOINC_WORKERS="2").stdout == "[2, 2, 2]\n"
    assert plots() == expected

    (workdir / "plots/1.txt").unlink()
    assert run(workdir, "fit.py", PYBOINC_WORKERS="2").stdout == "[2, 2, 2]\n"
    assert plots() == expected
    assert [result.output for result in pyboinc.load_results(tmp_path)] == [2, 2, 2]


def test_calls_are_recomputed_once_their_files_are_declared(tmp_path):
    workdir = script(tmp_path, "Path(f'{argument}.out').write_text('x')", arguments="[0]")
    (workdir / "pyboinc.toml").write_text("outputs = []")
    assert "name the file in the setting outputs" in run(workdir, "fit.py").stderr
    assert not (workdir / "0.out").exists()
    assert "in the setting outputs" in run(workdir, "fit.py").stderr, "also for cached results"

    run(workdir, "fit.py", PYBOINC_OUTPUTS="*.out")
    assert (workdir / "0.out").read_text() == "x"


def test_large_file_among_the_arguments_goes_apart_and_is_tracked(tmp_path):
    workdir = script(tmp_path, "return open(argument).read(3)", arguments="['a.bin', 'b.bin']")
    (workdir / "a.bin").write_text("one")
    (workdir / "b.bin").write_text("two")
    os.truncate(workdir / "b.bin", codec.DEFAULT.bytes + 1)
    assert run(workdir, "fit.py").stdout == "['one', 'two']\n"
    assert (workdir / ".pyboinc/spool").stat().st_size < 100_000

    with open(workdir / "b.bin", "r+") as file:
        file.write("new")
    assert run(workdir, "fit.py").stdout == "['one', 'new']\n"


def test_local_calls_get_a_thread_for_each_core(tmp_path):
    body = "return pyboinc_cores(), [each['num_threads'] for each in threadpool_info()]"
    workdir = script(tmp_path, body, "cores=2", arguments="[0]")
    source = workdir / "fit.py"
    source.write_text(
        f"import numpy\nfrom threadpoolctl import threadpool_info{source.read_text()}"
    )

    ran = workdir.run(command=[sys.executable, "fit.py"], environ={"OPENBLAS_NUM_THREADS": "1"})
    assert ran.stdout in ("[(2, [2])]\n", "[(2, [])]\n"), ran  # Apple's BLAS is not listed


def test_calls_are_recomputed_when_an_included_directory_gains_a_file(tmp_path):
    body = "return len(os.listdir(f'data/{argument}'))"
    workdir = script(tmp_path, body, "include=['data']")
    for number in range(3):
        (workdir / f"data/{number}").mkdir(parents=True)
        (workdir / f"data/{number}/a").write_text("")
    assert run(workdir, "fit.py").stdout == "[1, 1, 1]\n"

    (workdir / "data/1/b").write_text("")
    assert run(workdir, "fit.py").stdout == "[1, 2, 1]\n"


def test_single_call_returns_its_file(tmp_path):
    body = "Path('a.out').write_text('x')"
    run(script(tmp_path, body, "outputs=['*.out']", "[0]"), "fit.py")
    assert (tmp_path / "a.out").read_text() == "x"


ROUNDS = """
import glob
from pathlib import Path
from pyboinc import Executor

def write_part(number):
    Path(f"{number}.part").write_text(str(number))

def merge():
    return sum(int(Path(name).read_text()) for name in glob.glob("*.part"))

if __name__ == "__main__":
    with Executor(outputs=["*.part"]) as pool:
        for numbers in (1, 2), (3, 4):
            list(pool.map(write_part, numbers))
            print(pool.submit(merge).result())
"""


def test_call_that_lists_files_sees_those_of_each_round(tmp_path):
    assert run(Workdir(tmp_path, {"fit.py": ROUNDS}), "fit.py").stdout == "3\n10\n"


GENERATIONS = """
import glob
from pathlib import Path
from pyboinc import Executor

def step(generation, number):
    earlier = glob.glob(f"{generation - 1}_*.gen")
    total = 1 + sum(int(Path(name).read_text()) for name in earlier)
    Path(f"{generation}_{number}.gen").write_text(str(total))
    return total

if __name__ == "__main__":
    with Executor(outputs=["*.gen"]) as pool:
        print([list(pool.map(step, [generation] * 2, range(2))) for generation in range(3)])
"""


def test_each_round_finds_the_files_of_the_one_before_by_its_own_pattern(tmp_path):
    ran = run(Workdir(tmp_path, {"fit.py": GENERATIONS}), "fit.py")
    assert ran.stdout == "[[1, 1], [3, 3], [7, 7]]\n"


FEWER_PARTS = """
import os, shutil
from pathlib import Path
from pyboinc import Executor

def write_part(number, value):
    Path(f"parts/{number}").write_text(str(value))

def merge(round):
    return sum(int(Path("parts", name).read_text()) for name in os.listdir("parts"))

if __name__ == "__main__":
    with Executor(outputs=["parts/"]) as pool:
        for count in 4, 2:
            shutil.rmtree("parts", ignore_errors=True)
            os.mkdir("parts")
            list(pool.map(write_part, range(count), [count] * count))
            print([pool.submit(merge, (count, repeat)).result() for repeat in range(2)])
"""


def test_later_round_does_not_get_files_that_the_program_has_removed(tmp_path):
    ran = run(Workdir(tmp_path, {"fit.py": FEWER_PARTS}), "fit.py")
    assert ran.stdout == "[16, 16]\n[4, 4]\n"


ONLY_THE_MIDDLE_CALL = """import glob, shutil
    if argument == 2:
        {}
    return argument"""


def script_with_odd_call(path, statement):
    settings = "outputs=['*.out'], include=['data/sent.csv']"
    workdir = script(path, ONLY_THE_MIDDLE_CALL.format(statement), settings, "range(4)")
    (workdir / "data").mkdir()
    for name in ("sent.csv", "unsent.csv", "notes.txt"):
        (workdir / "data" / name).write_text("1")
    return workdir


# The statements of one call have different causes, so that none can bring about another's message.
ODD_CALLS = {
    "extra file": {"Path('extra.txt').touch()": "call() wrote extra.txt, which stays on the"},
    "file outside": {
        "os.mkdir('../up'); Path('../up/a.csv').touch()": "call() wrote ../up/a.csv, which",
    },
    "removal and path of a host": {
        "shutil.rmtree('data')": "call() removes or renames data",
        "Path('2.out').write_bytes(bytes(1) + os.getcwdb())": "a path of its host into 2.out",
    },
}


@pytest.mark.parametrize("messages", ODD_CALLS.values(), ids=ODD_CALLS)
def test_odd_call_is_reported_also_when_cached(tmp_path, messages):
    workdir = script_with_odd_call(tmp_path, "; ".join(messages))
    for results in ("computed", "cached"):
        stderr = run(workdir, "fit.py", "--quiet").stderr
        for statement, message in messages.items():
            assert stderr.count(message) == 1, f"{statement}, {results}: {stderr}"


def test_searches_get_the_files_that_include_overlooks(tmp_path):
    searches = "glob.glob('data/*.csv'), list(Path().rglob('*.csv')), os.listdir('data')"
    workdir = script_with_odd_call(tmp_path, f"return list(map(len, [{searches}]))")
    assert run(workdir, "fit.py").stdout == "[0, 1, [2, 2, 3], 3]\n"


def test_search_that_misses_no_input_causes_no_warning(tmp_path):
    statement = (
        "import importlib.metadata as metadata; list(metadata.distributions()); "
        "glob.glob('data/s*'); Path('own.out').touch(); list(Path().glob('*.out'))"
    )
    workdir = script_with_odd_call(tmp_path, statement)
    (workdir / "own.out").write_text("from an earlier run")
    assert "lacked" not in run(workdir, "fit.py").stderr


@pytest.mark.usefixtures("trusted_cache")
def test_search_gets_a_file_with_the_name_of_an_output(tmp_path):
    workdir = script_with_odd_call(tmp_path, "glob.glob('*.out'); Path('own.out').touch()")
    for _ in ("computed", "cached"):
        assert "own.out" not in run(workdir, "fit.py").stderr
    (workdir / "gain.out").write_text("2")
    assert "gain.out is new" in run(workdir, "fit.py").stderr
    assert "has missed gain.out on a host" in run(workdir, "fit.py", PYBOINC_FRESH="1").stderr


def test_call_that_lacked_files_is_sent_again_with_them(tmp_path):
    statement = "return len(glob.glob('*.csv'))"
    workdir = script(tmp_path, ONLY_THE_MIDDLE_CALL.format(statement), "", "range(4)")
    (workdir / "a.csv").write_text("1")
    (workdir / "b.csv").write_text("2")
    for _ in ("computed", "cached"):
        ran = run(workdir, "fit.py")
        assert (ran.stdout, "host that lacked" in ran.stderr) == ("[0, 1, 2, 3]\n", False)


@pytest.mark.linux
def test_output_of_an_earlier_run_is_no_input_if_a_library_only_looks_for_it(tmp_path):
    body = "name = f'{argument}.out'; os.path.exists(name); open(name, 'w+b').close()"
    workdir = script(tmp_path, body, "outputs=['*.out']")
    for number in range(3):
        (workdir / f"{number}.out").write_text("from an earlier run")
    run(workdir, "fit.py")
    assert [(workdir / f"{number}.out").read_text() for number in range(3)] == [""] * 3


SECOND_STAGE_BUILDS_ITS_PATHS = """
from pathlib import Path
from pyboinc import Executor

def write(number):
    Path("middle").mkdir(exist_ok=True)
    Path(f"middle/{number}.txt").write_text(str(number))

def read(number):
    return Path(f"middle/{number}.txt").read_text()

if __name__ == "__main__":
    with Executor(outputs=["middle/"], include=["middle/"]) as pool:
        list(pool.map(write, range(3)))
        print(list(pool.map(read, range(3))))
"""


def test_include_may_name_outputs_that_do_not_exist_yet(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SECOND_STAGE_BUILDS_ITS_PATHS})
    for _ in ("computed", "cached"):
        assert run(workdir, "fit.py").stdout == "['0', '1', '2']\n"


ROUNDS_WITH_RESTART_FILES = """
from pathlib import Path
from pyboinc import Executor

def advance(number):
    state = Path(f"state/{{number}}.txt")
    state.parent.mkdir(exist_ok=True)
    {step}
    return len(state.read_text())

if __name__ == "__main__":
    with Executor(outputs=["state/"]) as pool:
        print([list(pool.map(advance, (1, 2))) for _ in range(3)])
"""


@pytest.mark.parametrize(
    "step",
    [
        "state.write_text((state.read_text() if state.exists() else '') + 'x' * number)",
        "with state.open('a') as file: file.write('x' * number)",
    ],
    ids=["rewritten", "appended"],
)
@pytest.mark.parametrize("environ", [{}, {"PYBOINC_INCLUDE": "state"}], ids=["found", "included"])
def test_call_continues_from_its_restart_file(tmp_path, step, environ):
    files = {"fit.py": ROUNDS_WITH_RESTART_FILES.format(step=step)}
    ran = run(Workdir(tmp_path, files), "fit.py", **environ)
    assert ran.stdout == "[[1, 2], [2, 4], [3, 6]]\n"
    assert (tmp_path / "state/2.txt").read_text() == "xxxxxx"
    assert "two calls have returned" not in ran.stderr


READS_THROUGH_C = """import ctypes, subprocess
    name = f"data/{argument}.h5"
    return """


@pytest.mark.linux
@pytest.mark.parametrize(
    "read",
    [
        "ctypes.CDLL(None).open(name.encode(), 0) >= 0",
        "subprocess.call(['grep', '-q', '1', name]) == 0",
    ],
    ids=["C code", "subprocess"],
)
def test_files_that_c_code_reads_are_sent(tmp_path, read):
    workdir = script(tmp_path, READS_THROUGH_C + read)
    (workdir / "data").mkdir()
    for number in range(3):
        (workdir / f"data/{number}.h5").write_text("1")
    ran = run(workdir, "fit.py", "--quiet")
    assert (ran.stdout, ran.stderr) == ("[True, True, True]\n", "")


def test_absolute_path_may_be_in_directories_that_the_call_creates(tmp_path):
    body = "to, name = argument; to.mkdir(parents=True, exist_ok=True); (to / name).touch()"
    arguments = "[(Path.cwd() / 'runs' / name, Path('a.txt')) for name in 'ab']"
    run(script(tmp_path, body, "outputs=['runs/']", arguments), "fit.py")
    assert [(tmp_path / "runs" / name / "a.txt").read_text() for name in "ab"] == ["", ""]


@pytest.mark.linux
def test_earlier_output_is_no_input_if_a_subprocess_rewrites_it_before_it_is_read(tmp_path):
    body = "os.system(f'echo new > {argument}.out'); return Path(f'{argument}.out').read_text()[:3]"
    workdir = script(tmp_path, body, "outputs=['*.out']")
    for number in range(3):
        (workdir / f"{number}.out").write_text("from an earlier run")
    for _ in ("other content", "same content"):
        assert run(workdir, "fit.py", PYBOINC_FRESH="1").stdout == "['new', 'new', 'new']\n"


@pytest.mark.linux
def test_call_that_runs_out_of_memory_names_the_limit_and_the_flag(tmp_path):
    body = "data = b'x' * 300_000_000; sum(range(50_000_000))"
    ran = run(script(tmp_path, body, arguments="[0]"), "fit.py", "--memory=100MB", code=1)
    assert "memory limit 100 MB reached" in ran.stderr
    assert "give --memory" in ran.stderr


TAKES_PATHS = """
import os
from pathlib import Path
from pyboinc import Executor

def call(small, large, folder):
    own_name = os.path.relpath(Path(large).resolve())
    return small.read_text(), (own_name, open(large).read(1)), (folder + "a", folder)

if __name__ == "__main__":
    with Executor() as pool:
        results = pool.map(call, map(Path, "AB"), ["scan.bin"] * 2, [os.getcwd() + "/out/"] * 2)
        print(*zip(*results), sep="\\n")
"""


def test_paths_among_the_arguments_are_on_a_host_what_they_are_here(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": TAKES_PATHS, "A": "a", "B": "b", "scan.bin": "x"})
    os.truncate(workdir / "scan.bin", 70_000_000)
    small, large, folder = map(ast.literal_eval, run(workdir, "fit.py").stdout.splitlines())
    assert small == ("a", "b"), "a Path without a suffix is sent with its call"
    assert large == (("scan.bin", "x"),) * 2, "a large file resolves to its own name"
    assert folder == ((f"{tmp_path}/out/a", f"{tmp_path}/out/"),) * 2, "a trailing slash is kept"


def test_later_stage_has_the_same_jobs_in_any_order_of_results(tmp_path):
    workdir = Workdir(tmp_path, {"fit.py": SECOND_STAGE_BUILDS_ITS_PATHS})
    command = [sys.executable, "-m", "pyboinc", "simulate", "fit.py", "--select=order", "--strict"]
    ran = workdir.run(command=command)
    assert ran.code == 0, ran


@pytest.mark.linux
def test_template_is_copied_over_the_copies_of_earlier_runs(tmp_path):
    body = "__import__('shutil').copytree('template', f'runs/{argument}', dirs_exist_ok=True)"
    workdir = script(tmp_path, body, "include=['template', 'runs'], outputs=['runs/']")
    (workdir / "template").mkdir()
    for text in ("old", "old", "new"):
        (workdir / "template/in.txt").write_text(text)
        run(workdir, "fit.py", PYBOINC_FRESH="1")
        assert [path.read_text() for path in tmp_path.glob("runs/*/in.txt")] == [text] * 3


@pytest.mark.linux
def test_restart_file_of_several_megabytes_is_updated_in_each_round(tmp_path):
    body = "with open('state/a', 'ab') as file: file.write(bytes(2_000_000))"
    workdir = script(tmp_path, body, "include=['state'], outputs=['state/']", "[0]")
    (workdir / "state").mkdir()
    with open(workdir / "fit.py", "a") as file:
        file.write("        pool.submit(call, 1).result(); pool.submit(call, 2).result()\n")
    assert "two calls have returned" not in run(workdir, "fit.py").stderr
    assert (workdir / "state/a").stat().st_size == 6_000_000


@pytest.mark.linux
def test_later_round_of_a_public_host_appends_to_a_file_without_getting_it(tmp_path):
    workdir = script(tmp_path, "os.system(f'echo {argument} >> a.txt')", "outputs=['a.txt']", "[0]")
    with open(workdir / "fit.py", "a") as file:
        file.write("        pool.submit(call, 1).result()\n")
    run(workdir, "fit.py", PYBOINC_PUBLIC_HOSTS="1")
    assert (workdir / "a.txt").read_text() == "0\n1\n"


def test_listing_does_not_lack_what_its_function_wrote_in_an_earlier_run(tmp_path):
    body = "Path(f'{argument}.out').touch(); list(Path().glob('*.out'))"
    workdir = script(tmp_path, body, "outputs=['*.out']")
    for _ in range(2):
        assert "lacked" not in run(workdir, "fit.py", PYBOINC_FRESH="1").stderr


@pytest.mark.linux
def test_file_that_is_renamed_under_a_lock_arrives_under_its_last_name(tmp_path):
    lock = "import fcntl; file = open('.lock', 'w'); fcntl.flock(file, fcntl.LOCK_EX)"
    body = f"{lock}; Path('a.tmp').write_text('x'); os.replace('a.tmp', 'a.out')"
    workdir = script(tmp_path, body, "outputs=['*.out']", "[0]")
    run(workdir, "fit.py")
    assert [path.name for path in tmp_path.glob("a.*")] == ["a.out"]


UPDATES_IN_PLACE = """
import fcntl, os, sqlite3
from contextlib import closing
import numpy as np
from pyboinc import Executor

def memory_map(path, step):
    array = np.memmap(path, mode="r+" if os.path.exists(path) else "w+", shape=1)
    if step:
        array += step
    return int(array[0])

def database(path, step):
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS steps (step)")
        if step:
            connection.execute("INSERT INTO steps VALUES (?)", [step])
        return connection.execute("SELECT sum(step) FROM steps").fetchone()[0]

def locked(path, step):
    with open(path, "a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write("x" * step)
    return os.path.getsize(path)

def create(path):
    return {0}(path, 1)

def read(path):
    return {0}(path, 0)

if __name__ == "__main__":
    paths = ["a.state", "b.state", "c.state"]
    with Executor(outputs=["*.state"]) as pool:
        list(pool.map(create, paths))
        list(pool.map({0}, paths, [2, 3, 4]))
        print(list(pool.map(read, paths)), list(map(read, paths)))
"""


@pytest.mark.linux
@pytest.mark.parametrize("function", ["memory_map", "database", "locked"])
def test_later_round_updates_an_output_file_in_place(tmp_path, function):
    workdir = Workdir(tmp_path, {"fit.py": UPDATES_IN_PLACE.format(function)})
    assert run(workdir, "fit.py").stdout == "[3, 4, 5] [3, 4, 5]\n"


def test_call_that_lists_earlier_outputs_gets_them(tmp_path):
    workdir = script(tmp_path, "return os.listdir('hits')", "outputs=['hits/']", "[0]")
    (workdir / "hits").mkdir()
    (workdir / "hits/1.txt").write_text("1")
    assert run(workdir, "fit.py").stdout == "[['1.txt']]\n"


def test_simulation_lets_a_round_overwrite_the_files_of_the_one_before(tmp_path):
    workdir = script(tmp_path, "Path('a.txt').write_text(argument)", "outputs=['a.txt']", "'1'")
    with open(workdir / "fit.py", "a") as file:
        file.write("        pool.submit(call, '2').result()\n")
    command = [sys.executable, "-m", "pyboinc", "simulate", "fit.py", "--select=baseline"]
    ran = workdir.run(command=command)
    assert ran.code == 0, ran


READS_AN_OPEN_DATABASE = """
import sqlite3
from contextlib import closing
from pyboinc import Executor

def call():
    with closing(sqlite3.connect("ref.db")) as connection:
        return connection.execute("SELECT * FROM gains").fetchall()

if __name__ == "__main__":
    database = sqlite3.connect("ref.db")
    database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE gains AS SELECT 5; {}")
    with Executor(outputs=["*.out"]) as pool:
        print(pool.submit(call).result())
"""


@pytest.mark.parametrize("statement", ["", "PRAGMA wal_checkpoint(TRUNCATE)"])
def test_database_that_the_program_has_open_is_sent(tmp_path, statement):
    ran = run(Workdir(tmp_path, {"fit.py": READS_AN_OPEN_DATABASE.format(statement)}), "fit.py")
    assert (ran.stdout, "removes" in ran.stderr) == ("[(5,)]\n", False)


@pytest.mark.linux
def test_subprocess_appends_to_an_earlier_file(tmp_path):
    workdir = script(tmp_path, "os.system('echo new >> 0.out')", "outputs=['*.out']", "[0]")
    (workdir / "0.out").write_text("old\n")
    run(workdir, "fit.py")
    assert (workdir / "0.out").read_text() == "old\nnew\n"


def test_listing_of_a_calls_own_directory_does_not_lack_a_later_stages_file(tmp_path):
    body = "os.makedirs('run', exist_ok=True); Path('run/a').touch(); os.listdir('run')"
    workdir = script(tmp_path, body, "outputs=['run/']", "[0]")
    with open(workdir / "fit.py", "a") as file:
        file.write("        pool.submit(lambda: Path('run/plot').write_text('x')).result()\n")
    for _ in range(2):
        assert "lacked" not in run(workdir, "fit.py", PYBOINC_FRESH="1").stderr


@pytest.mark.usefixtures("trusted_cache")
def test_run_says_once_where_the_files_of_an_earlier_run_are_kept(tmp_path):
    for text, count in [("a", 0), ("b", 1), ("b", 0)]:
        workdir = script(
            tmp_path, f"Path(f'{{argument}}.out').write_text({text!r})", "outputs=['*']"
        )
        assert run(workdir, "fit.py").stderr.count("replaced/previous") == count


def test_call_that_looks_for_a_file_it_has_removed_is_not_told_to_include_it(tmp_path):
    workdir = script_with_odd_call(
        tmp_path, "shutil.rmtree('data'); Path('data/sent.csv').exists()"
    )
    assert "the call has removed data/sent.csv" in run(workdir, "fit.py", code=1).stderr


def test_search_gets_the_file_of_a_stage_that_ran_separately(tmp_path):
    workdir = script_with_odd_call(tmp_path, "glob.glob('hit*'); Path('sum.out').touch()")
    first = SCRIPT.format(body="Path('hit.out').touch()", settings="outputs=['*']", arguments="[0]")
    (workdir / "first.py").write_text(first.replace("call", "search"))
    run(workdir, "first.py")
    assert "has missed hit.out on a host" in run(workdir, "fit.py").stderr
