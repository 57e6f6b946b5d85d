"""``make quick`` finds a file's tests from its path."""

from __future__ import annotations

import pytest
from tooling import quick


@pytest.mark.parametrize(
    ("changed", "tests"),
    [
        ("pyboinc/jobs/jobdir/journal.py", ["programs/jobs/jobdir/test_journal.py"]),
        ("pyboinc/jobs/jobdir/__init__.py", ["unit/jobs/jobdir/test_jobdir.py"]),
        ("pyboinc/cli/build.py", ["programs/cli/test_cli_build.py"]),
        (
            "pyboinc/slave/runner.py",
            ["unit/slave/test_runner.py", "unit/slave/test_runner_exit.py"],
        ),
        (
            "pyboinc/backends/boinc/queries/results.py",
            ["system/backends/boinc/queries/test_results.py"],
        ),
        ("simulator/pyboinc_simulator/world/clock.py", ["unit/simulator/world/test_clock.py"]),
        (
            "pyboinc/utils/parsing/spelling.py",
            ["unit/utils/parsing/test_parsing.py", "programs/utils/parsing/test_parsing_runs.py"],
        ),
        ("tests/unit/utils/filesystem/test_disk.py", ["unit/utils/filesystem/test_disk.py"]),
        ("README.md", []),
    ],
)
def test_tests_are_found_from_the_path(changed: str, tests: list[str]) -> None:
    assert quick.tests_of(changed) == [f"tests/{name}" for name in tests]
