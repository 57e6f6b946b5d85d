"""Runs scripts whose pool sends its calls to a served project."""

from __future__ import annotations

import re
import sys

from runs.masters import Run, Workdir
from servers.served_masters import install_keys

SERVED = {"PYBOINC_BACKEND": "local", "PYBOINC_SERVE": "127.0.0.1:0", "PYBOINC_WORKERS": "1"}


def run(workdir: Workdir, *command: str, code: int | None = 0, **environ: str) -> Run:
    """Run a script of *workdir* while volunteers do its calls; *code* None allows any."""
    install_keys(workdir / ".pyboinc/local")
    ran = workdir.run(command=[sys.executable, *command], environ={**SERVED, **environ})
    assert code in (None, ran.code), ran
    return ran


def stderr_messages(ran: Run) -> list[str]:
    """Return the run's stderr lines, without the routine start-up and progress messages."""
    project = "BOINC clients|to attach|a client that|the last state of"
    project += "|whoever has this key|a job can read"
    usual = re.compile(rf"pyboinc( 0|: ({project}|\d+ of \d+ handled))")
    return [line for line in ran.stderr.splitlines() if not usual.match(line)]


def logged(workdir: Workdir) -> str:
    """Return the log, which also has the details that only ``--verbose`` shows."""
    return (workdir / ".pyboinc/log").read_text()
