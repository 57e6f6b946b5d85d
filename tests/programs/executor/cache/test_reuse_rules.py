"""Tests which results of a finished run a pool reuses, and that an interrupted run resumes.

The decision itself is tested as a table, in ``test_cache_rules.py``.  These programs show that its
facts are observed.

Each program logs the calls that are really computed with ``note(x)``.  ``hidden()`` returns a
number that the test can change without the pool noticing, like one from a database server.
"""

from __future__ import annotations

import re
import socket
import sys
from pathlib import Path

import pytest
from runs.cli_apps import run_cli
from runs.masters import Workdir

from pyboinc.executor.dispatch import pool_batch

HEADER = """
import functools, os, signal, socket, sqlite3, sys, time
from pathlib import Path
from pyboinc import Executor, Pool, ProcessPoolExecutor

def note(x):
    with open("../calls.log", "a") as log:
        print(x, file=log)

def hidden():
    return next(n for n in range(9) if os.access(f"../hidden{n}", os.F_OK))

def run(function, items, pool_class=ProcessPoolExecutor):
    with pool_class(1) as pool:
        print(*pool.map(function, items))

def run_one_by_one(function, items, pool_class=ProcessPoolExecutor):
    with pool_class(1) as pool:
        for x in items:
            if os.access(f"../kill{x}", os.F_OK):
                os.kill(os.getpid(), signal.SIGKILL)
            print(pool.submit(function, x).result(), end=" ", flush=True)

numbers = [int(word) for word in os.environ["NUMBERS"].split()]
end = int(os.environ["END"])
"""


class Program:
    def __init__(self, path: Path, text: str) -> None:
        self.workdir = Workdir(path / "job", {"fit.py": HEADER + text})
        self.path = path
        self.stderr = ""
        self.hide(1)

    def hide(self, number: int) -> None:
        for old in self.path.glob("hidden?"):
            old.unlink()
        (self.path / f"hidden{number}").touch()

    def run(self, numbers: str = "0 1 2 3", end: int = -1, reuse: str = "") -> tuple[str, str]:
        """Return what the program printed, and the calls that were computed."""
        log = self.path / "calls.log"
        log.write_text("")
        environ = {"NUMBERS": numbers, "END": str(end), "PYBOINC_REUSE": reuse}
        ran = self.workdir.run(command=[sys.executable, "fit.py"], environ=environ)
        assert ran.code == 0 or ran.killed or end >= 0, ran
        self.stderr = ran.stderr
        return ran.stdout.strip(), " ".join(sorted(log.read_text().split()))

    def run_until_killed(self, number: int) -> tuple[str, str]:
        """Run the program, which ``run_one_by_one`` kills before it submits *number*."""
        (self.path / f"kill{number}").touch()
        printed_and_computed = self.run()
        (self.path / f"kill{number}").unlink()
        return printed_and_computed


SCALE = """
def scale(x):
    note(x)
    return x * hidden()
"""


def test_reuse_is_reported_only_in_a_functions_first_round(tmp_path: Path) -> None:
    program = Program(tmp_path, SCALE + "run(scale, numbers)\nrun(scale, [7, 8])")
    program.run()
    program.run(reuse="trust")
    assert program.stderr.count("of an earlier run") == 1
    assert re.findall(r"(\d+) from the cache", program.stderr) == ["4", "2"]


def test_setting_chooses_between_one_call_none_and_all(tmp_path: Path) -> None:
    program = Program(tmp_path, SCALE + "run(scale, numbers)")
    assert program.run() == ("0 1 2 3", "0 1 2 3")
    assert program.run() == ("0 1 2 3", "3")
    assert "4 calls are those of an earlier run; reusing cached results, up to " in program.stderr
    assert " s old (to compute them again: fresh=True or PYBOINC_FRESH=1)" in program.stderr
    assert program.run(reuse="trust") == ("0 1 2 3", "")
    assert program.run(reuse="resume") == ("0 1 2 3", "0 1 2 3")


