"""Programs that were changed, their master killed before each step of its next run.

Whatever the step, the run after it gives the answer of the changed program, and so does one more.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path
from typing import NamedTuple

from runs.masters import SLAVE, Workdir, crash

from sweep import Part
from sweep.shared import is_meant, memory

START = """
import random
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

names, seen = {}, []

def make_calls():
    for number in INPUTS:
        names[pyboinc_call("app_slave.py", Input(number))] = f"number {number}"

def handle(output, job):
    seen.append((names.get(job.index, ""), output.value))
    if job.index < 3:
        pyboinc_call("app_slave.py", Input(job.index + MORE))

pyboinc_master(make_calls, handle)
"""

END = """
print(sorted(seen), names)
"""

TWO_PHASES = """
def more_calls():
    for number in range(3):
        pyboinc_call("app_slave.py", Input(number + len(seen)))

pyboinc_master(more_calls, lambda output: seen.append(("", output.value)))
"""


class Change(NamedTuple):
    """What is changed between two runs, and the flags of the second one."""

    before: str
    after: str
    slave: str = SLAVE
    flags: tuple[str, ...] = ()


def _program(inputs: str, more: int, phases: str = "") -> str:
    return START.replace("INPUTS", inputs).replace("MORE", str(more)) + phases + END


FOUR = _program("range(4)", 100)
CHANGES = {
    "inputs": Change(FOUR, _program("range(1, 6)", 100)),
    "handler": Change(FOUR, _program("range(4)", 101)),
    "random": Change(*(_program("random.sample(range(99), 4)", more) for more in (100, 200))),
    "slave": Change(FOUR, FOUR, SLAVE.replace("** 2", "** 2 + 0"), ("--trust-old-results",)),
    "phases": Change(*(_program(f"range({n}, 4)", 100, TWO_PHASES) for n in (0, 1))),
}
"""By name, what is tried."""


def sweep(seed: int, only: str) -> Part:
    """Kill at each step, or at the one that *only* names, as in ``inputs: 12``."""
    part = Part()
    for name, change in CHANGES.items():
        for stopped in (False, True):
            what = f"{name}, half-way" if stopped else name
            if not is_meant(what, only.partition(":")[0]):
                continue
            with tempfile.TemporaryDirectory(prefix="pyboinc-changed-", dir=memory()) as path:
                _sweep(part, only, what, change, Path(path), seed, stopped)
    return part


def _sweep(
    part: Part, only: str, what: str, change: Change, path: Path, seed: int, stopped: bool
) -> None:
    """Try one change, after a first run that was *stopped* half-way or came to its end."""
    place = Workdir(path / "job", {"app_master.py": change.before})
    place.run(f"--seed={seed}", environ=crash("handle", number=3) if stopped else None)
    (place / "crashed").unlink(missing_ok=True)
    shutil.copytree(place.path, path / "before")
    steps = path / "steps"
    expected = _changed(path, change).run(*change.flags, environ={"PYBOINC_TEST_STEPS": str(steps)})
    number_of_steps = steps.read_text().count("master\t")
    for number in range(1, number_of_steps + 1):
        if not is_meant(f"{what}: {number}", only):
            continue
        place = _changed(path, change)
        place.run(*change.flags, environ=crash("*", number=number))
        again = place.run(*change.flags)
        last = place.run()
        part.count("masters of changed programs killed before a step")
        if not again.stdout == last.stdout == expected.stdout != "":
            part.failures.append(f"{what}: {number}: {again} {last} {expected}")


def _changed(path: Path, change: Change) -> Workdir:
    """Return the job directory as the first run left it, with the changed program."""
    shutil.rmtree(path / "job")
    shutil.copytree(path / "before", path / "job")
    return Workdir(path / "job", {"app_master.py": change.after, "app_slave.py": change.slave})
