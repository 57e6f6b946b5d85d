"""The checks still work in programs that use real libraries, threads and unusual objects.

Each bug from ``planted_bugs.py`` must be found, and its fixed version must pass.
Each bug meets all libraries together, and each library is also used alone once.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from simulations.planted_bugs import (
    BUGS,
    CHECKPOINT_REPEATS_A_STEP,
    make_program,
    simulate,
    write_program,
)

LIBRARIES = {
    "numpy": """
import numpy.random
rng, legacy = numpy.random.default_rng(), numpy.random.RandomState()
draws = rng.normal(size=3) + legacy.normal(size=3)
""",
    "pandas": """
import pandas
table = pandas.DataFrame({"key": [1, 1], "value": [2.0, 3.0]}).groupby("key").sum()
""",
    "scipy": """
import scipy.linalg
inverse = scipy.linalg.inv([[1.0, 2.0], [3.0, 4.0]])
""",
    "threads": """
import threading
sleeper = threading.Thread(target=threading.Event().wait, daemon=True)
adder = threading.Thread(target=sum, args=[range(1000)])
sleeper.start(), adder.start(), adder.join()
""",
    "subprocess": """
import subprocess, sys
child = subprocess.run([sys.executable, "-S", "-c", "print(1)"], capture_output=True, check=True)
""",
    "logging": """
import logging
logging.basicConfig(filename="run.log", level=logging.INFO, format="%(asctime)s %(message)s")
logging.info("started")
""",
    "odd class": """
class Odd:
    def __getattr__(self, name):
        raise KeyError(name)
    def __repr__(self):
        raise SystemExit("repr")
    def __eq__(self, other):
        raise ValueError("eq")
    __hash__ = None
odd = Odd()
odds = [odd, {1: odd}]
""",
}
"""Code that uses each library.  It is added to the programs, and does not affect their outputs."""
LIBRARIES["all"] = "".join(LIBRARIES.values())

BUG_NAMES = [
    "swallowed failure",
    "short deadline",
    "position of arrival",
    "master appends",
    "checkpoint repeats a step",
    "order of a set",
    "dropped job",
    "lax compare",
    "encoding",
    "state in the temporary directory",
    "seed from the clock",
]

ALONE = [name for name in LIBRARIES if name != "all"]
PAIRS = [*((name, "all") for name in BUG_NAMES), *zip(BUG_NAMES, ALONE, strict=False)]


def with_library(files: dict[str, str], library: str) -> dict[str, str]:
    """Return *files* with the code for *library* added at the top of the master and slave."""
    programs = "app_master.py", "app_slave.py"
    return files | {name: LIBRARIES[library] + files[name] for name in programs}


@pytest.mark.parametrize(("name", "library"), PAIRS)
def test_bug_is_found_and_fixed_program_passes(name: str, library: str, tmp_path: Path) -> None:
    bug = BUGS[name]
    flags = "--select", bug.check
    report = simulate(write_program(tmp_path / "bug", with_library(bug.files, library)), *flags)
    findings = [(finding["check"], finding["severity"]) for finding in report["findings"]]
    assert (findings, report["complete"]) == ([(bug.check, bug.severity)], True), report
    fixed = with_library(bug.replace(*bug.fix).files, library)
    report = simulate(write_program(tmp_path / "twin", fixed), *flags)
    assert (report["checks"][0]["status"], report["findings"]) == ("ok", []), report


@pytest.mark.parametrize(("quorum", "status"), [(1, "error"), (2, "ok")])
def test_wrong_outputs_are_found_without_a_quorum(quorum: int, status: str, tmp_path: Path) -> None:
    master = write_program(tmp_path, with_library(make_program(jobs=4), "all"))
    report = simulate(master, "--select=faults", "--fault=wrong=0.3", f"--quorum={quorum}")
    assert report["checks"][0]["status"] == status, report


def test_slave_fixture_resumes_a_slave_with_libraries(tmp_path: Path, pyboinc_slave) -> None:
    """The fixture ``pyboinc_slave`` runs one job, and can kill and resume it at a checkpoint.

    This slave has a bug: it repeats an addition when it is resumed, and so returns 4 instead of 3.
    """
    slave = write_program(
        tmp_path, with_library(make_program(CHECKPOINT_REPEATS_A_STEP), "all")
    ).with_name("app_slave.py")
    run = pyboinc_slave(slave, 1)
    assert (run.output, run.resume(after=1).output) == (3, 4)


@pytest.mark.parametrize(
    ("imports", "expression"),
    [
        ("import os, time, numpy as np", "int(np.sqrt(4)), os.curdir, time.gmtime(0)[0]"),
        ("from time import strftime\nfrom os import rename", "strftime('x'), callable(rename)"),
        ("from numpy.random import randint", "randint(1)"),
    ],
    ids=["modules", "functions", "randint"],
)
def test_joblib_may_send_what_the_imitation_of_windows_replaces(
    imports: str, expression: str, tmp_path: Path
) -> None:
    call = f"joblib.delayed(lambda: ({expression}))()"
    slave = f"import joblib\n{imports}\noutput = joblib.Parallel(2)([{call}])"
    report = simulate(write_program(tmp_path, make_program(slave)), "--select=portability")
    assert (report["checks"][0]["status"], report["findings"]) == ("ok", []), report
