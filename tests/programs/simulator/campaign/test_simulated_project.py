"""The emulator and the simulator leave every workunit (job) in the same final state.

The same program runs on both, with the same seed and faults, and the database rows are compared.
``States`` maps each job's name to its error mask, its accepted instance, and its instances' rows.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from runs.masters import MASTER, Workdir
from simulations.simulated_states import COLUMNS, States, simulate_states

from pyboinc.config.faults import FaultKind, FaultPlan, parse_faults

JOBS = 25


MASTER_END_WITH_ERROR_HANDLER = """
def handle_error(failure):
    print(failure.index, failure.reason)

pyboinc_master(make_calls, handle_result, handle_error)
"""


@pytest.fixture
def workdir(tmp_path: Path) -> Workdir:
    """A program that continues if a job fails permanently."""
    master = MASTER.format(calls=JOBS).replace(
        "pyboinc_master(make_calls, handle_result)\n", MASTER_END_WITH_ERROR_HANDLER
    )
    return Workdir(tmp_path / "app", {"app_master.py": master})


def emulated_states(workdir: Workdir, flags: tuple[str, ...]) -> States:
    """Run the program on the emulator, and return the states in its database."""
    run = workdir.run(*flags)
    assert run.code == 0, run.stderr
    states: States = {}
    query = f"select w.name, w.error_mask, w.canonical_instance, {', '.join(COLUMNS)}"
    rows = workdir.select(f"{query} from workunit w join result on workunit = w.id order by 1, 4")
    for name, mask, canonical, *columns in rows:
        states.setdefault(str(name), (mask, canonical, []))[2].append(tuple(columns))  # type: ignore[arg-type]
    return states


def jobs_without_late_instances(states: States, faults: FaultPlan) -> set[str]:
    """Return the jobs in which no instance misses its deadline.

    A late instance races with its replacement, so the job's final state depends on timing.
    """
    return {
        name
        for name, (_, _, rows) in states.items()
        if not any(
            FaultKind.LATE in faults.draw(int(name.rpartition("_")[2]), number)
            for number in range(len(rows))
        )
    }


def failed_jobs(states: States) -> set[str]:
    """Return the jobs that were given up.

    With a quorum, their final state depends on whether other instances end before the last error.
    """
    return {name for name, (mask, _, _) in states.items() if mask}


@pytest.mark.parametrize(
    ("rate", "kinds", "limits"),
    [
        (0.5, "", ("--max-errors=2",)),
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
    faults = FaultPlan(rate, parse_faults(kinds), seed)
    flags = (f"--seed={seed}", f"--failure-rate={rate}", f"--fault={kinds}", *limits)
    in_simulator = simulate_states(workdir, limits, faults)
    in_emulator = emulated_states(workdir, flags)
    assert len(in_emulator) == JOBS
    compared = jobs_without_late_instances(in_simulator, faults) & jobs_without_late_instances(
        in_emulator, faults
    )
    # Without a quorum, a job has one instance at a time, so there are no races.
    if any("quorum" in flag for flag in limits):
        compared -= failed_jobs(in_simulator) | failed_jobs(in_emulator)
    # Enough jobs must be left to compare.  With a quorum of 3, there are typically 12 to 22.
    assert len(compared) > JOBS / 4
    assert {name: in_simulator[name] for name in compared} == {
        name: in_emulator[name] for name in compared
    }
    assert {len(rows) for _, _, rows in in_simulator.values()} != {1}
