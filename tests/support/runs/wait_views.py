"""Reads what the commands say about the waiting jobs of a job directory."""

from __future__ import annotations

import json
from pathlib import Path

from pyboinc.jobs.backend_api import NOTE
from runs.cli_apps import run_cli


def announced(first_errors: list[str]) -> list[str]:
    """Return the notes that a master would print."""
    prefix = f"{NOTE}: "
    return [text.removeprefix(prefix) for text in first_errors if text.startswith(prefix)]


def agreed_reasons(path: Path, *doctor_flags: object) -> list[dict]:
    """Return the reasons in ``status --json``, which ``status`` and ``doctor`` must show too."""
    reasons = json.loads(run_cli("status", path, "--json").stdout)["waiting"]
    texts = [reason["text"] for reason in reasons]
    status = run_cli("status", path).stdout
    assert [text for text in texts if f"  {text}\n" not in status] == [], status
    for flags in {("--no-trial",), doctor_flags} - {()}:
        lines = run_cli("doctor", path, *flags).stdout.splitlines()
        findings = [line.partition("  batch 1: ")[2] for line in lines]
        assert [each for each in findings if each and "handled" not in each] == texts, lines
    return reasons
