"""Tests that a real run prints the advice on a missing module or file once.

The quick tests are in ``test_failures_text.py``.
"""

from __future__ import annotations

import pytest
from runs.masters import Workdir

ONE_CALL = """
from pyboinc import pyboinc_call, pyboinc_master
pyboinc_master(lambda: pyboinc_call("app_slave.py", 1), print)
"""


@pytest.mark.parametrize(
    ("slave", "advice"),
    [("import orbits", "is your own file"), ("open('a.csv')", "files that are sent with it")],
)
def test_run_prints_the_advice_on_a_missing_module_or_file_once(tmp_path, slave, advice):
    slave += "\nfrom pyboinc import pyboinc_return_output\npyboinc_return_output(1)"
    run = Workdir(tmp_path, {"app_master.py": ONE_CALL, "app_slave.py": slave}).run()
    assert run.stderr.count(advice) == 1, run.stderr
    assert "for advice: pyboinc errors" in run.stderr
