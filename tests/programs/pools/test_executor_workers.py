"""Tests the long-lived processes in which ``ProcessPoolExecutor`` runs its local calls.

In this file, a *worker* is such a process, not an emulated computer.  Most tests run a script,
whose source is the constant above the test.  A *gate* is a FIFO on which a call blocks until
another process opens it.
"""

from __future__ import annotations

import os
import sys
import threading
from functools import partial
from pathlib import Path

import numpy
import pytest
from runs.masters import Run, Workdir

from pyboinc.errors import RejectedResult
from pyboinc.pools.pickles import copier, seal, unseal
from pyboinc.pools.signatures import create_secret_key

HEADER = """
import multiprocessing, os, sys, threading
from functools import partial
from pyboinc import Executor, ProcessPoolExecutor
"""


def workdir_with(tmp_path: Path, script: str) -> Workdir:
    """Return a job directory with *script*, preceded by the imports in ``HEADER``."""
    return Workdir(tmp_path / "job", {"fit.py": HEADER + script})


def run(workdir: Workdir, *arguments: str) -> Run:
    environ = {"PYBOINC_BACKEND": "local", "PYBOINC_WORKERS": "2"}
    return workdir.run(command=[sys.executable, "fit.py", *arguments], environ=environ)


def printed_lines(workdir: Workdir, *arguments: str) -> list[str]:
    """Run the script, check that it succeeds, and return the lines that it printed."""
    ran = run(workdir, *arguments)
    assert ran.code == 0, ran
    return ran.stdout.splitlines()


SHARED_BY_FUNCTIONS = """
import random
from multiprocessing.util import Finalize

rng = random.Random(1)

def begin(starts, events):
    global seen
    seen = []
    with starts.get_lock():
        starts.value += 1
    Finalize(None, events.put, ["exited"], exitpriority=100)

def remember(item):
    seen.append(item)
    return multiprocessing.current_process().name

def recall(_):
    return len(seen), rng.random()

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    starts, events = context.Value("i"), context.Queue()
    with ProcessPoolExecutor(1, context, begin, (starts, events)) as pool:
        print(*set(pool.map(remember, range(5))))
        counts, draws = zip(*pool.map(recall, range(3)))
        print(*counts, len(set(draws)))
    print(starts.value, events.get_nowait())
"""


@pytest.mark.parametrize("name", ["Fork", "Spawn", "ForkServer"])
def test_worker_serves_all_functions_until_shutdown(tmp_path: Path, name: str) -> None:
    workdir = workdir_with(tmp_path, SHARED_BY_FUNCTIONS)
    assert printed_lines(workdir, name.lower()) == [f"{name}Process-1", "5 5 5 3", "1 exited"]
    workdir.wait_for_processes()


CHANGED_VARIABLE = """
from concurrent.futures import ThreadPoolExecutor

rate, lock, threads = 1, threading.Lock(), ThreadPoolExecutor(1)

def first(x):
    with lock:
        return threads.submit(abs, rate * x).result()

def second(x):
    return rate * x

def nested(x):
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(second, x).result()

first(0)
with ProcessPoolExecutor(1) as pool:
    with lock:
        print(pool.submit(first, 2).result())
    rate = 10
    print(pool.submit(second, 2).result(), pool.submit(nested, 3).result())
    buffered = pool.map(second, [4, 5], buffersize=2)
print(*buffered)
"""


def test_function_sees_the_program_as_at_its_first_call(tmp_path: Path) -> None:
    """A lock that the program held at that moment is free in the worker, and thread pools work."""
    assert printed_lines(workdir_with(tmp_path, CHANGED_VARIABLE)) == ["2", "20 30", "40 50"]


RECYCLED = """
from collections import Counter

def pid(_):
    return os.getpid()

with ProcessPoolExecutor(1, max_tasks_per_child=2) as pool:
    print(*Counter(pool.map(pid, range(6))).values())
    print(*Counter(pool.map(pid, range(12), chunksize=3)).values())
"""


def test_worker_is_replaced_after_max_tasks(tmp_path: Path) -> None:
    assert printed_lines(workdir_with(tmp_path, RECYCLED)) == ["2 2 2", "6 6"]


INITIALIZER_GENERATOR = """
import random

def begin():
    global rng
    rng = random.Random(7)

def draw(_):
    return rng.random()

with ProcessPoolExecutor(2, initializer=begin) as pool:
    print(*pool.map(draw, range(int(sys.argv[1]))), sep="\\n")
"""


def test_generator_of_initializer_has_a_stream_per_call(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, INITIALIZER_GENERATOR)
    first = printed_lines(workdir, "4")
    resumed = printed_lines(workdir, "8")
    assert (resumed[:4], len(set(resumed))) == (first, 8)


