"""Tests ``pyboinc.Pool``, mostly by comparing a script's output with that of Python's pool."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from runs.masters import Workdir

from pyboinc import Pool, system

HEADER = """
import itertools, multiprocessing, os, queue, threading, time
from pyboinc import Pool

def square(x):
    return x * x

def inverse(x):
    return 1 / x

def forever(_=None):
    time.sleep(3600)

def outcome(function, *arguments):
    try:
        return function(*arguments)
    except Exception as error:
        return type(error).__module__, type(error).__name__
"""

METHODS = """
def begin(value):
    global offset
    offset = value

def shifted(x, factor=1):
    return factor * x + offset

def broken():
    yield from (1, 2, 3)
    raise KeyError

with Pool(2, begin, [100]) as pool:
    print(pool._processes, pool.apply(shifted, (1,), {"factor": 2}))
    print(pool.map(square, iter(range(5))), pool.map(square, range(5), 2), pool.map(square, []))
    print(pool.starmap(shifted, [(1, 2), [3]]), pool.starmap_async(pow, [(2, 3)]).get())
    print(list(pool.imap(square, range(5), 2)), sorted(pool.imap_unordered(square, iter([1, 2]))))
    print(list(pool.imap(square, [])), outcome(pool.map, square, broken()))
    print(outcome(pool.map, inverse, [1, 0]), outcome(pool.apply, square, 5))
    print(outcome(pool.imap, square, [], 0), outcome(pool.join))
    for results in pool.imap(inverse, [1, 0, 2]), pool.imap(square, broken()):
        print([outcome(next, results) for _ in range(5)])
    results = pool.imap(square, broken(), 2)
    print([outcome(next, results) for _ in range(3)])

    seen = []
    good = pool.map_async(square, [2], callback=seen.append, error_callback=print)
    good.wait()
    bad = pool.apply_async(inverse, [0], callback=print, error_callback=seen.append)
    bad.wait()
    print(seen, good.ready(), good.successful(), bad.successful())

    # Each item depends on the previous result.
    items = queue.SimpleQueue()
    items.put(2)
    for result in pool.imap(square, iter(items.get, 256)):
        items.put(result)
        print(result)

    last = pool.imap(square, iter(range(3)))
    pool.close()
    print(outcome(pool.map, square, [1]))
    pool.join()
    print(list(last))
"""

TERMINATED = """
with Pool(2) as pool:
    result = pool.apply_async(forever)
    print(outcome(result.get, 0.01), outcome(result.successful))
    print(outcome(pool.imap(forever, [1]).next, 0.01))
pool.join()
print(result.ready())

with Pool(2) as pool:
    print(next(result for result in pool.imap(square, itertools.count()) if result > 50))

pool = Pool(2)
pool.apply_async(forever)
pool.apply_async(square, [3], callback=lambda _: pool.terminate()).wait()
pool.join()
"""

NEVER_CLOSED = """
pool = Pool(2)
pool.apply_async(forever)
print(pool.apply(square, [3]))
"""

TWO_POOLS = """
def process(_):
    return os.getpid()

with Pool(1, maxtasksperchild=1) as outer:
    with Pool(1) as inner:
        inner.apply_async(forever)
    print(len(set(outer.map(process, range(3), 1))))
"""


LONG_MAPS = """
if "pyboinc" in Pool.__module__:
    import pyboinc.pools.pool as module
    module._MAX_CALLS_AHEAD = 20
    module._SLICE_CALLS = 7

def meet(number):
    return barrier.wait(60) >= 0 if number % 50 == 0 else number

barrier = multiprocessing.Barrier(2)
with Pool(2) as pool:
    print(pool.map(square, range(90)), pool.map(square, [3] * 40, 4))
    print(pool.starmap(pow, [(2, number) for number in range(60)]))
    print(outcome(pool.map, inverse, range(-50, 50)), outcome(pool.starmap, pow, range(60)))
    print(pool.map(meet, range(100), 50), list(pool.imap(meet, range(100), 50)))
