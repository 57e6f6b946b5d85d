"""The emulated volunteers: which host gets an instance, and what goes wrong with it.

Both are drawn before the instance runs.  They depend on the seed and on the numbers of the job and
the instance, but never on timing.
"""

from __future__ import annotations

import platform
from collections.abc import Sequence
from typing import NamedTuple

from pyboinc.errors import ConfigurationError
from pyboinc.faults import FaultKind, FaultPlan
from pyboinc.faults.draws import uniforms
from pyboinc.faults.latency import Latency
from pyboinc.project import Result, quorum_hosts
from pyboinc.worker import slave_faults

_FAULT_DELAY_SECONDS = 0.25
"""The average time until the deadline passes if an injected fault keeps a host from answering.

The real deadline may be a week away, and nobody wants to wait a week for an injected fault.  An
administrator, too, would move the deadline of a host that is known to be gone.
"""

PYTHON_VERSION = platform.python_version()
PLATFORM_NAME = f"{platform.system()} {platform.machine()}"


class InstancePlan(NamedTuple):
    """The host and the faults that were drawn for one instance.

    The host reports the end of the instance ``latency`` seconds later.  If a fault prevents that,
    the deadline passes after ``fault_delay`` seconds.
    """

    host: str
    latency: float = 0.0
    faults: tuple[FaultKind, ...] = ()
    fault_delay: float = _FAULT_DELAY_SECONDS

    @property
    def slave_fault(self) -> str | None:
        """What the slave itself does wrong; None if it does nothing wrong."""
        return next((str(kind) for kind in self.faults if kind in slave_faults.KINDS), None)


def check_quorum(quorum: int, hosts: int) -> None:
    """Raise :class:`ConfigurationError` if a quorum needs more hosts than there are."""
    if quorum > hosts:
        raise ConfigurationError(
            f"a quorum of {quorum} needs as many hosts, and there are {hosts}; "
            f"give --hosts {quorum} or more"
        )


def is_emulated(name: str | None) -> bool:
    """Whether the host *name* is an emulated one, and not a real client's computer."""
    return name is not None and name.startswith("host-")


class EmulatedHosts:
    """A population of equal hosts, named host-1, host-2 and so on."""

    def __init__(self, count: int, faults: FaultPlan, latency: Latency) -> None:
        self._host_count = count
        self._faults = faults
        self._latency = latency

    def plan(self, sequence: int, instance: int, others: Sequence[Result]) -> InstancePlan:
        """Draw the host and the faults of an instance; *others* are those of the same workunit."""
        draws = uniforms(self._faults.seed, "host", sequence, instance)  # from 0 to 1
        return InstancePlan(
            host=self._choose_host(int(draws[0] * self._host_count), others),
            latency=self._latency.sample(draws[1]),
            faults=self._faults.draw(sequence, instance),
            fault_delay=_FAULT_DELAY_SECONDS * (0.5 + draws[2]),
        )

    def _choose_host(self, number: int, others: Sequence[Result]) -> str:
        """Return the host with this *number*, from 0 on, or the next suitable one.

        The best hosts have had none of the *others*.  If there is none, a host will do if nothing
        that it has had counts towards the quorum; and if there is none either, any host will.
        """
        for unsuitable in ({other.host for other in others}, quorum_hosts(others)):
            for step in range(self._host_count):
                name = f"host-{1 + (number + step) % self._host_count}"
                if name not in unsuitable:
                    return name
        return f"host-{1 + number}"