@pytest.mark.parametrize("pool", ["Pool", "Executor"])
def test_unobserved_change_recomputes_all_calls_once(tmp_path: Path, pool: str) -> None:
    """The second run does not ask for the input 3, whose old result must not come back later."""
    program = Program(tmp_path, SCALE + f"run(scale, numbers, {pool})")
    program.run()
    program.hide(2)
    assert program.run("0 1 2") == ("0 2 4", "0 1 2")
    assert "scale() is recomputed: its result differs from the cached one" in program.stderr
    assert program.run() == ("0 2 4 6", "2 3")


def test_results_of_the_oldest_run_are_the_ones_verified(tmp_path: Path) -> None:
    program = Program(tmp_path, SCALE + "run(scale, numbers)")
    program.run("1")
    program.hide(2)
    program.run("50")
    assert program.run("1 50")[0] == "2 100"


def test_result_of_zero_does_not_vouch_for_later_calls(tmp_path: Path) -> None:
    program = Program(tmp_path, SCALE + "run_one_by_one(scale, numbers)")
    program.run()
    program.hide(2)
    assert program.run()[0] == "0 2 4 6"


def test_duration_beside_a_result_is_noise_and_hides_no_change(tmp_path: Path) -> None:
    text = "def work(x):\n    return scale(x) + 1, time.perf_counter()\nrun(work, numbers)"
    program = Program(tmp_path, SCALE + text)
    printed, _ = program.run()
    assert program.run() == (printed, "3 3")
    assert "work() varies in result[1], which the spot check ignores" in program.stderr
    program.hide(2)
    assert "(7, " in program.run()[0]


def test_call_that_wrote_a_file_is_not_repeated_to_verify_it(tmp_path: Path) -> None:
    text = """
def work(x):
    note(x)
    with open("rows.csv", "a") as rows:
        print(x, file=rows)
    return x + 1

run(work, numbers)
"""
    program = Program(tmp_path, text)
    program.run()
    assert program.run() == ("1 2 3 4", "")


EFFECTS = {
    "used a socket": """
def work(x):
    note(x)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.sendto(b"", "../server")
    return x
""",
    "removed a file": """
for x in numbers:
    Path(f"{x}.tmp").touch()

def work(x):
    note(x)
    os.rename(f"{x}.tmp", f"{x}.done") if x % 2 else os.remove(f"{x}.tmp")
    return x
""",
}


