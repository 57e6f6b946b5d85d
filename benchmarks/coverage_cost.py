"""What branch coverage costs a master and its subprocesses, with coverage.py and our collector.

    python benchmarks/coverage_cost.py [--rounds N]

This is why the tests have a collector of their own, ``tests/support/tooling/measuring.py``.  It
needs Python 3.14 and the test dependencies, in an environment that nothing else is using.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from measuring import environment, in_turns, median

ROOT = Path(__file__).parents[1]
sys.path.append(str(ROOT / "tests/support"))

from tooling.measuring import shared_map  # noqa: E402  # found only now

CONFIGURATION = """
[run]
core = sysmon
branch = true
source_pkgs = pyboinc
parallel = true
patch = _exit
disable_warnings = module-not-imported, no-data-collected
"""


def time_master(**variables: str) -> float:
    """Return the seconds that the README's program takes in a fresh directory."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(ROOT / "examples/sum_of_squares", directory, dirs_exist_ok=True)
        environ = {**environment(), "PYBOINC_BACKEND": "local", **variables}
        command = [sys.executable, "app_master.py"]
        start = time.perf_counter()
        subprocess.run(command, cwd=directory, env=environ, capture_output=True, check=True)
        return time.perf_counter() - start


def with_coverage_py() -> float:
    with tempfile.TemporaryDirectory() as directory:
        configuration = Path(directory, "coveragerc")
        configuration.write_text(f"{CONFIGURATION}data_file = {directory}/data\n")
        seconds = time_master(COVERAGE_PROCESS_START=str(configuration))
        assert any(Path(directory).glob("data.*")), "coverage.py has measured no subprocess"
        return seconds


def with_our_collector() -> float:
    with shared_map():
        return time_master()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    contestants = {
        "not measured": time_master,
        "coverage.py": with_coverage_py,
        "our collector": with_our_collector,
    }
    seconds, _ = in_turns(contestants, parser.parse_args().rounds)
    plain = median(seconds["not measured"])
    for name, times in seconds.items():
        print(f"{name:14} {median(times):6.2f} s {median(times) / plain:6.2f} x not measured")


if __name__ == "__main__":
    main()
