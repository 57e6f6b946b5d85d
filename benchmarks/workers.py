"""What an instance costs: runs that do nothing, on two workers, and where the time goes.

    python benchmarks/workers.py [RUNS] [fork|spawn] [WORKERS] [PRELOAD,...]

Prints instances a second, the CPU milliseconds of each by process, and its page faults.  With a
fork server these are most of the cost, and unlike times they are the same on a busy computer.
"""

from __future__ import annotations

import os
import resource
import select
import sys
import tempfile
import time
import zipfile
from pathlib import Path

from pyboinc import codec
from pyboinc.worker.run_request import RunRequest
from pyboinc.worker.worker import Worker

PREFETCH = 8
"""Runs that a worker has waiting, so that it never waits for this process."""

FILES = {
    "app_types.py": """
class Input:
    def __init__(self, value):
        self.value = value

class Output:
    def __init__(self, value):
        self.value = value
""",
    "app_slave.py": """
from pyboinc import pyboinc_get_input, pyboinc_return_output
from app_types import Output

job = pyboinc_get_input()
pyboinc_return_output(Output(job.value ** 2))
""",
}


def cpu(who: int) -> float:
    usage = resource.getrusage(who)
    return usage.ru_utime + usage.ru_stime


def cpu_of(worker: Worker) -> float:
    """Return the CPU seconds of the worker's keeper itself."""
    fields = Path(f"/proc/{worker._keeper.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def prepare(directory: Path) -> tuple[Path, bytes]:
    archive = directory / "archive.zip"
    with zipfile.ZipFile(archive, "w") as members:
        for name, text in FILES.items():
            (directory / name).write_text(text)
            members.write(directory / name, name)
    sys.path.insert(0, str(directory))
    import app_types  # type: ignore[import-not-found]  # made above

    return archive, codec.encode(app_types.Input(7))


def measure(directory: Path, runs: int, isolation: str, count: int, preload: list[str]) -> None:
    archive, data = prepare(directory)
    own = cpu(resource.RUSAGE_SELF)
    theirs = cpu(resource.RUSAGE_CHILDREN)
    began = time.perf_counter()
    workers = [Worker(isolation, preload) for _ in range(count)]  # type: ignore[arg-type]
    poller = select.poll()
    for worker in workers:
        poller.register(worker.fileno(), select.POLLIN)
    by_descriptor = {worker.fileno(): worker for worker in workers}
    names = iter(range(runs))

    def start(worker: Worker) -> None:
        number = next(names, None)
        if number is not None:
            slot = str(directory / "slots" / str(workers.index(worker)))
            worker.start(
                RunRequest(
                    str(number),
                    slot,
                    archive=str(archive),
                    slave="app_slave.py",
                    input=data,
                    time_limit=60,
                    memory=1e9,
                    disk=1e9,
                    max_output=10**6,
                )
            )

    for _ in range(PREFETCH):
        for worker in workers:
            start(worker)
    done = 0
    while done < runs:
        for descriptor, _ in poller.poll():
            worker = by_descriptor[descriptor]
            for ended in worker.reports():
                assert (ended.exit_status, ended.reason) == (0, None), ended
                done += 1
                start(worker)
    elapsed = time.perf_counter() - began
    keepers = sum(cpu_of(worker) for worker in workers)
    for worker in workers:
        worker.close()
    own = cpu(resource.RUSAGE_SELF) - own
    theirs = cpu(resource.RUSAGE_CHILDREN) - theirs
    each = 1000 / runs
    print(
        f"{isolation} {','.join(preload) or '-'}: {runs / elapsed:.0f} runs/s; "
        f"CPU ms a run: {(own + theirs) * each:.3f} "
        f"= master {own * each:.3f} + keepers {keepers * each:.3f} "
        f"+ fork servers and slaves {(theirs - keepers) * each:.3f}; "
        f"{resource.getrusage(resource.RUSAGE_CHILDREN).ru_minflt / runs:.0f} page faults a run"
    )


def main() -> None:
    arguments = dict(enumerate(sys.argv[1:]))
    with tempfile.TemporaryDirectory() as directory:
        measure(
            Path(directory),
            int(arguments.get(0, 5000)),
            arguments.get(1, "fork"),
            int(arguments.get(2, 2)),
            list(filter(None, arguments.get(3, "").split(","))),
        )


if __name__ == "__main__":
    main()
