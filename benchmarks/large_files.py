"""What large inputs and jobs with several cores cost in a lab with real BOINC clients.

    python benchmarks/large_files.py [--python PATH] [--mirror DIR] [PART ...]

The options are those of lab_clients.py.  The parts are downloads, memory and cores; each has a new
lab.  They need 8 GB in the temporary directory.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from lab_clients import Office, rows_of, wait_until

EXAMPLE = Path(__file__).parent.parent / "examples/asteroid_search"

READING_MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: pyboinc_call("app_slave.py", None), print, include=["data.bin"])
"""
READING_SLAVE = """
import os
from pyboinc import pyboinc_return_output

pyboinc_return_output(os.path.getsize("data.bin"))
"""
MIXED_MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for cores in (1, 2, 4, 1, 1, 3, 2, 2, 1, 1, 1, 1, 1, 3, 1, 2):
        pyboinc_call("app_slave.py", 2 + cores % 3, cores=cores)

pyboinc_master(make_calls, lambda output: print(*output))
"""
MIXED_SLAVE = """
import time
from pyboinc import pyboinc_cores, pyboinc_get_input, pyboinc_return_output

start = time.time()
time.sleep(pyboinc_get_input())
pyboinc_return_output((start, time.time(), pyboinc_cores()))
"""

NewOffice = Callable[..., Office]


def write_program(folder: Path, master: str, slave: str) -> Path:
    folder.mkdir()
    (folder / "app_master.py").write_text(master)
    (folder / "app_slave.py").write_text(slave)
    return folder


def answer_and_pictures(folder: Path, master: subprocess.Popen[str]) -> tuple[str, list[bytes]]:
    answer, _ = master.communicate(timeout=1200)
    pictures = [path.read_bytes() for path in sorted(folder.glob("finds/*"))]
    shutil.rmtree(folder / "finds")
    return answer, pictures


def downloads(new_office: NewOffice) -> str:
    """Run the example locally, in the lab despite a kill, and there again with an edited slave."""
    office = new_office(clients=2)
    folder = Path(shutil.copytree(EXAMPLE, office.path / "example"))
    subprocess.run([sys.executable, "make_exposures.py"], cwd=folder, check=True)
    expected = answer_and_pictures(folder, office.run(folder))

    killed = office.run(folder, "--lab", "--fresh")
    parts = partial(office.path.glob, "lab/**/pyb_large_*.part")
    wait_until(lambda: any(path.stat().st_size > 100e6 for path in parts()))
    killed.kill()
    killed.wait()
    lines = [f"master killed with {sum(path.stat().st_size for path in parts()) / 1e6:.0f} MB sent"]

    for batch, flags in {"first batch": (), "edited slave": ("--fresh",)}.items():
        before = list(map(office.downloaded_bytes, office.ports))
        is_same = answer_and_pictures(folder, office.run(folder, "--lab", *flags)) == expected
        after = map(office.downloaded_bytes, office.ports)
        sizes = (f"{(end - start) / 1e6:.2f}" for start, end in zip(before, after, strict=True))
        verdict = "the same" if is_same else "NOT THE SAME"
        lines.append(f"{batch}: {' and '.join(sizes)} MB; answer and pictures {verdict} as locally")
        with open(folder / "app_slave.py", "a") as slave:
            slave.write("edited = True\n")
    return "\n  ".join(lines)


def memory(new_office: NewOffice) -> str:
    """The peaks of the master and of the lab.  With the first job, the lab also packs Python."""
    office = new_office(clients=1)
    peaks = []
    for size in (1, 2, 200_000_000, 2_000_000_000):
        folder = write_program(office.path / f"{size}", READING_MASTER, READING_SLAVE)
        with open(folder / "data.bin", "wb") as file:
            file.truncate(size)
        Path(f"/proc/{office.lab.pid}/clear_refs").write_text("5")  # resets its peak
        master = office.run(folder, "--lab")
        peak_of_master = os.wait4(master.pid, 0)[2].ru_maxrss
        assert rows_of(master) == [[size]]
        status = Path(f"/proc/{office.lab.pid}/status").read_text()
        peak_of_lab = int(re.findall(r"VmHWM:\s+(\d+)", status)[0])
        master_mb, lab_mb = (round(peak * 1024 / 1e6) for peak in (peak_of_master, peak_of_lab))
        peaks.append(f"{size:,} bytes: master {master_mb} MB, lab {lab_mb} MB")
    return "\n  ".join(peaks)


def cores(new_office: NewOffice) -> str:
    office = new_office(clients=1, cores=4)
    folder = write_program(office.path / "mixed", MIXED_MASTER, MIXED_SLAVE)
    jobs = rows_of(office.run(folder, "--lab"))
    most = max(
        sum(width for start, end, width in jobs if start <= moment < end) for moment, _, _ in jobs
    )
    return f"{len(jobs)} jobs of 1 to 4 cores used at most {most:.0f} of a client's 4 at once"


PARTS = {part.__name__: part for part in (downloads, memory, cores)}


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--python", default=sys.executable)
    parser.add_argument("--mirror", default="")
    options = parser.parse_args()
    for name in options.parts or PARTS:
        with ExitStack() as stack:
            path = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            new_office = partial(Office, path, options.python, options.mirror, stack)
            print(f"{name}:\n  {PARTS[name](new_office)}", flush=True)


if __name__ == "__main__":
    main()