@pytest.mark.parametrize("effect", EFFECTS)
def test_call_with_an_effect_is_made_again_unless_the_run_resumes(
    tmp_path: Path, effect: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The third run resumes the second, and must not take the first run's results instead."""
    program = Program(tmp_path, EFFECTS[effect] + "run_one_by_one(work, numbers)")
    monkeypatch.chdir(tmp_path)  # the full path is too long for a socket
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind("server")
        assert program.run()[1] == "0 1 2 3"
        assert program.run_until_killed(2)[1] == "0 1"
        assert f"calls of work() that {effect} are made again" in program.stderr
        assert program.run()[1] == "2 3"


def test_connection_of_the_initializer_counts_for_every_call(tmp_path: Path) -> None:
    text = """
def connect():
    global connection
    connection = socket.create_connection(("127.0.0.1", end))

def work(x):
    note(x)
    return connection.send(b".")

with Pool(1, connect) as pool:
    print(*pool.map(work, numbers))
"""
    program = Program(tmp_path, text)
    with socket.create_server(("127.0.0.1", 0)) as server:
        for _ in range(2):
            assert program.run(end=server.getsockname()[1]) == ("1 1 1 1", "0 1 2 3")


@pytest.mark.parametrize(
    ("begin", "write", "computed"),
    [
        ('rows = open("rows.csv", "w")', "print(x, file=rows, flush=True)", "0 1 2 3"),
        ('Path("rows.csv").write_text("0\\n1\\n2\\n3\\n")', "pass", ""),
    ],
    ids=["left open", "closed"],
)
def test_spot_check_does_not_rerun_an_initializer_that_writes(
    tmp_path: Path, begin: str, write: str, computed: str
) -> None:
    text = f"""
def begin():
    global rows
    {begin}

def work(x):
    note(x)
    {write}
    return x

with Pool(1, begin) as pool:
    pool.map(work, numbers)
print(*Path("rows.csv").read_text().split())
"""
    program = Program(tmp_path, text)
    program.run()
    assert program.run() == ("0 1 2 3", computed)


def test_results_of_an_interrupted_run_are_rejected_with_the_others(tmp_path: Path) -> None:
    program = Program(tmp_path, SCALE + "run_one_by_one(scale, numbers)")
    program.run("1")
    program.run_until_killed(3)
    program.hide(2)
    assert [program.run("1 2")[0] for _ in range(2)] == ["2 4", "2 4"]


def test_killed_run_resumes_although_its_calls_have_filled_a_memo(tmp_path: Path) -> None:
    text = """
memo = {}

def square(x):
    note(x)
    return memo.setdefault(x, x * x)

run_one_by_one(square, numbers, lambda _: ProcessPoolExecutor(2))
"""
    program = Program(tmp_path, text)
    program.run_until_killed(3)
    assert program.run() == ("0 1 4 9", "3")
    assert program.stderr.count("are not repeated when a run resumes") == 1


def test_killed_run_resumes_although_it_rewrites_an_input_for_each_round(tmp_path: Path) -> None:
    text = """
def load(x):
    note(x)
    return Path("inputs", os.listdir("inputs")[0]).read_text()

def rounds():
    os.makedirs("inputs", exist_ok=True)
    for x in numbers:
        Path("inputs/round.txt").write_text(str(x))
        yield x

run_one_by_one(load, rounds())
"""
    program = Program(tmp_path, text)
    program.run_until_killed(3)
    assert program.run() == ("0 1 2 3", "3")


def test_memo_that_is_filled_again_in_each_round_follows_its_file(tmp_path: Path) -> None:
    text = """
@functools.cache
def factor(round):
    return int(Path("factor.txt").read_text())

def scale(round, x):
    return factor(round) * x

with Pool(1) as pool:
    for round, number in enumerate(numbers):
        Path("factor.txt").write_text(str(number))
        print(*pool.starmap(scale, [(round, 1), (round, 2)]))
"""
    program = Program(tmp_path, text)
    program.run("1 1")
    assert program.run("1 50", reuse="trust")[0] == "1 2\n50 100"


def test_new_pool_does_not_remember_what_an_earlier_one_has_read(tmp_path: Path) -> None:
    text = """
import linecache

def load(x):
    return int(linecache.getline("factor.txt", 1))

Path("factor.txt").write_text("1")
run(load, numbers)
Path("factor.txt").write_text("22")
run(load, {0, 1} - set(numbers))
"""
    program = Program(tmp_path, text)
    program.run("0 1")
    assert program.run("0", reuse="trust")[0] == "1\n22"


def test_running_total_in_a_single_worker_is_right_in_a_resumed_run(tmp_path: Path) -> None:
    text = """
total = 0

def add(x):
    global total
    total += x
    return total

run_one_by_one(add, numbers, lambda _: ProcessPoolExecutor(workers=1))
"""
    program = Program(tmp_path, text)
    assert program.run_until_killed(3)[0] == "0 1 3"
    assert program.run()[0] == "0 1 3 6"
    assert "calls of add() that changed variables of their worker are made again" in program.stderr


@pytest.mark.parametrize(
    ("ending", "computed"),
    [("raise KeyboardInterrupt", "2 3"), ("sys.exit(1)", "0 1 2 3"), ("1 / 0", "0 1 2 3")],
)
def test_run_that_ends_by_itself_has_finished(tmp_path: Path, ending: str, computed: str) -> None:
    text = f"""
run(note, numbers[:2])
if end >= 0:
    {ending}
run(note, numbers[2:])
"""
    program = Program(tmp_path, text)
    program.run(end=0)
    assert program.run()[1] == computed


@pytest.mark.parametrize("signal_name", ["SIGTERM", "SIGINT"])
def test_handled_signal_leaves_a_run_to_resume(tmp_path: Path, signal_name: str) -> None:
    text = f"""
def work(x):
    if x == 2 and os.access("../hidden1", os.F_OK):
        signal.pause()
    note(x)

signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
with Pool(1) as pool:
    try:
        for x, _ in enumerate(pool.imap(work, numbers)):
            if x == 1 and hidden() == 1:
                signal.raise_signal(signal.{signal_name})
    except KeyboardInterrupt:
        pool.terminate()
"""
    program = Program(tmp_path, text)
    program.run("0 1 2", end=1)
    program.hide(2)
    assert program.run("0 1 2", end=1)[1] == "2"


def test_database_that_the_program_has_opened_is_tracked(tmp_path: Path) -> None:
    text = """
database = sqlite3.connect("../data.db", isolation_level=None)
if end >= 0:
    database.execute("create table if not exists t(x primary key, y)")
    database.execute("replace into t values (1, ?), (2, 20)", [end])

def look_up(x):
    return database.execute("select y from t where x = ?", [x]).fetchone()[0]

run(look_up, numbers)
"""
    program = Program(tmp_path, text)
    assert program.run("1 2", end=5)[0] == "5 20"
    assert program.run("1 2", end=6, reuse="trust")[0] == "6 20"


SHARES_A_DATABASE = """
def connect():
    return closing(sqlite3.connect("data.db", timeout=60, isolation_level=None))

def insert(x):
    with connect() as database:
        database.execute("insert into t values (?, 1)", [x])
    return x

def look_up(x):
    with connect() as database:
        return database.execute("select y from t where x = ?", [x]).fetchone()[0]

from contextlib import closing
with connect() as database:
    database.execute("pragma journal_mode = {mode}")
    database.execute("create table if not exists t(x, y)")
    database.execute("create table if not exists padding as select zeroblob({padding})")
    if end == 0:
        database.execute("delete from t")
    if end == 1:
        database.execute("update t set y = 2 where x = 0")
with connect() as other:
    other.execute("select * from t")  # while this is open, no call empties the write-ahead log
    with ProcessPoolExecutor(2) as pool:
        list(pool.map(insert, numbers if end < 1 else []))
    print(other.execute("select count(*) from t").fetchone()[0])
if end > 0:
    run(look_up, numbers)
"""


@pytest.mark.parametrize(("mode", "padding"), [("wal", 0), ("wal", 2_000_000), ("delete", 0)])
def test_calls_that_share_a_database_follow_its_changes(
    tmp_path: Path, mode: str, padding: int
) -> None:
    program = Program(tmp_path, SHARES_A_DATABASE.format(mode=mode, padding=padding))
    assert program.run(end=0)[0] == "4"
    assert program.run(end=0)[0] == "4"
    assert program.run(end=2)[0] == "4\n1 1 1 1"
    assert program.run(end=1, reuse="trust")[0] == "4\n2 1 1 1"


def test_killed_executor_resumes_although_its_solver_has_written_files(tmp_path: Path) -> None:
    text = """
import subprocess

def solve(x):
    note(x)
    Path("input.dat").write_text(str(x))
    subprocess.run("cat in*.dat > $(echo out)put.dat", shell=True, check=True)
    return Path("output.dat").read_text()

run_one_by_one(solve, numbers, Executor)
"""
    program = Program(tmp_path, text)
    program.run_until_killed(3)
    assert program.run() == ("0 1 2 3", "3")


def test_failed_call_is_made_again_before_the_calls_that_follow_it(tmp_path: Path) -> None:
    text = """
def fail_first(x):
    note(x)
    time.sleep(0.01)  # too slow for all calls to be in jobs at once
    return 1 / x

with ProcessPoolExecutor(1) as pool:
    futures = [pool.submit(fail_first, x) for x in numbers]
    futures[0].exception()
    pool.shutdown(cancel_futures=True)
print(futures[-1].cancelled())
"""
    program = Program(tmp_path, text)
    program.run("0")
    assert program.run(" ".join(map(str, range(2000))))[0] == "True"


SOLVES_IN_SCRATCH = """
import subprocess, tempfile

def solve(x):
    note(x)
    with tempfile.TemporaryDirectory({parent}) as scratch:
        subprocess.run({command}, shell=True, cwd=scratch, check=True)
        return "".join(path.read_text().strip() for path in Path(scratch).glob("out/*"))

run_one_by_one(solve, numbers, {pool})
"""


@pytest.mark.parametrize(
    ("pool", "parent"),
    [("ProcessPoolExecutor", ""), ("ProcessPoolExecutor", "dir='.'"), ("Executor", "")],
)
def test_calls_that_read_a_solvers_scratch_files_are_resumed_and_reused(
    tmp_path: Path, pool: str, parent: str
) -> None:
    command = 'f"mkdir out; echo {x} > out/result"'
    program = Program(tmp_path, SOLVES_IN_SCRATCH.format(pool=pool, parent=parent, command=command))
    program.run_until_killed(3)
    assert program.run() == ("0 1 2 3", "3")
    assert program.run() == ("0 1 2 3", "0")


def test_file_behind_a_link_in_a_scratch_directory_is_tracked(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("a")
    command = repr(f"mkdir out; ln -s {tmp_path}/$(echo da)ta out/link")
    text = SOLVES_IN_SCRATCH.format(pool="ProcessPoolExecutor", parent="", command=command)
    program = Program(tmp_path, text)
    program.run_until_killed(3)
    (tmp_path / "data").write_text("b")
    assert program.run()[0] == "b b b b"


def test_input_that_a_call_touches_and_removes_is_no_scratch_file(tmp_path: Path) -> None:
    text = """
def consume(path):
    os.utime(path, (time.time() + 9, time.time() + 9))
    text = path.read_text()
    path.unlink()
    return text

os.system(f"printf {hidden()} > input.txt")
run(consume, [Path("input.txt")])
sys.stdout.flush()
os._exit(0)
"""
    program = Program(tmp_path, text)
    assert program.run()[0] == "1"
    program.hide(2)
    assert program.run()[0] == "2"


def test_input_with_a_future_date_is_no_scratch_file(tmp_path: Path) -> None:
    text = """
def consume(_):
    text = Path("input.txt").read_text()
    os.remove("input.txt")
    return text

os.system(f"printf {hidden()} > input.txt; touch -d tomorrow input.txt")
run(consume, [0])
sys.stdout.flush()
os._exit(0)
"""
    program = Program(tmp_path, text)
    assert program.run()[0] == "1"
    program.hide(2)
    assert program.run()[0] == "2"


CHAINS = """
def advance(x):
    note(x)
    file = Path(f"chain{x}.txt")
    steps = int(file.read_text()) + 1 if file.exists() else 1
    file.write_text(str(steps))
    return steps

"""


def test_rerun_says_that_calls_do_not_continue_from_their_files(tmp_path: Path) -> None:
    program = Program(tmp_path, CHAINS + "run(advance, numbers)")
    assert [program.run("0 1") for _ in range(2)] == [("1 1", "0 1"), ("1 1", "")]
    assert "do not continue from that file" in program.stderr
    assert program.run("0 1", reuse="resume") == ("2 2", "0 1")


def test_locked_updates_of_an_executor_are_all_made_again(tmp_path: Path) -> None:
    text = """
import fcntl

def count(x):
    with open("count.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        file = Path("count")
        file.write_text(str(int(file.read_text()) + 1 if file.exists() else 1))
    return x

run(count, numbers, Executor)
print(Path("count").read_text())
"""
    program = Program(tmp_path, text)
    assert [program.run()[0][-1] for _ in range(2)] == ["4", "8"]


@pytest.mark.parametrize("lock", ["rows", 'open("rows.lock", "w")'])
def test_locked_append_of_an_executor_happens_once(tmp_path: Path, lock: str) -> None:
    """The first run is killed by a call, before that call has written."""
    text = f"""
import fcntl

os.environ["PYBOINC_TEST_PID"] = str(os.getpid())

def append(x):
    if os.access(f"../kill{{x}}", os.F_OK):
        os.kill(int(os.environ["PYBOINC_TEST_PID"]), signal.SIGKILL)
        signal.pause()
    with open("rows.csv", "a") as rows, {lock} as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        print(x, file=rows, flush=True)

with Executor(1) as pool:
    for x in numbers:
        pool.submit(append, x).result()
print(*Path("rows.csv").read_text().split())
"""
    program = Program(tmp_path, text)
    program.run_until_killed(2)
    assert [program.run()[0] for _ in range(2)] == ["0 1 2 3"] * 2


def test_finished_run_of_another_function_leaves_a_run_to_resume(tmp_path: Path) -> None:
    program = Program(tmp_path, "def work(x):\n    note(x)\nrun_one_by_one(work, numbers)")
    program.run_until_killed(2)
    script = program.workdir / "fit.py"
    text = script.read_text()
    script.write_text(text.replace("    note(x)\nrun", "    note(-x)\nrun"))
    program.run()
    script.write_text(text)
    assert program.run()[1] == "2 3"


@pytest.mark.parametrize("consume", ["os.remove(name)", 'os.replace(name, "done")'])
def test_file_that_a_later_call_consumes_is_written_again(tmp_path: Path, consume: str) -> None:
    text = f"""
def produce(x):
    Path(f"part{{x}}.txt").write_text(str(x))
    return f"part{{x}}.txt"

def consume(name):
    text = Path(name).read_text()
    {consume}
    return text

with Pool(1) as pool:
    print(*pool.map(consume, pool.map(produce, numbers)))
"""
    program = Program(tmp_path, text)
    assert [program.run()[0] for _ in range(2)] == ["0 1 2 3"] * 2


def test_threads_that_submit_one_function_share_its_spot_check(tmp_path: Path) -> None:
    text = """
from concurrent.futures import ThreadPoolExecutor

with ProcessPoolExecutor(1) as pool, ThreadPoolExecutor(4) as threads:
    print(*threads.map(lambda x: pool.submit(scale, x).result(), numbers))
"""
    program = Program(tmp_path, SCALE + text)
    program.run("1 2 3 4")
    assert len(program.run("1 2 3 4")[1].split()) == 1


def test_warning_does_not_make_an_executors_calls_depend_on_the_script(tmp_path: Path) -> None:
    text = """
import warnings

def work(x, log):
    with open(log, "a") as file:
        print(x, file=file)
    warnings.warn("inexact")
    return x

run(functools.partial(work, log="../calls.log"), numbers, Executor)
"""
    program = Program(tmp_path, text)
    program.run()
    (program.workdir / "fit.py").write_text(HEADER + text + "# edited\n")
    assert program.run() == ("0 1 2 3", "3")


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("run(abs, numbers)", "other arguments than in the last run"),
        (
            "Pool(1).starmap(max, [(n, hidden()) for n in range(4)])",
            "max() is recomputed: since the last run its argument 2 changed",
        ),
        ("run(len, [numbers])", "its argument 1 changed (if that is not intended, seed random"),
        ("run(lambda x: numbers[x], [0])", "only a part of numbers, pass that part as an argument"),
    ],
    ids=["plain arguments", "constant argument", "other arguments", "global table"],
)
def test_unchanged_program_says_how_to_keep_its_results(
    tmp_path: Path, text: str, advice: str
) -> None:
    program = Program(tmp_path, text.replace("run(", "numbers = [hidden()]\nrun("))
    program.run()
    program.hide(2)
    program.run()
    assert advice in program.stderr