LARGE = """
def repeat(data, count):
    print("x" * count)
    return data * count

with ProcessPoolExecutor(1, max_output="100kB") as pool:
    print(len(pool.submit(repeat, b"ab", 2_000_000).result()))
"""


@pytest.mark.usefixtures("trusted_cache")
def test_results_and_output_of_any_size_are_delivered_and_reused(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, LARGE)
    assert printed_lines(workdir) == ["x" * 2_000_000, "4000000"]
    again = run(workdir)
    assert again.stdout.split() == ["x" * 2_000_000, "4000000"]
    assert "earlier run" in again.stderr


LONG_TEXTS = """
import tracemalloc

def solve(line):
    for _ in range(200):
        print(line * 10_000, end="")
        log.write(line * 10_000)
    log.flush()

with open("solver.log", "w") as log, ProcessPoolExecutor(1, max_output=sys.argv[2]) as pool:
    pool.submit(solve, "").result()
    tracemalloc.start()
    pool.submit(solve, sys.argv[1] + "\\n").result()
    assert tracemalloc.get_traced_memory()[1] < 8_000_000
"""


def test_long_texts_are_streamed_and_removed_with_their_result(tmp_path: Path) -> None:
    """With the small ``max_output``, the output itself is saved in parts/ too."""
    workdir = workdir_with(tmp_path, LONG_TEXTS)
    parts = tmp_path / "job/.pyboinc/parts"

    def long_parts() -> list[bytes]:
        return [path.read_bytes()[:3] for path in parts.iterdir() if path.stat().st_size > 1e6]

    for word, max_output in ("one", "64MB"), ("two", "10kB"):
        ran = run(workdir, word, max_output)
        assert ran.code == 0, ran.stderr
        text = f"{word}\n" * 2_000_000
        assert {ran.stdout, (tmp_path / "job/solver.log").read_text()} == {text}
    assert sorted(long_parts()) == [b"one", b"two"]
    clean = [sys.executable, "-m", "pyboinc", "clean", "--outdated", "--yes"]
    assert workdir.run(command=clean).code == 0
    assert long_parts() == [b"two"]


LARGE_ARGUMENTS = """
with ProcessPoolExecutor(1) as pool:
    print(*pool.map(len, [bytes(70 << 20), bytearray(5 << 20)]))
"""


def test_arguments_may_exceed_the_limit_on_inputs(tmp_path: Path) -> None:
    assert printed_lines(workdir_with(tmp_path, LARGE_ARGUMENTS)) == [f"{70 << 20} {5 << 20}"]


def test_damaged_large_result_is_rejected(tmp_path: Path) -> None:
    """``seal`` pickles and signs a result.  Above 100 bytes, it saves it to a file in parts/."""
    create_secret_key(tmp_path)
    sealed = seal(str(tmp_path), (bytes(1000), []), 100, str)
    assert unseal(str(tmp_path), sealed) == (bytes(1000), [])
    (saved,) = (tmp_path / "parts").iterdir()
    saved.write_bytes(b"damaged")
    with pytest.raises(RejectedResult, match="missing or damaged"):
        unseal(str(tmp_path), sealed)
    assert not saved.exists()


BAD_CALLS = """
def call(what):
    with open("calls.txt", "a") as file:
        print(what, file=file)
    if what == "exit":
        os._exit(4)
    if what == "memory":
        return len(bytearray(300 << 20))
    return (each for each in what) if what == "generator" else what

with ProcessPoolExecutor(1, memory="100MB") as pool:
    results = pool.map(call, ["a", "b", "exit"], chunksize=3)
    print(next(results), next(results))
    for future in [pool.submit(call, what) for what in ("exit", "generator")]:
        print(future.exception())
    print(pool.submit(call, "memory").exception())
    print(pool.submit(call, "c").result())
"""


def test_bad_call_fails_alone_and_finished_calls_are_not_repeated(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, BAD_CALLS)
    first, exited, unpicklable, memory, last = printed_lines(workdir)
    assert (first, last) == ("a b", "c")
    assert "exit status 4" in exited
    assert "cannot pickle 'generator'" in unpicklable
    assert "memory limit 100 MB reached" in memory
    calls = (workdir / "calls.txt").read_text().split()
    assert [call for call in calls if len(call) == 1] == ["a", "b", "c"]


CANNOT_START = """
with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), lambda: None) as pool:
    print(pool.submit(abs, -1).exception())
"""


