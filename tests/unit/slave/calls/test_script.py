"""Tests which errors of a call are put down to a statement that failed when a host imported it."""

from __future__ import annotations

from types import ModuleType

import pytest

from pyboinc.slave.calls import script


@pytest.mark.parametrize(
    ("statement", "expression", "follows"),
    [
        ("import nowhere", "nowhere", True),
        ("import nowhere.part as part", "part", True),
        ("from nowhere import *", "anything", True),
        ("table = open('/nowhere')", "table", True),
        ("@nowhere\ndef fit(): pass", "fit", True),
        ("import sys; sys.solver = nowhere", "sys.solver", True),
        ("nowhere.set_up()", "anything", True),
        ("import nowhere", "misspelt", False),
        ("import nowhere", "None.shape", False),
    ],
)
def test_error_follows_only_if_it_names_what_the_statement_defines(
    tmp_path, monkeypatch, statement, expression, follows
):
    monkeypatch.setattr(script, "skipped_statements", [])
    monkeypatch.setattr(script, "_failed_imports", [])
    monkeypatch.setattr(script, "_undefined_names", set())
    (tmp_path / "fit.py").write_text(statement)
    module = ModuleType("fit")
    script._run_statements(module, str(tmp_path / "fit.py"))
    with pytest.raises((NameError, AttributeError)) as raised:
        eval(expression, vars(module))
    assert script.may_follow_from_skipped(raised.value) == follows
