"""Tests that the cost of PyBOINC's SQL depends on its unfinished jobs, not on the database's size.

``boinc_project/costs.py`` counts the rows that each statement examines.  It does so twice, with
different amounts of *history*: old jobs, other apps' jobs, and hosts.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from boinc_project import mariadb
from boinc_project.costs import Meter, measure_costs
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn
from servers.contract import BoincHarness

import pyboinc

HISTORY_ROWS = 1000
"""The size of the smaller history.

Some statements read a sample of a table, up to a fixed number of rows.  No such limit is above this
size, so those statements read equally many rows with both histories.
"""

UNMEASURED_FUNCTIONS = {
    "_ask",  # it only passes statements on, and its callers are measured
    "_workunit_matches",  # the validator's script, which looks up one workunit by its name
}


@pytest.fixture(scope="module")
def meters(tmp_path_factory: pytest.TempPathFactory) -> list[Meter]:
    """The rows that each statement has examined, with the smaller history and with the larger."""
    mariadb.require()
    sizes = HISTORY_ROWS, 10 * HISTORY_ROWS
    return [measure_costs(tmp_path_factory.mktemp("costs"), size, job_count=8) for size in sizes]


def statements_in_source() -> Iterator[tuple[str, range]]:
    """Yield the file and the lines of each call that executes SQL on a project's database."""
    for path in Path(pyboinc.__file__).parent.rglob("*.py"):
        text = path.read_text()
        if "backends.boinc" not in text or path.name == "database.py":
            continue
        for function in ast.walk(ast.parse(text)):
            if isinstance(function, ast.FunctionDef) and function.name not in UNMEASURED_FUNCTIONS:
                for call in filter(is_statement, ast.walk(function)):
                    yield str(path), range(call.lineno, call.end_lineno + 1)


def is_statement(node: Any) -> bool:
    name = ast.unparse(node.func) if isinstance(node, ast.Call) else ""
    return name.endswith(("execute", "database.count", "._ask"))


def test_no_statement_reads_more_rows_at_ten_times_the_history(meters: list[Meter]) -> None:
    small, large = (meter.most_by_statement() for meter in meters)
    grown = {
        key: (small.get(key), rows)
        for key, rows in large.items()
        if rows > 1.1 * small.get(key, 0) + HISTORY_ROWS / 10
    }
    assert grown == {}


def test_every_statement_in_the_source_is_measured(meters: list[Meter]) -> None:
    """If this fails, make ``_BatchLifecycle`` in ``boinc_project/costs.py`` run the statement."""
    sites = {site for _, site in meters[1].rows}
    statements = list(statements_in_source())
    assert len(statements) > 50
    missed = [
        f"{file}:{lines.start}"
        for file, lines in statements
        if not any(site.file == file and site.line in lines for site in sites)
    ]
    assert missed == []


def test_waiting_master_does_not_read_the_finished_jobs_of_its_own_batch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    with closing(BoincHarness(tmp_path / "job")) as harness:
        harness.call(*range(200))
        harness.open()
        harness.submit()
        harness.backend.withdraw(range(198))
        meter = Meter()
        meter.install(monkeypatch)
        harness.call(1)
        harness.backend.submit(200, 201)
        harness.backend.wait(0.1)
        assert 0 < max(meter.most_by_statement().values()) < 50
    StandIn.close_all()