def test_worker_that_cannot_start_fails_the_future(tmp_path: Path) -> None:
    (line,) = printed_lines(workdir_with(tmp_path, CANNOT_START))
    assert "pickle" in line or "when serializing" in line  # Python 3.14 adds that note


EXCEPTION_IN_BLOCK = """
def append(items, item):
    items.append(item)
    return len(items)

try:
    with ProcessPoolExecutor(1) as pool:
        function = partial(append, [])
        futures = [pool.submit(function, item) for item in "abc"]
        chunks = pool.map(function, "defg", chunksize=2)
        raise KeyError
except KeyError:
    print(*[future.result(0) for future in futures], *chunks)
"""


def test_exit_after_exception_waits_and_calls_get_their_own_data(tmp_path: Path) -> None:
    """As in Python's pool, the calls of one chunk share one copy of the partial's data."""
    assert printed_lines(workdir_with(tmp_path, EXCEPTION_IN_BLOCK)) == ["1 1 1 1 2 1 2"]


def test_copies_of_a_partial_have_their_own_arrays(tmp_path: Path) -> None:
    rng = numpy.random.default_rng(1)
    make_copy = copier(
        partial(print, numpy.zeros(200_001), numpy.ones(200_000), numpy.zeros(3), rng),
        str(tmp_path),
    )
    for array in make_copy().args[:3]:
        array += 5
    *arrays, generator = make_copy().args
    assert ([array.sum() for array in arrays], generator) == ([0, 200_000, 0], rng)


def test_partial_that_cannot_be_pickled_is_not_copied() -> None:
    function = partial(print, threading.Lock())
    assert copier(function, "")() is function


TERMINATED = """
def block(gate):
    open(gate, "w").close()
    threading.Event().wait()

pool = ProcessPoolExecutor(1)
future = pool.submit(block, sys.argv[1])
open(sys.argv[1]).close()
getattr(pool, sys.argv[2])()
print(type(future.exception()).__name__)
with ProcessPoolExecutor(1) as pool:
    print(pool.submit(abs, -1).result())
"""


@pytest.mark.parametrize("method", ["terminate_workers", "kill_workers"])
def test_ending_workers_breaks_only_their_pool(tmp_path: Path, method: str) -> None:
    os.mkfifo(tmp_path / "gate")
    workdir = workdir_with(tmp_path, TERMINATED)
    assert printed_lines(workdir, str(tmp_path / "gate"), method) == ["BrokenProcessPool", "1"]
    workdir.wait_for_processes()


CANCELLED = """
from concurrent.futures import as_completed

def read(path):
    open(path).close()

pool = ProcessPoolExecutor(1)
futures = [pool.submit(read, path) for path in [sys.argv[1], *[__file__] * 9]]
pool.shutdown(wait=False)
futures[-1].cancel()
open(sys.argv[1], "w").close()
print(sum(future.cancelled() for future in as_completed(futures)))
"""


def test_cancelled_future_completes_after_shutdown_without_waiting(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "gate")
    workdir = workdir_with(tmp_path, CANCELLED)
    assert printed_lines(workdir, str(tmp_path / "gate")) == ["1"]
    workdir.wait_for_processes()


DROPPED = """
from multiprocessing.util import Finalize

def begin():
    Finalize(None, lambda: open(sys.argv[1], "w").close(), exitpriority=0)

future = ProcessPoolExecutor(1, initializer=begin).submit(abs, -1)
open(sys.argv[1]).close()
print(future.result())
"""


def test_workers_of_a_dropped_pool_exit_when_done(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "gate")
    assert printed_lines(workdir_with(tmp_path, DROPPED), str(tmp_path / "gate")) == ["1"]


KILLED = """
import subprocess

def call(gate):
    child = subprocess.Popen(["sleep", "1000"], start_new_session=True)
    open(gate, "w").close()
    child.wait()

with ProcessPoolExecutor(1) as pool:
    pool.submit(call, sys.argv[1])
    open(sys.argv[1]).close()
    os.kill(os.getpid(), 9)
"""


def test_workers_do_not_outlive_a_killed_program(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "gate")
    workdir = workdir_with(tmp_path, KILLED)
    assert run(workdir, str(tmp_path / "gate")).killed
    workdir.wait_for_processes()


QUEUE = """
queue = multiprocessing.get_context("fork").Queue()

def send(item):
    queue.put(item)

queue.put(0)  # starts a thread that forks lack
with globals()[sys.argv[1]](2) as pool:
    list(pool.map(send, [1, 2, 3]))
print(*sorted(queue.get(timeout=30) for _ in range(4)))
"""


@pytest.mark.parametrize("name", ["ProcessPoolExecutor", "Executor"])
def test_calls_can_use_the_programs_queue(tmp_path: Path, name: str) -> None:
    assert printed_lines(workdir_with(tmp_path, QUEUE), name) == ["0 1 2 3"]


