"""Checks that the test suite imports the installed wheel, not the source checkout."""

from __future__ import annotations

import importlib.metadata
import json
import subprocess
import sys
from pathlib import Path

import pyboinc_simulator
import pytest
from runs.masters import Workdir
from source import PACKAGE, SIMULATOR

import pyboinc

INSTALLED = [Path(package.__file__).parent for package in (pyboinc, pyboinc_simulator)]
CHECKOUT = [PACKAGE, SIMULATOR]

PRINT_PACKAGE_PATHS = (
    "import pyboinc, pyboinc_simulator; print(pyboinc.__file__, pyboinc_simulator.__file__)"
)

SLAVE = """
import pyboinc
from app_types import Output

pyboinc.pyboinc_return_output(Output(pyboinc.__file__))
"""

MASTER = """
import pyboinc
from app_types import Input

make_calls = lambda: pyboinc.pyboinc_call("app_slave.py", Input(1))
pyboinc.pyboinc_master(make_calls, lambda output: print(output.value))
print(pyboinc.__file__)
"""


def is_editable() -> bool:
    """Whether pyboinc was installed with ``--editable``, as in ``make .venv/bin/pytest``."""
    origin = importlib.metadata.distribution("pyboinc").read_text("direct_url.json") or "{}"
    return bool(json.loads(origin).get("dir_info", {}).get("editable"))


pytestmark = pytest.mark.skipif(
    is_editable(), reason="installed as editable; `make test-all` tests the wheel"
)


def test_nothing_is_imported_from_the_checkout() -> None:
    assert not set(INSTALLED) & set(CHECKOUT), (
        "pyboinc comes from the checkout, not from the wheel: call `pytest` instead of "
        "`python -m pytest`, and without PYTHONPATH"
    )
    command = [sys.executable, "-c", PRINT_PACKAGE_PATHS]
    started = subprocess.run(command, capture_output=True, text=True, check=True)
    assert [Path(path).parent for path in started.stdout.split()] == INSTALLED


def test_masters_and_slaves_import_installed_package(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path, {"app_slave.py": SLAVE, "app_master.py": MASTER})
    assert workdir.run().stdout.splitlines() == [pyboinc.__file__] * 2


def test_installed_files_match_checkout() -> None:
    """This guards against testing an outdated wheel."""
    for installed, sources in zip(INSTALLED, CHECKOUT, strict=True):
        for path in filter(Path.is_file, sources.rglob("*")):
            if path.suffix != ".pyc":
                copy = installed / path.relative_to(sources)
                assert copy.read_bytes() == path.read_bytes(), f"{path} was changed: run tox again"
