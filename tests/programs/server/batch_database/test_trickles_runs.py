"""Tests that an emulated host delivers a slave's last trickle message.

The quick tests are in ``test_trickles.py``.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

from runs.masters import Workdir

SLAVE = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output, pyboinc_send_trickle_up

number = pyboinc_get_input().number
pyboinc_send_trickle_up("begun")
pyboinc_send_trickle_up(f"<{number}> & \\x1b[31m more\\nthan that")
pyboinc_return_output(Output(number ** 2))
"""


def test_emulated_host_delivers_last_trickle(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "app", {"app_slave.py": SLAVE}, calls=3)
    run = workdir.run()
    assert run.code == 0, run.stderr
    texts = workdir.select("select text from trickle order by workunit")
    assert texts == [(f"<{number}> & \x1b[31m more\nthan that",) for number in range(3)]

    status = workdir.run(command=(sys.executable, "-m", "pyboinc", "status", "--json"))
    trickle = json.loads(status.stdout)["trickle"]
    assert trickle["name"] in {"1_0_0", "1_1_0", "1_2_0"} and "than that" in trickle["text"]
