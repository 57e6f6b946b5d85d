"""``pyboinc simulate`` accepts a job that exceeds a default limit, as hosts do."""

from __future__ import annotations

from pathlib import Path

from runs.cli_apps import run_cli
from simulations.planted_bugs import make_program, write_program


def test_job_above_the_default_memory_is_no_finding(tmp_path: Path) -> None:
    program = write_program(tmp_path, make_program("output = len(b'x' * 550_000_000)", jobs=1))
    result = run_cli("simulate", program, "--select=limits")
    assert result.exit_code == 0
    assert "[limits]" not in result.stdout