"""


def run(path: Path, source: str) -> Any:
    workdir = Workdir(path, {"app.py": source})
    ran = workdir.run(command=[sys.executable, "app.py"], environ={"PYBOINC_BACKEND": "local"})
    assert ran.code == 0, ran.stderr
    return ran


def script(body: str) -> str:
    """Return a program that runs *body*, and forks its worker processes.

    Python's other start methods would need ``if __name__ == "__main__":`` around *body*.
    Where a fork is not safe, the system's default is kept; PyBOINC's pools need no such guard.
    """
    start_method = "multiprocessing.set_start_method('fork')" if system.CAN_FORK else ""
    return f"{HEADER}\n{start_method}\n{body}"


@pytest.mark.parametrize(
    "body",
    [METHODS, TERMINATED, NEVER_CLOSED, TWO_POOLS, LONG_MAPS],
    ids=["methods", "terminated", "never closed", "two pools", "long maps"],
)
def test_script_prints_the_same_as_with_multiprocessing(body: str, tmp_path: Path) -> None:
    original = script(body).replace("from pyboinc import", "from multiprocessing import")
    expected = subprocess.check_output([sys.executable, "-c", original], text=True, timeout=60)

    assert run(tmp_path, script(body)).stdout == expected


def test_long_map_is_submitted_in_slices_but_counted_whole(tmp_path: Path) -> None:
    body = """
import pyboinc.pools.pool as module
from pyboinc.master.reporting.progress import Display
module._MAX_CALLS_AHEAD = 20
module._SLICE_CALLS = 10
totals = []
Display.show = lambda _, counts, *rest: totals.append(counts.total)
with Pool(2) as pool:
    pending = []
    watch = pool._results.watch
    pool._results.watch = lambda *a: (watch(*a), pending.append(pool._results._unfinished))
    assert pool.map(square, range(300)) == [x * x for x in range(300)]
print(max(pending) <= 30, min(totals) > 250)
"""
    assert run(tmp_path, script(body)).stdout == "True True\n"


def test_signal_handler_can_terminate_the_pool_while_it_submits_a_slice(tmp_path: Path) -> None:
    body = """
import signal
import pyboinc.pools.pool as module
module._MAX_CALLS_AHEAD = module._SLICE_CALLS = 10

class Interrupting:
    def __reduce__(self):
        signal.raise_signal(signal.SIGTERM)

def stop(*_):
    pool.terminate()
    print("terminated", flush=True)
    os._exit(0)

signal.signal(signal.SIGTERM, stop)
pool = Pool(2)
pool.map(square, [*range(30), Interrupting()])
"""
    assert run(tmp_path, script(body)).stdout == "terminated\n"


def test_calls_of_an_interrupted_map_count_although_they_were_not_submitted(tmp_path: Path) -> None:
    body = """
import pyboinc.pools.pool as module
module._MAX_CALLS_AHEAD = module._SLICE_CALLS = 10

def interrupt_after_first_slice(handler, *_):
    if slices:
        with handler._changed:
            handler._changed.wait_for(lambda: not handler._unfinished)
        raise KeyboardInterrupt
    slices.append(1)

slices = []
module._ResultHandler.wait_for_room = interrupt_after_first_slice
try:
    with Pool(2) as pool:
        pool.map(square, range(50))
except KeyboardInterrupt as error:
    print(error)
"""
    assert run(tmp_path, script(body)).stdout.startswith("stopped with 10 of 50 handled")


def test_long_map_of_a_thread_continues_after_the_main_thread_has_ended(tmp_path: Path) -> None:
    body = """
import pyboinc.pools.pool as module
module._MAX_CALLS_AHEAD = module._SLICE_CALLS = 10

def wait(number):
    began.set()
    return ended.wait(60) and number

def work():
    with Pool(2) as pool:
        print(sum(pool.map(wait, range(100))))

began = multiprocessing.Event()
ended = multiprocessing.Event()
threading.Thread(target=work).start()
threading.Thread(target=lambda: (threading.main_thread().join(), ended.set())).start()
began.wait(60)
"""
    assert run(tmp_path, script(body)).stdout == "4950\n"


def test_terminated_workers_are_not_reported_as_errors(tmp_path: Path) -> None:
    body = """
def hang(_):
    began.set()
    forever()

began = multiprocessing.Event()
with Pool(2) as pool:
    pool.map_async(hang, range(2))
    began.wait()
