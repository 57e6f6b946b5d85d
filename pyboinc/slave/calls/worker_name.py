"""Names a job's process like a pool's worker.

Scripts take a worker's number from that name, as in ``int(current_process().name.split("-")[-1])``.
"""

from __future__ import annotations

from multiprocessing import current_process


def name_as_worker(number: int = 1) -> None:
    """A job that has files of its own is alone in its process, and must not differ by host."""
    process = current_process()
    process.name = f"ForkPoolWorker-{number}"
    vars(process)["_identity"] = (number,)
