"""Makes jobs with the project's program ``bin/create_work --stdin``, which reads a line for each.

One process makes the jobs of a whole batch, a thousand with each INSERT.  Jobs with other limits
need another process, because old versions use the same template for all lines.  The caller must
count the workunits afterwards, because the exit status is 0 after some errors, too: for example if
the output template is missing and no job was made.

If the master is killed, a process still makes the jobs that it was told of.  It holds a lock in the
job directory until it ends, and the next master waits for that lock.
"""

from __future__ import annotations

import fcntl
import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, NamedTuple

from pyboinc import disk
from pyboinc.backends.boinc.project_config import Project
from pyboinc.backends.boinc.quorum_check import QuorumCheck
from pyboinc.backends.boinc.staging import write_shared_file
from pyboinc.backends.boinc.templates import input_template, template_name
from pyboinc.config.limits import Limits
from pyboinc.errors import BackendError
from pyboinc.jobdir import JobDirectory

_MAX_PROCESSES = 8
"""The most processes at the same time.  Each makes jobs that have the same limits."""

_TIMEOUT_SECONDS = 900.0
"""How long a process may take to end after it was told of its last job."""

_PIPE_BYTES = 1 << 20
"""The size of the pipe to a process, so that files can be staged while it inserts rows."""

_LOCK_FILE = "create_work"

_MAX_ERROR_CHARACTERS = 300
"""The most characters shown of create_work's stderr, which may contain the whole SQL text."""


def wait_for_create_work(state_folder: Path) -> None:
    """Wait until the processes have ended that a killed master has left.

    *state_folder* is the directory .pyboinc in the job directory.
    """
    path = state_folder / _LOCK_FILE
    with disk.wrap_os_errors("lock", path), open(path, "a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)


class StagedJob(NamedTuple):
    """A job whose files are staged.  Its input is the file ``<name>.in``."""

    name: str
    archive: str
    own_limits: Mapping[str, Any]


class CreateWorkRunner:
    """Runs create_work for the jobs of one batch: :meth:`add` the jobs, then :meth:`finish`."""

    def __init__(
        self, directory: JobDirectory, project: Project, batch: int, quorum_check: QuorumCheck
    ) -> None:
        self._lock_file = directory.state / _LOCK_FILE
        self._batch_limits = Limits(**directory.run_record.limits)
        self._project = project
        self._batch = batch
        self._quorum_check = quorum_check
        self._processes: dict[Limits, _CreateWorkProcess] = {}
        self.errors: list[str] = []

    def add(self, jobs: Iterable[StagedJob]) -> None:
        """Tell create_work to make these jobs."""
        for name, archive, own_limits in jobs:
            limits = self._batch_limits.replace(**own_limits) if own_limits else self._batch_limits
            process = self._processes.get(limits)
            if process is None:
                while len(self._processes) >= _MAX_PROCESSES:
                    self._finish_oldest_process()
                process = self._processes[limits] = self._start_process(limits)
            process.write(f"--wu_name {name} {archive} {name}.in\n")
        for process in self._processes.values():
            process.flush()

    def finish(self) -> None:
        """Wait until all processes have ended, and collect their messages in ``errors``."""
        while self._processes:
            self._finish_oldest_process()

    def kill(self) -> None:
        """Kill all processes."""
        for process in self._processes.values():
            process.kill()
        self._processes.clear()

    def _start_process(self, limits: Limits) -> _CreateWorkProcess:
        self._quorum_check.check(limits.quorum)
        template = ensure_template(self._project, limits)
        disk.crash_point("create work", template)
        command = [
            self._project.program_path("create_work"),
            *("--appname", self._project.app),
            *("--batch", str(self._batch)),
            *("--wu_template", template),
            *("--result_template", self._project.output_template),
            *("--priority", str(limits.priority)),
            "--stdin",
        ]
        return _CreateWorkProcess(command, self._project, self._lock_file)

    def _finish_oldest_process(self) -> None:
        oldest = next(iter(self._processes))
        error = self._processes.pop(oldest).finish()
        if error:
            self.errors.append(error)


def ensure_template(project: Project, limits: Limits) -> str:
    """Write the template for jobs with these *limits*, if there is none yet; return its name."""
    text = input_template(limits)
    name = template_name(project.app, text)
    path = project.root / name
    if not path.exists():
        disk.crash_point("template", name)
        # Another master may write the same template at the same moment.
        temporary = path.with_name(f".{path.name}.{os.getpid()}")
        with disk.wrap_os_errors("write", path):
            write_shared_file(temporary, text.encode())
            os.rename(temporary, path)
    return name


class _CreateWorkProcess:
    """A running create_work, which reads a line for each job.

    If it has ended, nothing can be written, and :meth:`finish` returns why it has ended.
    """

    def __init__(self, command: list[str], project: Project, lock_file: Path) -> None:
        self._stderr: IO[bytes] = tempfile.TemporaryFile()  # noqa: SIM115  # closed in finish()
        try:
            with open(lock_file, "a") as lock:
                fcntl.flock(lock, fcntl.LOCK_SH)
                self._process = subprocess.Popen(
                    command,
                    cwd=project.root,
                    env={**os.environ, "BOINC_PROJECT_DIR": str(project.root)},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    stderr=self._stderr,
                    pass_fds=[lock.fileno()],
                    start_new_session=True,  # ^C must end the master alone, after its jobs are made
                )
        except OSError as error:
            self._stderr.close()
            raise BackendError(
                f"{command[0]} can not be started: {error.strerror}; mend that and run the same "
                "command"
            ) from error
        assert self._process.stdin is not None
        self._stdin = self._process.stdin
        with suppress(AttributeError, OSError):  # not on macOS, nor if the user has many such pipes
            fcntl.fcntl(self._stdin, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)

    def write(self, line: str) -> None:
        with suppress(OSError):
            self._stdin.write(line.encode())

    def flush(self) -> None:
        with suppress(OSError):
            self._stdin.flush()

    def finish(self) -> str | None:
        """Wait until the process ends; return an error message, or None."""
        with suppress(OSError):
            self._stdin.close()
        try:
            status = self._process.wait(_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill()
            return f"it was not done after {_TIMEOUT_SECONDS:.0f} s, and was stopped"
        self._stderr.seek(0)
        stderr = self._stderr.read(1 << 16).decode("utf-8", "replace")
        self._stderr.close()
        return f"status {status}: {_shorten_error(stderr)}" if status or stderr.strip() else None

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        with suppress(OSError):
            self._stdin.close()
        self._stderr.close()


def _shorten_error(stderr: str) -> str:
    """Return the beginning of *stderr*, up to an SQL statement."""
    text = re.split(r"insert into|INSERT INTO|values ?\(", stderr, maxsplit=1)[0]
    return " ".join(text.split())[:_MAX_ERROR_CHARACTERS] or "it said nothing"
