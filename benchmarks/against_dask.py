"""How long a pool and a master take on each route, against Dask on the same two cores.

    python benchmarks/against_dask.py [--on ROUTES] [--ssh NAME] [--sleep] [CALLSxSECONDS ...]

Each figure is the whole program, in a new directory.  Dask starts its two workers, and a served
project its server and its real client.  The lab is running already.  With --ssh, jobs also run on
that host, which must share this disk and should be this computer: once with copies, and once in
place.  Each such run logs in and starts its own server and client.  The lab's host and that of
--ssh have Python and the packages from an earlier run.
The interpreter needs the package distributed.  A timeline shows when each core ran a call.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from lab_clients import Office
from measuring import PROGRAMS, environment, in_turns, median, verdict

CORES = 2
TIMELINE_WIDTH = 80
BATCHES = "8x1", "81x0.1", "20x2", "120x1", "2000x0.1", "4x60"
WANTED_RATIOS = {"8x1": 1.5, "120x1": 1.1}
WANTED_OVER_SSH = 2.0
"""For a master's 81 short jobs, as a multiple of its local run."""


class Span(NamedTuple):
    """The seconds after the program's start at which a call began and ended."""

    start: float
    end: float


def by_core(calls: list[Span]) -> list[list[Span]]:
    """Assign each call to the core that has become free last before it."""
    cores: list[list[Span]] = []
    for call in sorted(calls):
        free = [core for core in cores if core[-1].end <= call.start]
        if free:
            max(free, key=lambda core: core[-1].end).append(call)
        else:
            cores.append([call])
    return cores


def timeline(calls: list[Span], seconds: float) -> str:
    """Draw one core's *calls* in a program of *seconds*, and say where the other time went."""
    moments = ((column + 0.5) * seconds / TIMELINE_WIDTH for column in range(TIMELINE_WIDTH))
    bar = "".join(
        "#" if any(call.start <= moment < call.end for call in calls) else "." for moment in moments
    )
    gaps = calls[-1].end - calls[0].start - sum(call.end - call.start for call in calls)
    after = seconds - calls[-1].end
    return f"{bar} idle {calls[0].start:.1f} s before, {gaps:.1f} between, {after:.1f} after"


def measure(command: list[str], variables: dict[str, str], scratch: Path, title: str) -> float:
    folder = tempfile.mkdtemp(dir=scratch)
    for name in "timed_calls.py", "timed_slave.py":
        shutil.copy(PROGRAMS / name, folder)
    start = time.time()
    done = subprocess.run(
        command,
        cwd=folder,
        env=environment() | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    seconds = time.time() - start
    if done.returncode:
        sys.exit(f"{title} ended with status {done.returncode}:\n{done.stderr}")
    printed = re.findall(r"call ([0-9.]+) ([0-9.]+)", done.stdout)
    calls = [Span(float(began) - start, float(ended) - start) for began, ended in printed]
    lines = [f"  {timeline(core, seconds)}" for core in by_core(calls)]
    print(f"{title}: {seconds:.1f} s", *lines, sep="\n", flush=True)
    return seconds


def variables_of(route: str, options: argparse.Namespace, scratch: Path) -> dict[str, str]:
    ssh = {"PYBOINC_SSH": options.ssh, "PYBOINC_SSH_CORES": str(CORES)}
    return {
        "dask": {},
        "local": {"PYBOINC_WORKERS": str(CORES)},
        "served": {"PYBOINC_BOINC_CLIENTS": "1"},
        "lab": {"PYBOINC_LAB": "1", "XDG_CONFIG_HOME": str(scratch / "ann")},
        "ssh": ssh | {"PYBOINC_RUN_IN_PLACE": "no"},
        "in-place": ssh | {"PYBOINC_RUN_IN_PLACE": "yes"},
    }[route]


def times_of(
    batch: str, routes: list[str], options: argparse.Namespace, scratch: Path
) -> dict[str, float]:
    """Return the median seconds of one *batch*, such as 8x15, for each route and kind."""
    contestants = {}
    for route in routes:
        for kind in ["dask"] if route == "dask" else options.kinds:
            name = "dask" if route == "dask" else f"{kind}, {route}"
            words = [kind, *batch.split("x"), "sleep" if options.sleep else "busy"]
            command = [options.python, "timed_calls.py", *words]
            variables = variables_of(route, options, scratch)
            contestants[name] = partial(measure, command, variables, scratch, f"{batch}, {name}")
    times, _ = in_turns(contestants, options.rounds)
    return {name: median(seconds) for name, seconds in times.items()}


def verdicts_of(batch: str, times: dict[str, float]) -> list[str]:
    if batch == "81x0.1" and {"master, local", "master, ssh"} <= times.keys():
        ratio = times["master, ssh"] / times["master, local"]
        return [verdict(f"{batch}, ssh", ratio, "times local", WANTED_OVER_SSH, at_least=False)]
    if "dask" not in times or batch not in WANTED_RATIOS:
        return []
    dask = times["dask"]
    return [
        verdict(
            f"{batch}, {name} ({seconds:.1f} s; Dask {dask:.1f} s)",
            seconds / dask,
            "times Dask",
            WANTED_RATIOS[batch],
            at_least=False,
        )
        for name, seconds in times.items()
        if name != "dask"
    ]


def _names(text: str) -> list[str]:
    return text.split(",")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    add = parser.add_argument
    add("batches", nargs="*", default=list(BATCHES), metavar="CALLSxSECONDS")
    add("--python", default=sys.executable, help="the interpreter of the PyBOINC to measure")
    add("--mirror", default="", metavar="DIR", help="where the lab takes its Pythons from")
    add("--on", metavar="ROUTES", type=_names, help="of dask,local,served,lab,ssh,in-place")
    add("--kinds", default="pool,master", type=_names)
    add("--ssh", default="", metavar="NAME", help="the host of the routes ssh and in-place")
    add("--rounds", type=int, default=1)
    add("--sleep", action="store_true", help="calls sleep instead of computing")
    options = parser.parse_args()
    routes = options.on or ["dask", "local", "served", "lab"]
    if options.ssh and not options.on:
        routes += "ssh", "in-place"
    verdicts = []
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if "lab" in routes:
            Office(scratch, options.python, options.mirror, stack, clients=1, cores=CORES)
        # The first runs take longer, while the user's packages reach the host.
        if to_warm_up := [route for route in routes if route in ("lab", "ssh")]:
            times_of(f"{CORES}x1", to_warm_up, options, scratch)
        for batch in options.batches:
            verdicts += verdicts_of(batch, times_of(batch, routes, options, scratch))
    print(*verdicts, sep="\n")


if __name__ == "__main__":
    main()
