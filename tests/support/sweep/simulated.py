"""Examples in virtual time, their master killed before each of its steps.

Three in ten instances fail besides; the answer must be that of the run without faults.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys

from source import ROOT

from sweep import Part
from sweep.shared import is_meant

EVERY_STEP = ("--every-crash-point",)
SOME_STEPS = ("--master-crashes=2", "--seeds=20")

EXAMPLES = {
    "sum_of_squares": EVERY_STEP,
    "evolution": EVERY_STEP,
    "hyper_parameters": SOME_STEPS,  # each of its masters takes seconds
}
"""By name the flags that say where their masters are killed."""


def sweep(seed: int, only: str) -> Part:
    """Simulate each example, or the one that *only* names."""
    part = Part()
    for name, flags in EXAMPLES.items():
        if is_meant(name, only):
            _simulate(part, name, (*flags, f"--seed={seed}"))
    return part


def _simulate(part: Part, name: str, flags: tuple[str, ...]) -> None:
    program = str(ROOT / "examples" / name / "app_master.py")
    processes = f"--processes={len(os.sched_getaffinity(0))}"
    command = [sys.executable, "-m", "pyboinc", "simulate", program, "--json", processes]
    command += ["--select=faults", "--failure-rate=0.3", *flags]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if not done.stdout:
        part.failures.append(f"{name}: exit code {done.returncode}: {done.stderr}")
        return
    for run in json.loads(done.stdout)["runs"]:
        part.count("simulated masters killed before a step", len(run["killed_before"]))
        if not run["same"]:
            part.failures.append(f"{run['repeat']}: {' '.join(run['differences'])}")
