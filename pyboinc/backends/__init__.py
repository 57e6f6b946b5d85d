"""The backends, which run a master's jobs: local, served, boinc and simulated.

Those for labs, ssh and Slurm are in :mod:`pyboinc.lab`.
All implement :mod:`pyboinc.jobs.backend_api`.  This package is the public place of that interface,
for third parties, and has every type that its signatures name::

    from pyboinc.backends import Backend, Counts
"""

from pyboinc.config import Settings
from pyboinc.jobs.backend_api import (
    GIVEN_UP,
    NOTE,
    WITHDRAWN,
    Attempt,
    Backend,
    Counts,
    Failure,
    Hosts,
    Job,
    WaitReason,
    failure_from_bytes,
    failure_to_bytes,
)
from pyboinc.jobs.backend_api.attempt_rows import AttemptRow
from pyboinc.jobs.backend_api.measurements import BatchMeasurements, Total
from pyboinc.jobs.backend_api.statuses import InstanceStatus
from pyboinc.jobs.jobdir import JobDirectory

__all__ = [
    "GIVEN_UP",
    "NOTE",
    "WITHDRAWN",
    "Attempt",
    "AttemptRow",
    "Backend",
    "BatchMeasurements",
    "Counts",
    "Failure",
    "Hosts",
    "InstanceStatus",
    "Job",
    "JobDirectory",
    "Settings",
    "Total",
    "WaitReason",
    "failure_from_bytes",
    "failure_to_bytes",
]
