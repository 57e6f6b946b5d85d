"""Collects the final states of a program's simulated jobs, to compare with other backends."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

from job_hosts.computers import ISOLATION
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.campaign.master_program import MasterProgram
from pyboinc_simulator.campaign.simulated_project import SimulatedProject
from pyboinc_simulator.campaign.volunteers import Volunteers
from runs.masters import Workdir

from pyboinc.config.faults import FaultPlan

COLUMNS = ("instance", "server_state", "outcome", "client_state", "validate_state", "exit_status")

States = dict[str, tuple[int, int | None, list[tuple[int, ...]]]]
"""For each job's name: its error mask, its accepted instance, and each instance's COLUMNS."""


def simulate_states(
    workdir: Workdir, flags: tuple[str, ...], faults: FaultPlan, *, to_the_end: bool = False
) -> States:
    """Simulate the program in *workdir* on hosts that are always on; return its jobs' states.

    If *to_the_end* is true, the simulation continues after the master has ended, until the
    remaining instances have been reported.
    """
    campaign = Campaign(
        MasterProgram(workdir / "app_master.py", flags=flags), 1, ISOLATION, 64_000_000
    )
    projects: list[SimulatedProject] = []

    def create_and_keep_project(*arguments: Any) -> SimulatedProject:
        projects.append(SimulatedProject(*arguments))
        return projects[-1]

    try:
        with patch("pyboinc_simulator.campaign.campaign.SimulatedProject", create_and_keep_project):
            run = campaign.run(Volunteers(["lhc-2024/always:20"]), faults)
        assert run.last_exit.exit_code == 0, run.last_exit.stderr
    finally:
        campaign.close()
    (project,) = projects
    if to_the_end:
        project.world.run_until_outcome()
    states: States = {}
    for job in project.jobs:
        rows = job.database_rows()
        results = [tuple(int(getattr(row, name)) for name in COLUMNS) for row in rows.results]
        workunit = rows.workunit
        states[job.name] = int(workunit.error_mask), workunit.canonical_instance, results
    return states
