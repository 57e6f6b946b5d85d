"""Measures the simulator's speed by processor time, in turns with earlier commits.

    python benchmarks/simulator.py [--against COMMIT...] [--hosts N] [--hours H] [--rounds N]

There are two workloads, and each run has a process of its own:

* *steady*: hosts that ask for one job at a time and never run out of work, about 43 results a
  host-day.  It is the workload of ComBoS (see ``combos.py``).
* *planned*: the whole command ``pyboinc plan``, for a batch of 30 jobs a host with quorum 2,
  whose clients keep BOINC's buffers.

All commits run at once on one core, so that they take turns every few milliseconds: the speed of a
shared computer changes by half from one second to the next.  The median of the rounds counts.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Any

ROOT = Path(__file__).resolve().parent.parent


def run_steady(hosts: int, hours: float) -> dict[str, float]:
    """Simulate the steady workload; return host-days a second, and bytes and results a host."""
    sys.path.append(str(ROOT / "tests/support"))
    from pyboinc_simulator.volunteers import presets
    from pyboinc_simulator.volunteers.population import HostGroup, Population
    from pyboinc_simulator.world.policies import JobTemplate, Policies
    from pyboinc_simulator.world.world import World
    from simulations.scenarios import never_run_out

    from pyboinc.config.faults.distributions import constant, exponential

    group = HostGroup(
        count=hosts,
        speed_gflops=exponential(1 / 0.1734).clipped(0.07, 117.71),
        availability=presets.SETI_ALL_IID,
        error_rate=constant(0.05),
        wrong_rate=constant(0.05),
    )
    policies = Policies(
        buffer_min=0.0,
        daily_result_quota=0,
        jobs_at_a_time=1,
        bandwidth=80e6,
        feeder_slots=max(100, hosts // 4),  # so that no host is told that there is no work
    )
    template = JobTemplate(
        flops=7.56e12, min_quorum=2, delay_bound=1e8, input_bytes=1024.0, output_bytes=1024.0
    )
    kilobytes_before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    started = time.process_time()
    world = World(Population([group], 1), policies)
    never_run_out(world, template)
    world.run(hours * 3600)
    seconds = time.process_time() - started
    kilobytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - kilobytes_before
    host_days = hosts * hours / 24
    return {
        "rate": host_days / seconds,
        "bytes": kilobytes * 1024 / hosts,
        "results": world.counters.sent / host_days,
    }


@dataclass
class Contestant:
    """The sources of one commit, and what was measured with them."""

    name: str
    tree: Path
    bytecode: Path
    steady_runs: list[dict[str, float]] = field(default_factory=list)
    planned_seconds: list[float] = field(default_factory=list)
    planned_days: float = 0.0

    def measure_steady(self, hosts: int, hours: float) -> None:
        # Each commit's own copy of this file knows the names that its simulator has.
        run, _ = self._run_python(f"benchmarks/simulator.py --apart run {hosts} {hours} {{}}")
        self.steady_runs.append(run)

    def measure_planned(self, hosts: int) -> None:
        flags = f"--jobs {30 * hosts} --hosts {hosts} --quorum 2 --seeds 1 --json"
        printed, seconds = self._run_python(f"-m pyboinc plan {flags}")
        self.planned_days = printed["points"][0]["days"]["p50"]
        self.planned_seconds.append(seconds)

    def _run_python(self, arguments: str) -> tuple[Any, float]:
        """Run Python with this commit's sources; return its JSON and its processor time."""
        environment = {
            **os.environ,
            "PYTHONPATH": f"{self.tree}{os.pathsep}{self.tree / 'simulator'}",
            "PYTHONPYCACHEPREFIX": str(self.bytecode),
            "PYTHONDONTWRITEBYTECODE": "",
        }
        command = [sys.executable, "-P", *arguments.split()]
        with subprocess.Popen(
            command, cwd=self.tree, env=environment, stdout=subprocess.PIPE
        ) as process:
            assert process.stdout is not None
            printed = json.load(process.stdout)
            _, _, usage = os.wait4(process.pid, 0)
        return printed, usage.ru_utime + usage.ru_stime

    def describe(self) -> str:
        rate, size, results = (
            median(run[name] for run in self.steady_runs) for name in ("rate", "bytes", "results")
        )
        return (
            f"{self.name:10} steady: {rate:,.0f} host-days/s, {size:,.0f} bytes a host,"
            f" {results:.3f} results a host-day;"
            f" planned: {median(self.planned_seconds):.2f} s, {self.planned_days} days"
        )


def measure_round(contestants: list[Contestant], hosts: int, hours: float) -> None:
    """Run each workload once, with all contestants at the same time."""
    with ThreadPoolExecutor(len(contestants)) as pool:
        list(pool.map(lambda contestant: contestant.measure_steady(hosts, hours), contestants))
        list(pool.map(lambda contestant: contestant.measure_planned(hosts), contestants))


def export_commit(commit: str, directory: Path) -> Path:
    """Write the files of *commit* into *directory*, and return that."""
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    return directory


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", nargs="+", default=[], metavar="COMMIT")
    parser.add_argument("--hosts", type=int, default=1000)
    parser.add_argument("--hours", type=float, default=24.0, help="of the steady workload")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--apart", nargs=4, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.apart:
        _, hosts, hours, _ = options.apart
        print(json.dumps(run_steady(int(hosts), float(hours))))
        return
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    with tempfile.TemporaryDirectory() as temporary:
        trees = {
            commit: export_commit(commit, Path(temporary, str(number)))
            for number, commit in enumerate(options.against)
        }
        trees["this tree"] = ROOT
        bytecode = Path(temporary, "bytecode")
        contestants = [Contestant(name, tree, bytecode) for name, tree in trees.items()]
        for _ in range(options.rounds):
            measure_round(contestants, options.hosts, options.hours)
    for contestant in contestants:
        print(contestant.describe())


if __name__ == "__main__":
    main()
