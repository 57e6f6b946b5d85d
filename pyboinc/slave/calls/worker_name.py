"""Names a job's process like a pool's worker.

Scripts take a worker's number from that name, as in ``int(current_process().name.split("-")[-1])``.
"""

from __future__ import annotations

from multiprocessing import current_process


def name_as_worker(number: int = 1) -> None:
    """Give this process the name and the identity of a pool's worker with this *number*.

    A job on a host is always worker 1, so that its results do not depend on the host.
    """
    process = current_process()
    process.name = f"ForkPoolWorker-{number}"
    vars(process)["_identity"] = (number,)
