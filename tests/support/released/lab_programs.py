"""Records a batch with conda packages and a staged upload.

    python lab_programs.py TESTS WORK

``make.py`` runs it after ``lab_files.py``, in the same way.  It writes into WORK:

    lab_programs/lab/   the stopped lab, whose one job is queued
"""

from __future__ import annotations

import os
import shutil

import lab_batches
import labs
from labs import HERE, PYBOINC, WORK, python, running_lab

# isort: split
# `labs` has put the release's own test helpers on the path.
from conda_tool import publish_tool

LAB = WORK / "lab_programs/lab"


def main() -> None:
    """Write all of it."""
    labs.prepare_environment()
    os.environ["UV_PYTHON_INSTALL_MIRROR"] = str(WORK / "mirror")  # lab_batches.py has filled it
    job = shutil.copytree(HERE / "programs/lab_programs", WORK / "jobs/programs")
    LAB.parent.mkdir()
    with running_lab(LAB, f"--conda-channel={publish_tool(WORK / 'channel')}") as computer:
        python(*PYBOINC, "join", computer.lab.url, labs.invite(LAB, "ada"))
        lab_batches.submit(job, labs.NO_DEADLINE, "--max-output=1MB")


if __name__ == "__main__":
    main()
