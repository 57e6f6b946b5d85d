"""What programs from conda-forge cost in a lab, and whether they print the same there as here.

    python benchmarks/conda_programs.py --client-directory DIR

Join a new lab with one host first.  DIR is the data directory of that host's BOINC client, whose
new downloads are counted.  The programs must be on PATH, in the versions below.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path

COMMANDS = {
    "": "echo only Python",
    "openbabel=3.2": "obabel '-:CC(=O)Oc1ccccc1C(=O)O' -osmi --append 'logP TPSA MR'",
    "proj=9": "echo 52.5 13.4 | cs2cs EPSG:4326 EPSG:25833",
    "graphviz=14": "echo 'digraph {a -> b; a -> c}' | dot -Tplain",
}
MASTER = """
from pyboinc import pyboinc_call, pyboinc_master

pyboinc_master(lambda: pyboinc_call("app_slave.py", {command!r}), print, programs={programs!r})
"""
SLAVE = """
import subprocess
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(subprocess.check_output(pyboinc_get_input(), shell=True, text=True))
"""


def downloads(client: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in client.glob("projects/*/pyb_wheel_*")}


def run_batch(spec: str, command: str) -> str:
    with tempfile.TemporaryDirectory() as folder:
        master = MASTER.format(command=command, programs=spec.split())
        Path(folder, "app_master.py").write_text(master)
        Path(folder, "app_slave.py").write_text(SLAVE)
        arguments = [sys.executable, "app_master.py", "--lab"]
        return subprocess.check_output(arguments, cwd=folder, text=True).strip()


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--client-directory", type=Path, required=True)
    client = parser.parse_args().client_directory
    for spec, command in COMMANDS.items():
        expected = subprocess.check_output(command, shell=True, text=True).strip()
        for name in ("first", "second"):
            before = downloads(client)
            start = time.monotonic()
            answer = run_batch(spec, command)
            seconds = time.monotonic() - start
            if answer != expected:
                sys.exit(f"{spec} has printed {answer!r} in the lab, but {expected!r} here")
            size = sum(size for path, size in downloads(client).items() if path not in before)
            print(f"{spec or 'no program'}, {name} batch: {seconds:.0f} s, {size:,} bytes")


if __name__ == "__main__":
    main()
