"""The flags that BOINC's feeder needs, or jobs that failed on every host block all other jobs.

The feeder offers a hundred results at a time, and keeps offering each until some host gets it.  A
job that failed on every host has one more result, which no host may get, because no host gets two
results of a job.  After a hundred such jobs the project sends no more jobs at all.
"""

from __future__ import annotations

from pyboinc.backends.boinc.daemon_config import Daemon

PROGRAM = "feeder"

FEEDER_SLOTS = 100
"""How many results the feeder offers at a time, if config.xml does not set another number."""

_PURGE_FLAG = "--purge_stale 1"
"""Has a result that no host got within a minute replaced by another one."""

_RANDOM_ORDER_FLAG = "--random_order"
"""In the usual order, the oldest first, the replaced results would come back at once."""

_ORDER_FLAG_NAMES = (
    "random_order",
    "random_order_db",
    "priority_asc",
    "priority_order",
    "priority_order_create_time",
    "batch_accel",
)


def missing_flags(daemon: Daemon) -> list[str]:
    """Return the flags that the feeder *daemon* lacks.  An order that somebody has chosen stays."""
    flag_names = {word.lstrip("-") for word in daemon.words if word.startswith("-")}
    missing = [] if "purge_stale" in flag_names else [_PURGE_FLAG]
    return missing if flag_names.intersection(_ORDER_FLAG_NAMES) else [*missing, _RANDOM_ORDER_FLAG]


def command_with_flags(daemon: Daemon) -> str:
    """Return the command of the feeder *daemon* with all the flags that it needs."""
    return " ".join([daemon.command.strip(), *missing_flags(daemon)])
