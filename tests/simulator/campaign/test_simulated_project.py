"""The emulator and the simulator take every workunit through the same states."""

from __future__ import annotations

from pathlib import Path

import pytest
from masters import MASTER, Workdir
from simulated_states import COLUMNS, States, simulated

from pyboinc.faults import FaultKind, FaultPlan, parse_faults

pytestmark = pytest.mark.unmeasured

JOBS = 25


TOLD = """
def handle_error(failure):
    print(failure.index, failure.reason)

pyboinc_master(make_calls, handle_result, handle_error)
"""


@pytest.fixture
def workdir(tmp_path: Path) -> Workdir:
    """A program whose jobs may fail for good."""
    master = MASTER.format(calls=JOBS).replace("pyboinc_master(make_calls, handle_result)\n", TOLD)
    return Workdir(tmp_path / "app", {"app_master.py": master})


def emulated(workdir: Workdir, flags: tuple[str, ...]) -> States:
    """What the emulator's database holds when the program has ended."""
    run = workdir.run(*flags)
    assert run.code == 0, run.stderr
    found: States = {}
    query = f"select w.name, w.error_mask, w.canonical_instance, {', '.join(COLUMNS)}"
    rows = workdir.select(f"{query} from workunit w join result on workunit = w.id order by 1, 4")
    for name, mask, canonical, *columns in rows:
        found.setdefault(str(name), (mask, canonical, []))[2].append(tuple(columns))  # type: ignore[arg-type]  # numbers
    return found


def never_late(states: States, faults: FaultPlan) -> set[str]:
    """The workunits of which no instance is late: what is, races with what replaces it."""
    return {
        name
        for name, (_, _, rows) in states.items()
        if not any(
            FaultKind.LATE in faults.draw(int(name.rpartition("_")[2]), number)
            for number in range(len(rows))
        )
    }


def has_enough_errors(states: States) -> set[str]:
    """The workunits that were given up: the last error races with what is in progress."""
    return {name for name, (mask, _, _) in states.items() if mask}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rate", "kinds", "limits"),
    [
        pytest.param(0.5, "", ("--max-errors=2",), marks=pytest.mark.sweep),
        (
            0.0,
            "error=0.2,garbage=0.2,lost_upload=0.1,wrong=0.2,duplicate=0.2",
            ("--quorum=3", "--max-errors=4"),
        ),
    ],
)
def test_simulator_and_emulator_reach_same_workunit_states(
    workdir: Workdir, rate: float, kinds: str, limits: tuple[str, ...], seed: int
) -> None:
    """Fidelity: the same program, seed and faults give the same instances, outcomes and masks."""
    faults = FaultPlan(rate, parse_faults(kinds), seed)
    flags = (f"--seed={seed}", f"--failure-rate={rate}", f"--fault={kinds}", *limits)
    there = simulated(workdir, limits, faults)
    here = emulated(workdir, flags)
    assert len(here) == JOBS
    compared = never_late(there, faults) & never_late(here, faults)
    if any("quorum" in one for one in limits):  # with one instance at a time nothing races
        compared -= has_enough_errors(there) | has_enough_errors(here)
    assert len(compared) > JOBS / 4  # 12 to 22 of 25 with a quorum of 3, in 40 seeds
    assert {name: there[name] for name in compared} == {name: here[name] for name in compared}
    assert {len(rows) for _, _, rows in there.values()} != {1}
