"""What a pool's script pays for an array that all calls share, and for very many input files.

    python benchmarks/large_values.py [--python PATH] [--mirror DIR] [--forms LIST] [PART ...]

The parts are hosts, local and files.  The first needs BOINC's client, the package distributed, and
6 GB in the temporary directory.  Memory and CPU time are those of the script's own process.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from lab_clients import Office
from measuring import PROGRAMS, environment, in_turns, median, verdict

HOSTS_MEGABYTES = 300
LOCAL_MEGABYTES = 10
FILES = 20_000


class ResourceUsage(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_bytes: float

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s, peak memory {self.peak_bytes / 1e6:.0f} MB"


def share_array(
    python: str, library: str, megabytes: int, form: str, **variables: str
) -> ResourceUsage:
    """Run shared_array.py in a new directory, with these environment *variables*."""
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(PROGRAMS / "shared_array.py", folder)
        done = subprocess.run(
            [python, "shared_array.py", library, str(megabytes), form],
            cwd=folder,
            env=environment() | variables,
            capture_output=True,
            text=True,
            check=False,
        )
    if done.returncode:
        sys.exit(f"{library}, {form} ended with status {done.returncode}:\n{done.stderr}")
    return ResourceUsage(*map(float, done.stdout.split()))


def hosts(options: argparse.Namespace, scratch: Path) -> Iterator[str]:
    """A lab with one real client of two cores, which counts the bytes that it receives."""
    run = partial(share_array, options.python)
    yield f"Dask, scatter: {run('dask', HOSTS_MEGABYTES, 'scatter')}"
    yield f"multiprocessing, starmap: {run('multiprocessing', HOSTS_MEGABYTES, 'starmap')}"
    with ExitStack() as stack:
        office = Office(scratch, options.python, options.mirror, stack, clients=1)
        run_in_lab = partial(run, "pyboinc", PYBOINC_LAB="1", XDG_CONFIG_HOME=str(scratch / "ann"))
        run_in_lab(1, "starmap")  # the client downloads Python and NumPy
        for form in options.forms:
            before = office.downloaded_bytes(*office.ports)
            cost = run_in_lab(HOSTS_MEGABYTES, form)
            downloaded = office.downloaded_bytes(*office.ports) - before
            yield f"lab, {form}: {cost}, {downloaded / 1e6:.1f} MB to the host"
            for what, size, bar in ("download", downloaded, 1.05), ("memory", cost.peak_bytes, 3):
                ratio = size / (HOSTS_MEGABYTES * 1e6)
                yield verdict(what, ratio, "times the array", bar, at_least=False)


def local(options: argparse.Namespace, scratch: Path) -> Iterator[str]:
    def cpu_seconds(library: str, form: str) -> float:
        return share_array(options.python, library, LOCAL_MEGABYTES, form).cpu_seconds

    libraries = "pyboinc", "multiprocessing"
    for form in "starmap", "apply", "partial":
        contestants = {name: partial(cpu_seconds, name, form) for name in libraries}
        times, _ = in_turns(contestants, options.rounds)
        ours, theirs = (median(times[name]) for name in libraries)
        what = f"{form} ({ours:.2f} CPU s; multiprocessing {theirs:.2f})"
        yield verdict(what, ours / theirs, "times multiprocessing", 2, at_least=False)


def files(options: argparse.Namespace, scratch: Path) -> Iterator[str]:
    """A served project with an emulated host.  The summary of what is sent starts the clock."""
    (scratch / "data").mkdir()
    for number in range(FILES):
        (scratch / f"data/{number}.txt").write_text(f"{number}\n" * 200)
    shutil.copy(PROGRAMS / "named_files.py", scratch)
    start = time.time()
    with subprocess.Popen(
        [options.python, "-u", "named_files.py"],
        cwd=scratch,
        env=environment() | {"PYBOINC_SERVE": "127.0.0.1:0", "PYBOINC_WORKERS": "1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as script:
        lines = [(time.time(), line) for line in script.stdout]
    if script.returncode:
        sys.exit("".join(line for _, line in lines))
    sent_at = next(moment for moment, line in lines if "takes this to" in line)
    first_call = min(float(line.split()[1]) for _, line in lines if line.startswith("call "))
    what = f"first of {FILES:,} calls on a host ({first_call - start:.1f} s after the start)"
    yield verdict(what, first_call - sent_at, "s after the summary", 10, at_least=False)


PARTS = {part.__name__: part for part in (hosts, local, files)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("parts", nargs="*", default=list(PARTS), metavar="PART")
    add("--python", default=sys.executable, help="the interpreter of the PyBOINC to measure")
    add("--mirror", default="", metavar="DIR", help="where the lab takes its Pythons from")
    add("--forms", default="starmap,partial,initargs,global", type=lambda names: names.split(","))
    add("--rounds", type=int, default=3, help="of the local part")
    options = parser.parse_args()
    for name in options.parts:
        print(f"{name}:")
        with tempfile.TemporaryDirectory() as scratch:
            for line in PARTS[name](options, Path(scratch)):
                print(f"  {line}", flush=True)


if __name__ == "__main__":
    main()
