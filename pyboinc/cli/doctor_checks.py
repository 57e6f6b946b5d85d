"""Checks of ``pyboinc doctor`` for this computer and a job directory.

Each check is a function that yields findings, and leaves no files behind.
"""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from platform import python_version

from pyboinc import config, disk
from pyboinc.cli.doctor_findings import Finding, check_free_space
from pyboinc.cli.init import APP_FILES, EXPECTED_ANSWER, read_template
from pyboinc.cli.stored_batch import StoredBatch
from pyboinc.config.table import count_cores
from pyboinc.errors import PyboincError
from pyboinc.jobdir import locks
from pyboinc.printed import shell_quote

NETWORK_FILE_SYSTEMS = (
    *("nfs", "cifs", "smb", "afs", "9p", "fuse.sshfs"),
    *("lustre", "gluster", "ceph", "gpfs"),
)
"""Name prefixes of file systems that several computers may share."""

SLOW_FSYNC_SECONDS = 0.05
"""An fsync that takes this long is reported in a note."""

MAX_TRIAL_SECONDS = 120.0
"""The timeout of the trial run."""


def check_limits() -> Iterator[Finding]:
    """Check this user's limits on open files and processes."""
    for limit, description, flag, needed in (
        (resource.RLIMIT_NOFILE, "open files", "n", 256),
        (resource.RLIMIT_NPROC, "processes", "u", 64 + 8 * count_cores()),  # a few for each job
    ):
        allowed, _ = resource.getrlimit(limit)
        is_unlimited = allowed == resource.RLIM_INFINITY
        amount = "no limit on" if is_unlimited else allowed
        yield Finding.fault_unless(
            is_unlimited or allowed >= needed,
            f"{amount} {description}, {count_cores()} cores",
            f"allow at least {needed}: ulimit -{flag} {needed}, or /etc/security/limits.conf",
        )


def run_trial() -> Iterator[Finding]:
    """Run a hundred jobs on the emulator, in a scratch directory, and check the answer."""
    with tempfile.TemporaryDirectory(prefix="pyboinc-doctor-") as scratch:
        for name in APP_FILES:
            Path(scratch, name).write_text(read_template(name), "utf-8")
        environment = {  # without the user's settings, which could send the jobs elsewhere
            name: value for name, value in os.environ.items() if not name.startswith("PYBOINC_")
        }
        description = "a trial on the emulator: 100 jobs in real processes"
        try:
            run = subprocess.run(
                [sys.executable, "-m", "pyboinc", "run", "--backend", "local", "app_master.py"],
                cwd=scratch,
                env=environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=MAX_TRIAL_SECONDS,
            )
        except subprocess.TimeoutExpired:
            yield Finding.fault(description, f"it did not end within {MAX_TRIAL_SECONDS:g} s")
            return
    error_lines = run.stderr.strip().splitlines() or [f"exit code {run.returncode}"]
    yield Finding.fault_unless(
        run.stdout.strip() == EXPECTED_ANSWER,
        description,
        f"it did not end with {EXPECTED_ANSWER!r}, but said: {error_lines[-1]}",
    )


def check_settings(path: Path) -> Iterator[Finding]:
    """Check the settings in pyboinc.toml and in the environment."""
    try:
        settings = config.load(path)
    except PyboincError as error:
        yield Finding.fault("the settings cannot be used", str(error))
        return
    settings_given = [
        f"{row.name} ({row.origin})" for row in settings.describe() if row.origin != "default"
    ]
    yield Finding.ok(f"settings given: {', '.join(settings_given) or 'none'}")


def check_storage(path: Path) -> Iterator[Finding]:
    """Check the disk that holds *path*: free space, type, writability, locks and fsync."""
    yield check_free_space(path)
    kind = file_system_of(path)
    if kind.startswith(NETWORK_FILE_SYSTEMS):
        yield Finding.note(
            f"a network file system ({kind})",
            "run masters of this directory on one computer only: its locks may not hold elsewhere",
        )
    try:
        with (
            disk.wrap_os_errors("write", path),
            tempfile.NamedTemporaryFile(prefix=".pyboinc-doctor-", dir=path) as file,
        ):
            yield from _check_scratch_file(file.fileno(), Path(file.name))
    except PyboincError as error:
        yield Finding.fault("nothing can be written here", str(error))


def _check_scratch_file(descriptor: int, path: Path) -> Iterator[Finding]:
    """Check locks and the speed of fsync with an open scratch file."""
    lock = locks.take_lock(path)
    is_locked = locks.lock_holder(path) is not None
    os.close(lock)
    if is_locked:
        yield Finding.ok("locks hold (flock)")
    else:
        yield Finding.fault("locks do not hold (flock)", "move the directory to a local disk")
    times = []
    for _ in range(5):
        os.write(descriptor, b"x" * 4096)
        before = time.perf_counter()
        os.fsync(descriptor)
        times.append(time.perf_counter() - before)
    median = statistics.median(times)
    text = f"fsync takes {median * 1e3:.1f} ms"
    if median < SLOW_FSYNC_SECONDS:
        yield Finding.ok(text)
    else:
        yield Finding.note(text, "short jobs wait for this disk")


def file_system_of(path: Path, mounts: Path = Path("/proc/self/mounts")) -> str:
    """Return the file system type of the innermost mount that contains *path*, or "unknown"."""
    try:
        lines = mounts.read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        return "unknown"
    kind_by_depth = {0: "unknown"}
    for line in lines:
        _device, escaped_mount, kind, *_ = line.split(" ")
        mount = Path(escaped_mount.replace("\\040", " "))  # the kernel's escape for a space
        if path.resolve().is_relative_to(mount):
            kind_by_depth[len(mount.parts)] = kind  # a later mount hides an earlier one
    return kind_by_depth[max(kind_by_depth)]


def check_stored_batch(path: Path) -> Iterator[Finding]:
    """Check that the batch in the job directory can be read."""
    if not (path / ".pyboinc").is_dir():
        yield Finding.ok("no batch has been started here")
        return
    try:
        batch = StoredBatch(path)
        record, journal = batch.record, batch.journal
    except PyboincError as error:
        yield Finding.fault("the batch here cannot be read", str(error))
        return
    yield Finding.ok(
        f"batch {record.batch or '-'}: {len(journal.handled)} of {journal.call_count} handled"
    )
    if project := record.project.get("project_dir"):
        command = shell_quote("pyboinc", "doctor", batch.path, "--project", project)
        if app := record.project.get("app"):
            command += " " + shell_quote(f"--app={app}")
        yield Finding.note(f"its jobs are at the project {project}", f"to check that: {command}")


def check_computer(job_directory: Path) -> Iterator[Finding]:
    """Run all checks of this computer and of *job_directory*, except the trial."""
    yield Finding.ok(f"Python {python_version()} ({sys.executable})")
    yield from check_limits()
    yield from check_settings(job_directory)
    yield from check_storage(job_directory)
    yield from check_stored_batch(job_directory)
