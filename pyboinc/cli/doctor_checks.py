"""The checks of ``pyboinc doctor``: functions that yield findings.

A check of the computer has no parameter.  A check of a job directory takes its path; it writes
nothing there but one file, which it removes again.
"""

from __future__ import annotations

import os
import resource
import shutil
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from platform import python_version
from typing import NamedTuple

from pyboinc import config, disk
from pyboinc.cli.init import APP_FILES, EXPECTED_ANSWER, read_template
from pyboinc.cli.stored_batch import StoredBatch
from pyboinc.config.table import count_cores
from pyboinc.errors import PyboincError
from pyboinc.jobdir import copies, locks
from pyboinc.master.changes_since_run import MAX_CHANGES_SHOWN, find_relevant_slave_changes
from pyboinc.master.next_command import (
    RUN_CELL_AGAIN,
    command_accepting_copy,
    command_for_new_batch,
    with_settings,
)
from pyboinc.printed import shell_quote, shorten_list

NETWORK_FILE_SYSTEMS = (
    "nfs",
    "cifs",
    "smb",
    "afs",
    "9p",
    "fuse.sshfs",
    "lustre",
    "gluster",
    "ceph",
    "gpfs",
)
"""File systems that several computers may share; their names begin with one of these words."""

MIN_FREE_BYTES = 100_000_000
"""Bytes that should be free on a disk."""

SLOW_FSYNC_SECONDS = 0.05
"""If an fsync takes as long as this, a note says so."""

MAX_TRIAL_SECONDS = 120.0
"""Seconds after which the trial run is ended."""


class Finding(NamedTuple):
    """What a check has found: that something is in order, a fault, or a note.

    A note is worth knowing, but nothing has to be mended.
    """

    good: bool | None
    """True if it is in order, False for a fault, None for a note."""
    text: str
    remedy: str = ""
    """What to do about a fault or a note."""

    @classmethod
    def ok(cls, text: str) -> Finding:
        """Return a finding that something is in order."""
        return cls(True, text)

    @classmethod
    def note(cls, text: str, remedy: str = "") -> Finding:
        """Return a note."""
        return cls(None, text, remedy)

    @classmethod
    def fault(cls, text: str, remedy: str) -> Finding:
        """Return a fault."""
        return cls(False, text, remedy)

    @classmethod
    def note_unless(cls, is_good: bool, text: str, remedy: str) -> Finding:
        """Return a note unless all is in order."""
        return cls(True if is_good else None, text, remedy)

    @classmethod
    def fault_unless(cls, is_good: bool, text: str, remedy: str) -> Finding:
        """Return a fault unless all is in order."""
        return cls(is_good, text, remedy)


def check_python() -> Iterator[Finding]:
    """The interpreter, and the SQLite that it brings."""
    yield Finding.ok(f"Python {python_version()} ({sys.executable})")
    yield Finding.fault_unless(
        sqlite3.sqlite_version_info >= (3, 8, 2),
        f"SQLite {sqlite3.sqlite_version}",
        "the emulator needs 3.8.2 or newer; use a Python that brings one",
    )


def check_system() -> Iterator[Finding]:
    """The operating system, and how slaves are started on it; Windows gets no command at all."""
    if sys.platform.startswith("linux"):
        yield Finding.ok("Linux: slaves are forked, and nothing outlives the master")
    else:
        yield Finding.note(
            "macOS: each slave is a fresh interpreter", "short jobs are slower than on Linux"
        )


def check_limits() -> Iterator[Finding]:
    """What this user may open and start (ulimit)."""
    for name, description, flag, needed in (
        ("RLIMIT_NOFILE", "open files", "n", 256),
        ("RLIMIT_NPROC", "processes", "u", 64 + 8 * count_cores()),
    ):
        soft, hard = resource.getrlimit(getattr(resource, name))
        is_unlimited = soft == resource.RLIM_INFINITY
        remedy = f"ulimit -{flag} {needed}"
        if hard != resource.RLIM_INFINITY and hard < needed:
            remedy = "an administrator can, in /etc/security/limits.conf"
        yield Finding.fault_unless(
            is_unlimited or soft >= needed,
            f"{'no limit on' if is_unlimited else soft} {description}, {count_cores()} cores",
            f"allow at least {needed}: {remedy}",
        )


def run_trial() -> Iterator[Finding]:
    """A hundred jobs on the emulator, in a scratch directory, show whether all of it works here."""
    with tempfile.TemporaryDirectory(prefix="pyboinc-doctor-") as scratch:
        for name in APP_FILES:
            Path(scratch, name).write_text(read_template(name), "utf-8")
        variables = {k: v for k, v in os.environ.items() if not k.startswith("PYBOINC_")}
        description = "a trial on the emulator: 100 jobs in real processes"
        try:
            run = subprocess.run(
                [sys.executable, "-m", "pyboinc", "run", "--backend", "local", "app_master.py"],
                cwd=scratch,
                env=variables,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=MAX_TRIAL_SECONDS,
            )
        except subprocess.TimeoutExpired:
            yield Finding.fault(description, f"it did not end within {MAX_TRIAL_SECONDS:g} s")
            return
    words = run.stderr.strip().splitlines() or [f"exit code {run.returncode}"]
    yield Finding.fault_unless(
        run.stdout.strip() == EXPECTED_ANSWER,
        description,
        f"it did not end with {EXPECTED_ANSWER!r}, but said: {words[-1]}",
    )


# A job directory.


