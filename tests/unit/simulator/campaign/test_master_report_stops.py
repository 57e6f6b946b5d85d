"""A program that chooses to stop is told from one that crashes."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest
from pyboinc_simulator.campaign.masters.master_report import deliberate_stop_in

START = """\
import argparse, os, pathlib, sys
import pyboinc
here = pathlib.Path(__file__).parent
"""


@pytest.mark.parametrize(
    ("code", "is_deliberate"),
    [
        ("sys.exit('already sampled')", True),
        ("raise FileExistsError('keep the protocol')", True),
        ("assert not here.exists()", True),
        ("argparse.ArgumentParser().error('exists')", True),
        ("here.mkdir(parents=True, exist_ok=False)", True),
        ("os.makedirs(\n    str(here),\n    exist_ok=len(sys.argv) < 0,\n)", True),
        ("open(__file__, 'x')", True),
        ("try: here.mkdir()\nexcept FileExistsError: sys.exit('exists')", True),
        ("os.makedirs(here)", False),
        ("os.makedirs(__file__, exist_ok=True)", False),
        ("dict(exist_ok=False, made=here.mkdir())", False),
        ("{}['key']", False),
        ("try: {}['key']\nexcept Exception as error: sys.exit(str(error))", False),
        ("pyboinc.pyboinc_call('app_slave.py', 1)", False),
    ],
)
def test_stop_is_deliberate_only_if_the_program_asks_for_it(
    tmp_path: Path, code: str, is_deliberate: bool
) -> None:
    program = tmp_path / "program.py"
    program.write_text(START + code)

    with pytest.raises((Exception, SystemExit)) as raised:
        runpy.run_path(str(program))

    assert (deliberate_stop_in(raised.value) is not None) == is_deliberate
