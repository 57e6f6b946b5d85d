"""IPython's history, which changes with each cell, is no input of a pool's function."""

from __future__ import annotations

import sqlite3
import sys
from contextlib import closing
from types import SimpleNamespace

from pyboinc.executor.local import function_snapshot
from pyboinc.reuse.program_reads import ProgramReads


def test_history_and_its_journal_are_not_inputs(tmp_path, monkeypatch):
    history = tmp_path / "history.sqlite"
    shell = SimpleNamespace(history_manager=SimpleNamespace(hist_file=history))
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: shell))
    monkeypatch.setattr(function_snapshot, "PROGRAM_READS", ProgramReads())
    with closing(sqlite3.connect(history)) as database, (tmp_path / "history.csv").open("w+"):
        database.executescript("begin; create table cells (source)")
        assert (tmp_path / "history.sqlite-journal").exists()
        inputs = function_snapshot._read_by_program(str(tmp_path))
    assert [name for name in inputs if name.startswith("history")] == ["history.csv"]