def test_clean_removes_only_outdated_results(tmp_path: Path) -> None:
    """The images are so large that they are stored as parts, and their arguments are too."""
    text = f"""
import numpy
from pyboinc.executor.dispatch import pool_batch

pool_batch._MANY_OUTDATED_BYTES = {pool_batch._MANY_OUTDATED_BYTES // 1000}

def render(image):
    note(int(image[0]))
    return image + end

with Pool(1, max_output="100kB") as pool:
    print(*(int(image[0]) for image in pool.map(render, [numpy.full(10**5, x) for x in numbers])))
"""
    program = Program(tmp_path, text)
    directory = str(program.workdir.path)
    program.run("1 2", end=10)
    program.run("3", end=20)
    assert (
        "outdated results take 3.2 MB; to remove them: pyboinc clean --outdated" in program.stderr
    )
    program.run("1", end=20)
    assert "to remove 2.4 MB of outdated results" in run_cli("status", directory).stdout
    removal = run_cli("clean", "--outdated", "--yes", directory).stdout
    assert "the outdated results of 2 jobs, 2.4 MB" in removal
    status = run_cli("status", directory).stdout
    assert "the cache takes 3." in status and "outdated" not in status
    assert run_cli("errors", directory).stdout.startswith("No ")
    assert program.run("1 3", end=20, reuse="trust") == ("21 23", "")
    assert program.run("1 2", end=10, reuse="trust") == ("11 12", "1 2")


