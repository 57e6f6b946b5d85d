"""Builds job directories whose parts were restored from a backup, to test that a master notices.

A careless restore mixes old and new files.  To imitate that, a program is killed part of the way
through, and its job directory is copied: this is the *earlier* snapshot.  The program then resumes
and finishes, which gives the *later* snapshot.  A :class:`Mixture` takes some pieces from the
earlier snapshot, and the rest from the later one.  A *moment* is one of the points at which the
first run can be killed.

The program is then run a third time, in the mixed directory.  It must print the right answer or
refuse to run.  Its handlers may make different calls than before, like those of a program that
reads the clock or asks a person.  The environment variable ``TIMELINE`` (1 or 2) selects which
calls they make.
"""

from __future__ import annotations

import itertools
import os
import random
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from runs.masters import Run, Workdir, crash

PIECES = {
    "record": (".pyboinc/run.json",),
    "logs": (".pyboinc/spool", ".pyboinc/journal"),
    "project": (".pyboinc/local",),
    "checkpoint": ("pyboinc_checkpoint",),
    "new": ("new",),
    "old": ("old",),
}
"""The pieces of a job directory.  The paths of one piece always come from the same snapshot."""

TYPES = """
from dataclasses import dataclass

@dataclass(frozen=True)
class Input:
    number: int

@dataclass(frozen=True)
class Output:
    number: int
    value: int
"""

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input().number
pyboinc_return_output(Output(number, number ** 2))
"""

MASTER = """
import os
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

timeline = int(os.environ["TIMELINE"])
total = 0

def first():
    for number in range(4):
        pyboinc_call("app_slave.py", Input(number))

def second():
    for number in range(2):
        pyboinc_call("app_slave.py", Input(1000 * timeline + 100 + number))

def handle(output, job):
    global total
    assert output.number == job.input.number, "a foreign outcome was handled"
    total += output.value
    if job.index < 4:
        pyboinc_call("app_slave.py", Input(1000 * timeline + 10 + job.index))

pyboinc_master(first, handle)
pyboinc_master(second, handle)
print("The answer is", total)
"""
"""Makes four calls, one more call from the handler of each, and two calls in a second phase."""

FILES = {"app_types.py": TYPES, "app_slave.py": SLAVE, "app_master.py": MASTER}

EARLIER = (
    crash("handled", number=1),
    crash("handled", number=3),
    crash("handled", "*_5.out"),
    crash("make calls", number=2),
)
"""For each moment, the environment that kills the first run at that point."""


def answer(timeline: int) -> int:
    """Return the sum of the squares of all inputs, if all calls were made with this *timeline*."""
    later = [1000 * timeline + 10 + number for number in range(4)]
    last = [1000 * timeline + 100 + number for number in range(2)]
    return sum(number**2 for number in [*range(4), *later, *last])


@dataclass(frozen=True)
class Mixture:
    """One test case: the pieces to take from the *earlier* snapshot.

    *moment* is an index into :data:`EARLIER`.  *timeline* is the value of ``TIMELINE`` for the run
    in the mixed directory.
    """

    moment: int
    earlier: Sequence[str]
    timeline: int

    def __str__(self) -> str:
        pieces = "+".join(self.earlier) or "nothing"
        return f"moment {self.moment}, {pieces} restored, timeline {self.timeline}"


def mixtures() -> Iterator[Mixture]:
    """Yield every combination of pieces, for each moment and both timelines."""
    for moment, timeline in itertools.product(range(len(EARLIER)), (1, 2)):
        for number in range(len(PIECES) + 1):
            for earlier in itertools.combinations(PIECES, number):
                yield Mixture(moment, earlier, timeline)


class Moments:
    """Creates the two snapshots of each moment below *path*, once, and mixes them."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._prepared_moments: set[int] = set()

    def snapshots(self, moment: int) -> tuple[Path, Path]:
        """Return the paths of the earlier and the later snapshot for *moment*."""
        earlier = self._path / f"{moment}.earlier"
        later = self._path / f"{moment}.later"
        if moment not in self._prepared_moments:
            workdir = Workdir(self._path / f"{moment}", FILES)
            killed = workdir.run(environ={"TIMELINE": "1", **EARLIER[moment]})
            assert killed.killed, killed
            workdir.crashed()
            workdir.wait_for_processes()
            shutil.copytree(workdir.path, earlier)
            run = workdir.run(environ={"TIMELINE": "1"})
            assert run.stdout == f"The answer is {answer(1)}\n", run
            shutil.copytree(workdir.path, later)
            self._prepared_moments.add(moment)
        return earlier, later

    def mix(self, mixture: Mixture, path: Path) -> Workdir:
        """Create the job directory that *mixture* describes at *path*."""
        earlier, later = self.snapshots(mixture.moment)
        shutil.copytree(later, path)
        for piece in mixture.earlier:
            for name in PIECES[piece]:
                _replace(earlier / name, path / name)
        return Workdir(path, FILES)


def _replace(source: Path, target: Path) -> None:
    if target.is_dir():
        shutil.rmtree(target)
    elif target.exists():
        target.unlink()
    if source.is_dir():
        shutil.copytree(source, target)
    elif source.exists():
        shutil.copy(source, target)


def judge_run(workdir: Workdir, mixture: Mixture, run: Run) -> str:
    """Return "right", "refused", or "wrong: ..." for a *run* in a mixed directory."""
    if "foreign outcome" in run.stderr or "Traceback" in run.stderr:
        return f"wrong: {run}"
    if run.code in (2, 4) and run.stdout == "" and "--fresh" in run.stderr:
        return "refused"
    if run.code != 0:
        return f"wrong: {run}"
    # Two answers are right: all calls come from the earlier runs, or all come from this run.
    if run.stdout not in {
        f"The answer is {answer(timeline)}\n" for timeline in {1, mixture.timeline}
    }:
        return f"wrong: {run}"
    return "right"


def run_mixture(moments: Moments, mixture: Mixture, path: Path) -> str:
    """Run the program in a mixed directory and return the verdict of :func:`judge_run`.

    If the program refuses to run, it must succeed with ``--fresh``.
    """
    workdir = moments.mix(mixture, path)
    environ = {"TIMELINE": str(mixture.timeline)}
    verdict = judge_run(workdir, mixture, workdir.run(environ=environ))
    if verdict == "refused":
        fresh_run = workdir.run("--fresh", environ=environ)
        if fresh_run.stdout != f"The answer is {answer(mixture.timeline)}\n":
            verdict = f"wrong: after a refusal, --fresh ends with {fresh_run}"
    workdir.wait_for_processes()
    shutil.rmtree(path)
    return verdict


def sample_mixtures(seed: int, number: int, moment: int) -> list[Mixture]:
    """Return a random sample of *number* mixtures for one *moment*."""
    candidates = [mixture for mixture in mixtures() if mixture.moment == moment]
    return random.Random(seed).sample(candidates, number)


def unused_path(path: Path) -> Path:
    """Return an unused path in the directory *path*, for one mixture."""
    return path / f"mixture{len(os.listdir(path))}"