OPEN_FILE = """
def write(item):
    print(item, file=rows, flush=True)

with open("rows.txt", "w") as rows, ProcessPoolExecutor(2) as pool:
    list(pool.map(write, "abc"))
print(*sorted(open("rows.txt").read().split()))
"""


@pytest.mark.linux  # only forked workers inherit open files
def test_rows_in_an_inherited_file_are_there_after_each_run(tmp_path: Path) -> None:
    workdir = workdir_with(tmp_path, OPEN_FILE)
    assert [printed_lines(workdir), printed_lines(workdir)] == [["a b c"], ["a b c"]]


BARRIER = """
import pyboinc

def begin(barrier):
    barrier.wait(timeout=30)

if __name__ == "__main__":
    multiprocessing.set_start_method(sys.argv[2])
    barrier = multiprocessing.Barrier(int(sys.argv[3]) or 2)  # PYBOINC_WORKERS is 2
    make_pool = getattr(pyboinc, sys.argv[1])
    with make_pool(int(sys.argv[3]) or None, initializer=begin, initargs=[barrier]) as pool:
        print(*pool.map(abs, [-1]), *pool.map(abs, range(-4, 0)))
"""


@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param("Pool fork 3", marks=pytest.mark.linux),
        "Pool spawn 2",
        pytest.param("ProcessPoolExecutor fork 0", marks=pytest.mark.linux),
    ],
)
def test_all_workers_run_the_initializer_for_one_call(tmp_path: Path, arguments: str) -> None:
    """The barrier opens only if all workers start, even though the first map has just one call."""
    assert printed_lines(workdir_with(tmp_path, BARRIER), *arguments.split()) == ["1 4 3 2 1"]


BLOCKED_INITIALIZER = """
from pyboinc import Pool

def begin():
    if multiprocessing.current_process().name.endswith("-2"):
        threading.Event().wait()

with Pool(2, begin) as pool:
    print(pool.apply(abs, [-1]))
"""


def test_terminated_pool_does_not_wait_for_an_initializer(tmp_path: Path) -> None:
    assert printed_lines(workdir_with(tmp_path, BLOCKED_INITIALIZER)) == ["1"]


FAILING_INITIALIZER = """
with ProcessPoolExecutor(3, initializer=int, initargs=["no number"]) as pool:
    print("no number" in str(pool.submit(abs, 1).exception()))
"""


def test_error_of_initializer_is_reported_by_any_worker(tmp_path: Path) -> None:
    assert printed_lines(workdir_with(tmp_path, FAILING_INITIALIZER)) == ["True"]


RESUMED = """
import secrets, pyboinc

def measure(x):
    if x == 2:
        open("../gate").close()
    with open(f"{x}.txt", "w") as file:
        file.write(token := secrets.token_hex())  # a repeated call would draw another
    return token

with getattr(pyboinc, sys.argv[1])(2) as pool:
    for x, token in enumerate(getattr(pool, sys.argv[2])(measure, range(3))):
        print(token, flush=True)
        if x == 1 and not os.path.isfile("../gate"):
            os.kill(os.getpid(), 9)
"""


@pytest.mark.parametrize("arguments", ["ProcessPoolExecutor map", "Pool imap"])
def test_killed_program_resumes_with_its_results_and_files(tmp_path: Path, arguments: str) -> None:
    gate = tmp_path / "gate"
    workdir = workdir_with(tmp_path, RESUMED)
    os.mkfifo(gate)  # the last call blocks on it
    killed = run(workdir, *arguments.split())
    assert killed.killed
    workdir.wait_for_processes()
    gate.unlink()
    gate.touch()

    tokens = printed_lines(workdir, *arguments.split())

    assert tokens[:2] == killed.stdout.split()
    assert tokens == [(workdir / f"{x}.txt").read_text() for x in range(3)]


START_METHOD = """
import multiprocessing, pyboinc

is_forked = False

def ask():
    return is_forked

if __name__ == "__main__":
    {}
    is_forked = True
    with pyboinc.Pool(1) as pool:
        print(pool.apply(ask))
"""


@pytest.mark.linux
@pytest.mark.parametrize(
    ("statement", "is_forked"),
    [
        ("multiprocessing.RLock()  # as a tqdm bar does", "True"),
        ("multiprocessing.set_start_method('forkserver')", "False"),
    ],
)
def test_only_the_user_chooses_another_start_method(tmp_path, statement, is_forked):
    assert printed_lines(workdir_with(tmp_path, START_METHOD.format(statement))) == [is_forked]
