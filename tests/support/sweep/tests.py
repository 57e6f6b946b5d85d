"""The tests that ``make test`` leaves out: they take long for what they tell."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from source import ROOT

from sweep import Part


def sweep(seed: int, only: str) -> Part:
    """Run all tests with the marker; with *only* those with that in their names."""
    part = Part()
    with tempfile.TemporaryDirectory(prefix="pyboinc-tests-") as name:
        report = Path(name, "report.xml")
        command = [
            sys.executable,
            "-m",
            "pytest",
            "-m",
            "sweep",
            "-k",
            only,
            f"--junitxml={report}",
        ]
        subprocess.run(command, cwd=ROOT, check=False)
        for case in ElementTree.parse(report).iter("testcase"):
            part.count("tests")
            if case.find("failure") is not None or case.find("error") is not None:
                part.failures.append(f"{case.get('classname')}: {case.get('name')}")
    return part