"""
    stderr = run(tmp_path, script(body)).stderr
    assert "first error" not in stderr
    assert not re.search("[1-9] failed", stderr)


@pytest.mark.usefixtures("trusted_cache")
def test_imap_reuses_the_results_of_an_earlier_map(tmp_path: Path) -> None:
    body = "with Pool(2) as pool:\n    print(*getattr(pool, sys.argv[1])(square, range(4)))"
    workdir = Workdir(tmp_path, {"app.py": script(f"import sys\n{body}")})
    first, second = (
        workdir.run(command=[sys.executable, "app.py", name], environ={"PYBOINC_BACKEND": "local"})
        for name in ("map", "imap")
    )

    assert first.stdout == second.stdout == "0 1 4 9\n"
    assert "calls are those of an earlier run" in second.stderr


def test_pool_can_be_used_inside_a_call(tmp_path: Path) -> None:
    body = """
from pyboinc import ProcessPoolExecutor

def total(count):
    with Pool(1, quiet=True) as pool:
        return sum(pool.map(square, range(count)))

if __name__ == "__main__":  # on a Mac, the inner pool spawns its workers
    with ProcessPoolExecutor(1) as executor:
        print(executor.submit(total, 4).result())
"""

    assert run(tmp_path, script(body)).stdout == "14\n"


def test_failing_callback_is_logged_and_the_pool_continues(tmp_path: Path) -> None:
    """The callback is ``inverse``, which divides by the result, 0."""
    body = "with Pool(1) as pool:\n    print(pool.apply_async(square, [0], None, inverse).get())"
    ran = run(tmp_path, script(body))

    assert ran.stdout == "0\n"
    assert "ZeroDivisionError" in ran.stderr


@pytest.mark.parametrize(
    "arguments", [{"processes": 0}, {"maxtasksperchild": 0}, {"maxtasksperchild": "12"}]
)
def test_invalid_argument_is_refused(arguments: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="must be"):
        Pool(**arguments)


FEEDS = """
import concurrent.futures, sys, threading
import pyboinc
from pyboinc.pools import pool

pool._MAX_LOCAL_BYTES_AHEAD = 1_000_000
room = threading.Semaphore(2)
read = 0

class Frames:
    def __len__(self):
        return 5

    def __iter__(self):
        frame = [0]
        for frame[0] in range(5):
            room.acquire()
            yield frame

def images():
    global read
    while True:
        read += 1
        yield bytes(100_000)

def write(data):
    sys.stdout.buffer.write(data)

with pyboinc.Pool(2) as workers:
    for total in workers.imap(sum, Frames()):
        room.release()
        print(total, end=" ")
    ahead = [read - number for number, _ in zip(range(40), workers.imap(len, images()))]
    print(max(ahead) < 40, flush=True)
with open("printed", "w") as sys.stdout, pyboinc.ProcessPoolExecutor(1) as workers:
    workers.submit(write, bytes(range(256))).result()
    assert isinstance(workers, concurrent.futures.ProcessPoolExecutor)
sys.stdout = sys.__stdout__
"""


def test_imap_and_printed_bytes_behave_as_with_pythons_pool(tmp_path: Path) -> None:
    """``Frames`` reuses one buffer and waits for earlier results, and ``images`` is endless."""
    ran = Workdir(tmp_path, {"fit.py": FEEDS}).run(command=[sys.executable, "fit.py"])
    assert (ran.stdout, ran.code) == ("0 1 2 3 4 True\n", 0), ran
    assert (tmp_path / "printed").read_bytes() == bytes(range(256))


SUBMITS_IN_A_CALLBACK = """
import queue
from pyboinc import ProcessPoolExecutor

futures = queue.SimpleQueue()
with ProcessPoolExecutor(1) as pool:
    first = pool.submit(abs, -2)
    first.add_done_callback(lambda _: futures.put(pool.submit(str, first.result())))
    print(futures.get().result())
"""


def test_callback_can_submit_a_new_function(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"fit.py": SUBMITS_IN_A_CALLBACK})
    assert workdir.run(command=[sys.executable, "fit.py"]).stdout == "2\n"
