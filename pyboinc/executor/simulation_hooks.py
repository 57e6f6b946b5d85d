"""Lets ``pyboinc simulate`` change how a pool behaves, so that its runs are repeatable and fast.

The simulator sets the variables below before it starts the user's program.  Outside a simulation
they are None, false or empty.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

JOBS_OF_A_POOL = 100
"""The number of jobs into which a pool groups its calls in a simulation.  Grouping them by their
measured duration, as usual, would not be repeatable."""

is_sampling = False
"""For ``--sample``: each call gets a job of its own, and a slow call gets no full trial."""

on_trial_run: Callable[[], None] | None = None
"""Called whenever a trial starts a run, to show that the program is not stuck."""

on_slow_trial: Callable[[int, float], None] | None = None
"""Called for a slow trial, with the number of calls and the seconds that the first has taken."""

on_job_of_hosts: Callable[..., None] | None = None
"""Called for each job that has come back, with the arguments of ``PublicSettings.add_job``."""

around_call: Callable[[], None] | None = None
"""Called in a local worker before and after each call."""

kept_trials: Path | None = None
"""A directory in which the simulated runs of the program share the results of their trials."""

keeps_local_runs = False
"""Whether they also share their local runs, because this run starts as the first one did."""

trial_modules: list[str] = []
trial_variables: dict[str, str] = {}
"""The modules that a trial's volunteer job imports first, and its extra environment variables.

With them, the simulator keeps that job from changing the user's files.
"""

has_one_worker = False
has_new_worker_for_each_call = False
"""These override a pool's arguments, to find out whether its calls affect one another."""
