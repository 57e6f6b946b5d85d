"""What PyTorch costs in a lab with two real BOINC clients, of which one seems to have two GPUs.

    python benchmarks/large_packages.py --python PATH [--mirror DIR]

--python names an interpreter that has PyBOINC and PyTorch; --mirror is as in lab_clients.py.  The
script runs examples/learning_rates twice, and needs a C compiler and the test dependencies.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from lab_clients import Office

ROOT = Path(__file__).resolve().parents[1]
EXAMPLE = ROOT / "examples/learning_rates"


def run_batch(office: Office, name: str) -> None:
    folder = Path(shutil.copytree(EXAMPLE, office.path / name))
    before = list(map(office.downloaded_bytes, office.ports))
    start = time.monotonic()
    master = office.run(folder, "--lab", script="train.py")
    peak_of_master = os.wait4(master.pid, 0)[2].ru_maxrss * 1024
    seconds = time.monotonic() - start
    answer, _ = master.communicate()
    if answer != (EXAMPLE / "expected_output.txt").read_text():
        sys.exit(f"the {name} batch has printed {answer!r}")
    after = map(office.downloaded_bytes, office.ports)
    with_gpus, without = (new - old for old, new in zip(before, after, strict=True))
    status = Path(f"/proc/{office.lab.pid}/status").read_text()
    peak_of_lab = int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) * 1024
    print(
        f"{name} batch: {seconds:.0f} s; {with_gpus:,.0f} bytes to the host with GPUs, "
        f"{without:,.0f} to the other; peak memory: lab {peak_of_lab / 1e6:.0f} MB, "
        f"master {peak_of_master / 1e6:.0f} MB",
        flush=True,
    )


def main() -> None:
    sys.path.append(str(ROOT / "tests/support"))
    from job_hosts.fake_cuda import fake_gpus

    parser = argparse.ArgumentParser()
    parser.add_argument("--python", default=sys.executable)
    parser.add_argument("--mirror", default="")
    options = parser.parse_args()
    with ExitStack() as stack:
        path = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        variables = fake_gpus(path / "driver")
        office = Office(
            path, options.python, options.mirror, stack, clients=2, gpu_variables=variables
        )
        for name in ("first", "second"):
            run_batch(office, name)


if __name__ == "__main__":
    main()