LISTS_ITS_OWN_FOLDER = """
def count_inputs(x):
    note(x)
    os.makedirs(f"case{x}", exist_ok=True)
    count = sum(name.endswith(".in") for name in os.listdir(f"case{x}"))
    Path(f"case{x}/count.out").write_text(str(count))
    return count

run(count_inputs, numbers, POOL)
"""


@pytest.mark.parametrize("pool", ["ProcessPoolExecutor", "Executor"])
def test_folder_that_a_call_made_and_listed_is_tracked(tmp_path: Path, pool: str) -> None:
    program = Program(tmp_path, LISTS_ITS_OWN_FOLDER.replace("POOL", pool))
    assert program.run() == ("0 0 0 0", "0 1 2 3")
    assert program.run(reuse="trust") == ("0 0 0 0", "")
    (tmp_path / "job/case2/new.in").touch()
    assert program.run(reuse="trust")[0] == "0 0 1 0"


WRITES_IN_THE_BACKGROUND = """
import threading
from concurrent.futures import ThreadPoolExecutor

@functools.cache
def threads():
    return ThreadPoolExecutor(1)

def save_at_exit(x):
    threading.main_thread().join()
    Path(f"{x}.out").touch()

@functools.cache
def start_writer():
    threading.Thread(target=save_at_exit, args=("all",)).start()

def leave_thread(x):
    note(x)
    start_writer()
    return x

def wait_for_threads(x):
    note(x)
    thread = threading.Thread(target=abs, args=(x,))
    thread.start()
    thread.join()
    watchdog = threading.Timer(600, abs, args=(x,))
    watchdog.start()
    watchdog.cancel()
    return threads().submit(abs, x).result() + 1
"""


