"""Tests a master that is killed again while it recovers from a kill.

One run is killed before one of its changes to the disk or the project, and so is the run that
resumes it.  A third run must then finish as if nothing had happened.  This test tries a random
sample of such pairs of kills, and ``make sweep`` tries all of them for a small batch.
"""

from __future__ import annotations

import os
import subprocess
import sys

from source import IMPORT_PATH


def test_kill_during_recovery_loses_nothing(seed: int) -> None:
    run = subprocess.run(
        [sys.executable, "-m", "sweep.pairs", str(seed)],
        env={**os.environ, "PYTHONPATH": IMPORT_PATH},
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    print(run.stdout)
    # This is the script's phrase for randomly chosen pairs of kills.
    assert "rows of 2 kills by lot" in run.stdout
