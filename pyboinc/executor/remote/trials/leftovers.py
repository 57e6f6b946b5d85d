"""Moves aside outputs of an earlier run that would make a local test run (a *trial*) fail.

For example, a call that copies a template to ``case_5`` always succeeds on a host, which starts
clean.  But ``case_5`` is returned to this computer, so the next run's local trial would raise
``FileExistsError``.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from tempfile import mkdtemp

from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.executor.remote.trials.launcher import Trial
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.jobs.jobdir.text_log import TextLog
from pyboinc.utils.filesystem import disk
from pyboinc.utils.messages.log import say


def find_leftovers(function: RemoteFunction, writers: TextLog) -> set[str]:
    """Return the files that earlier runs of *function* returned; *writers* logs who wrote each."""
    paths = (path for path, writer in writers.items() if writer == function.name)
    return {path for path in paths if path not in RETURNED_PATHS}


def conflicting_path(function: RemoteFunction, trial: Trial) -> Path | None:
    """Return the path for which a call of a local *trial* raised ``FileExistsError``."""
    for error in trial.output.exceptions.values():
        if isinstance(error, FileExistsError) and isinstance(error.filename, str | Path):
            return Path(os.path.abspath(Path(function.program.working_directory, error.filename)))
    return None


def move_aside(function: RemoteFunction, path: Path, leftovers: set[str]) -> bool:
    """Move *path* to ``.pyboinc/replaced`` if it holds only *leftovers*; return True if moved."""
    contents = [path, *path.rglob("*")] if path.exists() else []
    files = {str(entry) for entry in contents if entry.is_symlink() or not entry.is_dir()}
    if not (files and files <= leftovers):
        return False
    replaced = JobPaths(Path(function.program.job_directory)).replaced_files
    with disk.wrap_os_errors("move", path):
        disk.make_private_directory(replaced)
        kept = shutil.move(path, mkdtemp(dir=replaced))
    name = function.program.display_name(str(path))
    say(f"pyboinc: {function.name}() creates {name} again; an earlier run's is kept as {kept}")
    return True
