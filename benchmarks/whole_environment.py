"""What it costs to send a lab's host the whole environment of this Python, which needs NumPy.

    python benchmarks/whole_environment.py --client-directory DIR

Join a new lab with one host first.  DIR is the data directory of that host's BOINC client, whose
new downloads are counted.  To compare, repeat that with another new lab and host, and with
PYBOINC_MINIMAL_PACKAGES=1.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from conda_programs import downloads

SCRIPT = """
import numpy
from pyboinc import ProcessPoolExecutor

def total(count):
    return int(numpy.arange(count).sum())

if __name__ == "__main__":
    with ProcessPoolExecutor(lab=True) as pool:
        print(pool.submit(total, 5).result())
"""


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--client-directory", type=Path, required=True)
    client = parser.parse_args().client_directory
    for name in ("first", "second"):
        before = downloads(client)
        start = time.monotonic()
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "study.py").write_text(SCRIPT)
            answer = subprocess.check_output([sys.executable, "study.py"], cwd=folder, text=True)
        seconds = time.monotonic() - start
        if answer != "10\n":
            sys.exit(f"the {name} batch has printed {answer!r}")
        sizes = [size for path, size in downloads(client).items() if path not in before]
        print(f"{name} batch: {seconds:.0f} s, {sum(sizes):,} bytes in {len(sizes)} files")


if __name__ == "__main__":
    main()