def test_call_that_leaves_a_thread_running_is_made_again(tmp_path: Path) -> None:
    program = Program(tmp_path, WRITES_IN_THE_BACKGROUND + "run_one_by_one(leave_thread, numbers)")
    assert program.run_until_killed(2)[1] == "0 1"
    assert program.run() == ("0 1 2 3", "0 1 2 3")
    assert "that left a thread running are made again" in program.stderr


def test_call_that_waits_for_its_threads_is_reused(tmp_path: Path) -> None:
    program = Program(
        tmp_path, WRITES_IN_THE_BACKGROUND + "run_one_by_one(wait_for_threads, numbers)"
    )
    program.run()
    assert program.run() == ("1 2 3 4", "0")


@pytest.mark.parametrize("job", ["1_0", "1_1"], ids=["original", "spot check"])
def test_rerun_replaces_every_stored_result_of_a_call(tmp_path: Path, job: str) -> None:
    program = Program(tmp_path, "def work(x): note(x); return hidden()\nrun(work, numbers)")
    assert program.run("0") == program.run("0") == ("1", "0")
    program.hide(2)
    assert run_cli("rerun", job, program.workdir.path).exit_code == 0
    printed, _computed = program.run("0", reuse="trust")
    assert printed == "2"
    assert program.run("0", reuse="trust") == ("2", "")
