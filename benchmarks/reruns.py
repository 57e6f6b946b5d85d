"""What a run's record costs: a short pool beside Python's, and resuming in a large project.

    python benchmarks/reruns.py [--rounds 5] [--files 20000]

The first row is the time of a whole script with 200 calls of 10 ms, from the start of Python to
its end.  The others are the times that listing and comparing the data take, in a project with many
small files and one of 10 GB.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
import time
from pathlib import Path

from measuring import cores, run

from pyboinc.reuse.runs import data_files

_SCRIPT = """
import time
from {module} import ProcessPoolExecutor

def work(number):
    end = time.process_time() + 0.01
    while time.process_time() < end:
        pass
    return number

if __name__ == "__main__":
    with ProcessPoolExecutor({workers}) as pool:
        assert list(pool.map(work, range(200))) == list(range(200))
"""


def seconds_of_script(module: str) -> float:
    source = _SCRIPT.format(module=module, workers=cores())
    began = time.perf_counter()
    run(["short_pool.py"], time_limit=60, files={"short_pool.py": source})
    return time.perf_counter() - began


def make_project(root: Path, files: int) -> None:
    for number in range(files):
        path = root / str(number // 200) / f"{number}.csv"
        path.parent.mkdir(exist_ok=True)
        path.write_text("1,2,3\n" * 100)
    with (root / "large.h5").open("wb") as file:
        file.truncate(10**10)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=5, help="turns for each (5)")
    parser.add_argument("--files", type=int, default=20_000, help="files in the project (20000)")
    given = parser.parse_args()
    modules = "pyboinc", "concurrent.futures"
    turns = [[seconds_of_script(module) for module in modules] for _ in range(given.rounds)]
    ours, pythons = map(statistics.median, zip(*turns, strict=True))
    print(f"200 calls of 10 ms: {ours:.2f} s, Python {pythons:.2f} s, {ours / pythons:.2f} times")

    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        make_project(root, given.files)
        began = time.perf_counter()
        states = data_files.with_digests(data_files.list_files([directory], root), root)
        listed = time.perf_counter()
        changes = data_files.find_changes(states, root)
        compared = time.perf_counter()
    print(f"listing {len(states):,} files: {listed - began:.2f} s")
    print(f"comparing them: {compared - listed:.2f} s, {len(changes)} changed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
