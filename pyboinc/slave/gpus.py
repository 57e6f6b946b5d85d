"""Shows a job only the GPU that is reserved for it.

CUDA reads the variable below once, when it starts, so it must be set before the user's imports.
"""

from __future__ import annotations

import os

from pyboinc.errors import SlaveError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pyboinc.slave.boinc_api import InitData

DEVICES_VARIABLE = "CUDA_VISIBLE_DEVICES"

NO_DEVICE = ""

GPU_TYPE = "NVIDIA"
"""BOINC's name for the only kind of GPU that jobs can ask for."""

NO_GPU_FILE = "no_gpu"
"""A file of this name in a client's slot hides all GPUs, because they are reserved for other jobs.

Without it, a job that has not asked for a GPU sees whatever the client sees.
"""


def apply_assignment(slot: str, init_data: InitData) -> None:
    """Apply the client's assignment, which the client itself does not pass on to CUDA."""
    ordinal = round(init_data.number("gpu_device_num"))
    if init_data["gpu_type"] == GPU_TYPE and ordinal >= 0:
        pin_device(device_name(ordinal, os.environ.get(DEVICES_VARIABLE)))
    elif os.path.lexists(os.path.join(slot, NO_GPU_FILE)):
        os.environ[DEVICES_VARIABLE] = NO_DEVICE


def device_name(ordinal: int, visible: str | None) -> str:
    """Return the name of the GPU that has this *ordinal* if the variable's value is *visible*.

    >>> device_name(1, None), device_name(1, "3, 5")
    ('1', '5')
    """
    if visible is None:
        return str(ordinal)
    names = visible.replace(",", " ").split()
    if ordinal >= len(names):
        raise SlaveError(
            f"GPU {ordinal} was reserved for the job, but {DEVICES_VARIABLE} is {visible!r}; "
            "restart the BOINC client of this host"
        )
    return names[ordinal]


def pin_device(name: str) -> None:
    """Show this process the GPU *name*, also if the user's code assigns others to the variable.

    Many scripts begin with such an assignment, which would put all jobs on one card.  They may
    still hide all cards.
    """

    class PinnedEnvironment(type(os.environ)):  # type: ignore[misc]  # the class is private
        def __setitem__(self, key: str, value: str) -> None:
            chooses_gpu = key == DEVICES_VARIABLE and value not in (NO_DEVICE, "-1")
            super().__setitem__(key, name if chooses_gpu else value)

    os.environ[DEVICES_VARIABLE] = name
    os.environ.__class__ = PinnedEnvironment
