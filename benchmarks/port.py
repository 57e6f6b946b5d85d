"""A scientist's script and its ports: the lines that change, and how long each takes.

``programs/scan.py`` has a loop, and each port the edits that a person would make.  All must print
the same.  PyBOINC's is run a second time, as after a change of the plot; the others recompute.
"""

from __future__ import annotations

import argparse
import difflib
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from measuring import PROGRAMS, cores, environment

LOOP = "    results = [measure(temperature) for temperature in temperatures]\n"
IMPORT = "import numpy as np\n"

PORTS = {
    "concurrent.futures": (
        "from concurrent.futures import ProcessPoolExecutor\n",
        (
            "    with ProcessPoolExecutor() as pool:\n"
            "        results = list(pool.map(measure, temperatures))\n"
        ),
    ),
    "joblib": (
        "from joblib import Parallel, delayed\n",
        "    results = Parallel(n_jobs=-1)(delayed(measure)(each) for each in temperatures)\n",
    ),
    "dask": (
        "from dask.distributed import Client\n",
        (
            "    with Client() as client:\n"
            "        results = client.gather(client.map(measure, temperatures))\n"
        ),
    ),
    "pyboinc": (
        "from pyboinc import ProcessPoolExecutor\n",
        (
            "    with ProcessPoolExecutor() as pool:\n"
            "        results = list(pool.map(measure, temperatures))\n"
        ),
    ),
}
"""What each port imports, and what it has instead of the loop."""


def main() -> None:
    """Print the diffs, then a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--temperatures", type=int, default=40, help="calls in a run")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    original = (PROGRAMS / "scan.py").read_text()
    scripts = {"the loop": original}
    for name, (imported, loop) in PORTS.items():
        scripts[name] = original.replace(IMPORT, IMPORT + imported).replace(LOOP, loop)
        print(f"\n{name}\n{_diff(original, scripts[name])}")
    taken: dict[str, list[float]] = {}
    outputs = set()
    for _ in range(options.rounds):
        for name, script in scripts.items():
            with tempfile.TemporaryDirectory() as directory:
                Path(directory, "scan.py").write_text(script)
                again = {"pyboinc": ["pyboinc, run again"]}.get(name, [])
                for run in (name, *again):
                    begun = time.monotonic()
                    output = _run(directory, options.temperatures)
                    taken.setdefault(run, []).append(time.monotonic() - begun)
                    if output is None:
                        taken[run] = []
                        break
                    outputs.add(output)
    print(f"\n{options.temperatures} calls on {cores()} cores, median of {options.rounds}:")
    for name, seconds in taken.items():
        figure = f"{statistics.median(seconds):6.1f} s" if seconds else "  not installed here"
        print(f"{name:20}{figure}")
    print("met: all print the same" if len(outputs) == 1 else "MISSED: they print other things")


def _diff(before: str, after: str) -> str:
    """Return the lines that differ, and none around them."""
    lines = difflib.unified_diff(before.splitlines(), after.splitlines(), lineterm="", n=0)
    return "\n".join(line for line in lines if not re.match(r"(---|\+\+\+|@@)", line))


def _run(directory: str, temperatures: int) -> str | None:
    """Return what the script prints; None if it needs a package that is not here."""
    done = subprocess.run(
        [sys.executable, "scan.py", str(temperatures)],
        cwd=directory,
        env={**environment(), "PYBOINC_BACKEND": "local"},
        capture_output=True,
        text=True,
        check=False,
    )
    if "ModuleNotFoundError" in done.stderr:
        return None
    if done.returncode:
        sys.exit(f"{directory}/scan.py failed:\n{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    main()
