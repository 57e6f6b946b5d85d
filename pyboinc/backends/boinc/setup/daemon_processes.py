"""Restarts a project's daemons if their commands in config.xml have changed.

`bin/start` only starts daemons that are not running, and `bin/stop` (under Python 3) does not wait
for them to exit, so a busy daemon would never be restarted.  `pyboinc setup` therefore stops the
daemons itself and waits for them.
"""

from __future__ import annotations

import os
import signal
import socket
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from pyboinc.backends.boinc.daemon_config import Daemon
from pyboinc.backends.boinc.setup.steps import RunProgram, Step
from pyboinc.errors import BackendError

_END_TIMEOUT_SECONDS = 300.0
"""How long a daemon may take to exit; it finishes its current work first."""

_STOP_FILES = ("stop_daemons", "stop_sched")
"""If one of these files exists, the project is stopped."""


def find_process(root: Path, daemon: Daemon) -> int | None:
    """Return the process ID of *daemon*, or None if it is not running on this computer."""
    try:
        process_id = int((root / f"pid_{host_name()}" / daemon.pid_file).read_text().split()[0])
    except (OSError, ValueError, IndexError):
        return None
    return process_id if _is_running(process_id, daemon) else None


def _is_running(process_id: int, daemon: Daemon) -> bool:
    """Return whether the process with this ID is alive and is running *daemon*.

    The ID in a stale pid file may have been reused.  A zombie has an empty command line, so it does
    not count as running.
    """
    try:
        return daemon.program.encode() in Path(f"/proc/{process_id}/cmdline").read_bytes()
    except OSError:
        return False


def is_any_running(root: Path, daemons: Iterable[Daemon]) -> bool:
    """Return whether the project is started and any of *daemons* is running on this computer."""
    if any((root / name).exists() for name in _STOP_FILES):
        return False
    return any(find_process(root, daemon) for daemon in daemons)


def host_name() -> str:
    """Return the name of this computer in the form that BOINC uses in config.xml."""
    return socket.gethostname().partition(".")[0]


@dataclass
class EndDaemon:
    """A setup step that stops a daemon whose command has changed, and waits for it to exit."""

    daemon: Daemon
    process: int

    def describe(self) -> str:
        return f"end    process {self.process}: {self.daemon.command}"

    def do(self, root: Path) -> None:
        deadline = time.monotonic() + _END_TIMEOUT_SECONDS
        with suppress(ProcessLookupError):
            os.kill(self.process, signal.SIGHUP)  # as `bin/stop` does
        while _is_running(self.process, self.daemon):
            if time.monotonic() > deadline:
                raise BackendError(
                    f"{self.daemon.program} (process {self.process}) is at work still; when it has "
                    "ended, type in the project: bin/start"
                )
            time.sleep(0.1)


def restart_steps(
    root: Path, app: str, before: Sequence[Daemon], after: Sequence[Daemon]
) -> list[Step]:
    """Return the steps that restart daemons after a change of config.xml.

    *before* and *after* are the daemons in the old and the new file.  Daemons whose command changed
    are restarted, and those of *app* are started if they are not running.  A stopped project needs
    no steps.
    """
    if not is_any_running(root, before):
        return []
    new_commands = {daemon.command for daemon in after}
    steps: list[Step] = []
    running_pid_files, ended_pid_files = set(), set()
    for daemon in before:
        process = find_process(root, daemon)
        if not process:
            continue
        if daemon.command in new_commands:
            running_pid_files.add(daemon.pid_file)
        else:
            ended_pid_files.add(daemon.pid_file)
            steps.append(EndDaemon(daemon, process))
    for daemon in after:
        was_ended = daemon.pid_file in ended_pid_files
        is_missing = daemon.app == app and daemon.pid_file not in running_pid_files
        if (was_ended or is_missing) and not daemon.disabled:
            steps.append(RunProgram(["bin/start"], "starts the daemons that do not run"))
            break
    return steps
