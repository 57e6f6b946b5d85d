"""Creates workunits with the project's program ``bin/create_work --stdin``.

The caller must count the workunits afterwards, because create_work exits with status 0 after some
errors, for example when the output template is missing.

If the master (the user's program) is killed, create_work keeps running.  It holds a lock in the job
directory until it exits, and the next master waits for that lock.
"""

from __future__ import annotations

import fcntl
import os
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryFile

from pyboinc import disk
from pyboinc.backends.boinc.project import Project
from pyboinc.backends.boinc.templates import ensure_template
from pyboinc.config.limits import Limits
from pyboinc.errors import BackendError

_TIMEOUT_SECONDS = 900.0
_LOCK_FILE_NAME = "create_work"
_MAX_STDERR_BYTES = 1 << 16
_MAX_ERROR_CHARACTERS = 300


def run_create_work(
    project: Project, batch: int, jobs: Mapping[str, str], limits: Limits, lock_directory: Path
) -> str | None:
    """Try to create a workunit for each job; return an error message, or None if there was none.

    *jobs* maps workunit names to archives of code.  These, and ``<name>.in``, must be staged.  All
    jobs share the same *limits*, because old servers allow only one template per run.
    """
    template = ensure_template(project, limits)
    command = [
        project.program_path("create_work"),
        *("--appname", project.app),
        *("--batch", str(batch)),
        *("--wu_template", template),
        *("--result_template", project.output_template),
        *("--priority", str(limits.priority)),
        "--stdin",
    ]
    lines = "".join(f"--wu_name {name} {archive} {name}.in\n" for name, archive in jobs.items())
    disk.crash_point("create work", template)
    try:
        status, stderr = _run(command, lines, project.root, lock_directory / _LOCK_FILE_NAME)
    except subprocess.TimeoutExpired:
        return f"timed out after {_TIMEOUT_SECONDS:.0f} s"
    except OSError as error:
        raise BackendError(
            f"{command[0]} can not be started: {error.strerror}; fix that and run the same command"
        ) from error
    if status == 0 and not stderr.strip():
        return None
    without_sql = re.split(r"insert into|INSERT INTO|values ?\(", stderr, maxsplit=1)[0]
    excerpt = " ".join(without_sql.split())[:_MAX_ERROR_CHARACTERS] or "no error message"
    return f"status {status}: {excerpt}"


def _run(command: list[str], lines: str, root: Path, lock_file: Path) -> tuple[int, str]:
    """Run *command* in *root* with *lines* as its input; return its exit status and its stderr."""
    # Use files rather than pipes, so that no line is cut short if the master is killed.
    with TemporaryFile() as stdin, TemporaryFile() as stderr, open(lock_file, "a") as lock:
        stdin.write(lines.encode())
        stdin.seek(0)
        fcntl.flock(lock, fcntl.LOCK_SH)
        process = subprocess.run(
            command,
            cwd=root,
            env={**os.environ, "BOINC_PROJECT_DIR": str(root)},
            stdin=stdin,
            stdout=subprocess.DEVNULL,
            stderr=stderr,
            pass_fds=[lock.fileno()],
            start_new_session=True,  # Ctrl-C must reach only the master
            timeout=_TIMEOUT_SECONDS,
        )
        stderr.seek(0)
        return process.returncode, stderr.read(_MAX_STDERR_BYTES).decode("utf-8", "replace")


def wait_for_create_work(lock_directory: Path) -> None:
    """Wait until any create_work left running by a killed master has exited."""
    path = lock_directory / _LOCK_FILE_NAME
    with disk.wrap_os_errors("lock", path), open(path, "a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