def check_settings(path: Path) -> Iterator[Finding]:
    """pyboinc.toml and the environment."""
    try:
        settings = config.load(path)
    except PyboincError as error:
        yield Finding.fault("the settings can not be", str(error))
        return
    settings_given = [
        f"{row.name} ({row.origin})" for row in settings.describe() if row.origin != "default"
    ]
    yield Finding.ok(f"settings given: {', '.join(settings_given) or 'none'}")


def check_storage(path: Path) -> Iterator[Finding]:
    """The disk that the directory is on: room, kind, writing, locking, syncing."""
    free = shutil.disk_usage(path).free
    yield Finding.fault_unless(
        free >= MIN_FREE_BYTES, f"{free / 1e9:.1f} GB free", "a batch needs room; free some"
    )
    kind = file_system_of(path)
    if kind.startswith(NETWORK_FILE_SYSTEMS):
        yield Finding.note(
            f"a network file system ({kind})",
            "run masters of this directory on one computer only: its locks may not hold elsewhere",
        )
    try:
        with disk.wrap_os_errors("write", path):
            descriptor, name = tempfile.mkstemp(prefix=".pyboinc-doctor-", dir=path)
            try:
                yield from _check_scratch_file(descriptor, name)
            finally:
                os.close(descriptor)
                os.unlink(name)
    except PyboincError as error:
        yield Finding.fault("nothing can be written here", str(error))


def _check_scratch_file(descriptor: int, name: str) -> Iterator[Finding]:
    """Check locks, syncing and the clock of the disk with an open scratch file."""
    lock = locks.take_lock(Path(name))
    holds = locks.lock_holder(Path(name)) is not None
    os.close(lock)
    yield Finding.fault_unless(holds, "locks hold (flock)", "move the directory to a local disk")
    times = []
    for _ in range(5):
        os.write(descriptor, b"x" * 4096)
        before = time.perf_counter()
        os.fsync(descriptor)
        times.append(time.perf_counter() - before)
    took = statistics.median(times)
    yield Finding.note_unless(
        took < SLOW_FSYNC_SECONDS,
        f"fsync takes {took * 1e3:.1f} ms",
        "short jobs wait for this disk",
    )
    skew = os.stat(name).st_mtime - time.time()
    yield Finding.note_unless(
        abs(skew) <= 5,
        f"the clock of the disk is {abs(skew):.0f} s off",
        "times of files and of this computer differ; set both clocks (NTP)",
    )


def file_system_of(path: Path, mounts: Path = Path("/proc/self/mounts")) -> str:
    """Return the kind of file system that *path* is on, or "unknown".

    That is the kind of the innermost mount point around *path*.
    """
    try:
        lines = mounts.read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        return "unknown"
    kinds_by_depth = [(-1, "unknown")]
    for _, escaped_mount, kind, *_ in (line.split(" ") for line in lines):
        mount = Path(escaped_mount.replace("\\040", " "))
        if path.resolve().is_relative_to(mount):
            kinds_by_depth.append((len(mount.parts), kind))
    return max(kinds_by_depth)[1]


def check_state(path: Path) -> Iterator[Finding]:
    """What earlier runs have left."""
    if not (path / ".pyboinc").is_dir():
        yield Finding.ok("no batch has been begun here")
        return
    try:
        yield from _check_batch(StoredBatch(path))
    except PyboincError as error:
        yield Finding.fault("the batch here can not be read", str(error))


def _check_batch(batch: StoredBatch) -> Iterator[Finding]:
    calls, handled = batch.journal.calls, len(batch.journal.handled)
    yield Finding.ok(f"batch {batch.record.batch or '-'}: {handled} of {calls} handled")
    if project := batch.record.project.get("project_dir"):
        app = [f"--app={name}"] if (name := batch.record.project.get("app")) else []
        typed = shell_quote("pyboinc", "doctor", batch.path, "--project", project, *app)
        yield Finding.note(f"its jobs are at the project {project}", f"to check that: {typed}")
    if batch.master_process is not None:
        yield Finding.note(f"a master is at work (process {batch.master_process or 'unknown'})")
    if not calls:
        yield Finding.note("make_calls did not return", "the next run calls it again")
    if (original := copies.original_of(batch.directory)) is not None:
        yield Finding.note(
            f"this directory is a copy of {original}",
            f"to go on here: {command_accepting_copy(batch.command)}\n"
            f"to begin anew: {command_for_new_batch(batch.command, batch.record)}",
        )
    elif batch.record.directory != str(batch.path):
        yield Finding.note(f"this directory was {batch.record.directory}", "a run goes on here")
    try:
        changes = find_relevant_slave_changes(batch.directory) if calls else []
    except PyboincError as error:
        yield Finding.fault("the program of the batch can not be read", str(error))
        return
    if changes:
        yield Finding.note(
            f"since the results here came: {shorten_list(changes, MAX_CHANGES_SHOWN, '; ')}",
            _remedy_for_changes(batch),
        )


def _remedy_for_changes(batch: StoredBatch) -> str:
    """Return what to do after a slave was changed."""
    if batch.command == RUN_CELL_AGAIN:
        return "the next run of the cell has the changed slave do these jobs"
    return (
        f"to keep the results: {with_settings(batch.command, {'accept_changes': True})}\n"
        f"to begin anew:       {command_for_new_batch(batch.command, batch.record)}"
    )


COMPUTER_CHECKS = (check_python, check_system, check_limits)
DIRECTORY_CHECKS = (check_settings, check_storage, check_state)
"""All checks in their order, but for :func:`trial`, which comes last."""
