"""The job directories of a release: programs of its users, run by it and stopped at many points.

A master is killed (SIGKILL) by the release's own ``crash_hook``, just before a chosen
step of ``tests/steps.md``.  Beside each directory lies NAME.runs: a line for each time that a slave
ran, so that a test can see which jobs the next version does again.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from make import HERE, PYTHON, SUPPORT, WORK, pack, run

PROGRAMS = HERE / "programs"
MASTER = (PYTHON, "app_master.py", "--workers=1", "--quiet")
LATE = "--latency=constant:0.3"
"""Results come later than their slaves end: some are on their way when a master is killed."""

OTHER_POOLS = {"futures_pool": "ProcessPoolExecutor", "multiprocessing_pool": "Pool"}
"""The classes besides ``Executor``, by the name with which their archives begin."""


def make(data: Path) -> None:
    """Write an archive for each job directory into *data*."""
    finished(data)
    every_name(data)
    killed(data, "killed_before_jobs", "make jobs")
    killed(data, "killed_while_jobs_run", "handled", 5, program="slow")
    killed(data, "killed_while_results_are_moved", "retire", 2, flags=(LATE,))
    killed(data, "calls_by_handlers", "handled", 6, program="generations", flags=(LATE,))
    killed(data, "second_phase", "handled", 6, program="phases")
    killed(data, "arrays_drawn_at_random", "handled", 4, program="arrays", flags=(LATE,))
    killed(
        data,
        "quorum_and_faults",
        "handled",
        5,
        flags=(LATE, "--quorum=2", "--failure-rate=0.3", "--seed=7"),
    )
    failed(data)
    fresh(data)
    cancelled(data)
    done_twice(data, begin("drawn", "drawn"))
    done_twice(data, begin("skipping", "skipping"))
    done_twice(data, begin_pool("pool", "pool"), "measure.py")
    done_twice(data, begin_pool("pool_with_files", "pool_files"), "measure.py")
    killed_pool(data, begin_pool("pool_killed", "pool_slow"))
    for name, kind in OTHER_POOLS.items():
        done_twice(data, begin_pool(name, "pool", kind), "measure.py")
        done_twice(data, begin_pool(f"{name}_with_files", "pool_files", kind), "measure.py")
        killed_pool(data, begin_pool(f"{name}_killed", "pool_slow", kind))
    done_twice(data, begin_pool("joblib", "joblib"), "measure.py")
    done_twice(data, begin_files("files"))
    place = begin_files("files_killed")
    kill(place, "handled", 3, LATE)
    keep(data, place)
    done_twice(data, begin_pool("pool_on_hosts", "pool_on_hosts"), "measure.py")
    killed_pool(data, begin_pool("pool_on_hosts_killed", "pool_on_hosts"))
    killed_pool(data, begin_large_pool("pool_large_files_killed"), lines=3)
    killed(data, "gpus_killed", "handled", 3, program="gpus")
    killed_pool(data, begin_pool("pool_derived_files_killed", "pool_derived_files"))
    done_twice(data, begin_pool("pool_values", "pool_values"), "measure.py")
    killed_pool(data, begin_pool("pool_values_killed", "pool_values"))
    checkpointing_pools(data)


def checkpointing_pools(data: Path) -> None:
    """A finished pool whose calls save checkpoints, computed here and on hosts."""
    done_twice(data, begin_pool("pool_checkpoints", "pool_checkpoints"), "measure.py")
    place = begin_pool("pool_checkpoints_on_hosts", "pool_checkpoints")
    (place / "pyboinc.toml").write_text('serve = "127.0.0.1:0"\n')
    done_twice(data, place, "measure.py")


def finished(data: Path) -> None:
    """A batch of which all is handled."""
    place = begin("finished")
    run(*MASTER, directory=place)
    keep(data, place)


def every_name(data: Path) -> None:
    """A program that uses all that there is for programs, and what it printed."""
    place = begin("every_name", "every_name")
    printed = run(*MASTER, directory=place)
    (place / "printed.txt").write_text(printed)
    keep(data, place)


def killed(
    data: Path,
    name: str,
    step: str,
    number: int = 1,
    program: str = "squares",
    flags: tuple[str, ...] = (),
) -> None:
    """A batch whose master was killed before the *number*-th such step."""
    place = begin(name, program)
    kill(place, step, number, *flags)
    keep(data, place)


def failed(data: Path) -> None:
    """A batch with a job that can't be done."""
    place = begin("failed", "failing")
    run(*MASTER, "--max-errors=1", directory=place, status=1)
    keep(data, place)


def fresh(data: Path) -> None:
    """A batch begun with --fresh, with the earlier one set aside, and killed half-way."""
    place = begin("fresh")
    run(*MASTER, directory=place)
    Path(f"{place}.runs").unlink()
    kill(place, "handled", 4, "--fresh", LATE)
    keep(data, place)


def cancelled(data: Path) -> None:
    """A batch that was killed half-way, and the rest of its jobs cancelled."""
    place = begin("cancelled", "slow")
    kill(place, "handled", 5)
    run(PYTHON, "-m", "pyboinc", "cancel", directory=place)
    keep(data, place)


def done_twice(data: Path, place: Path, script: str = "app_master.py") -> None:
    """A program that was run twice, and what the second run printed: it recomputed nothing."""
    command = (PYTHON, script, "--workers=1", "--quiet")
    # A pool verifies its cache by default, and random results fail that check.
    trusting = {"PYBOINC_REUSE": "trust"}
    first, second = (run(*command, directory=place, environment=trusting) for _ in range(2))
    if first != second:
        raise SystemExit(f"the second run of {place.name} printed something else")
    (place / "printed.txt").write_text(second)
    keep(data, place)


def killed_pool(data: Path, place: Path, lines: int = 4) -> None:
    """A pool that was killed after it had printed that many *lines*, one for each result."""
    command = (PYTHON, "-B", "measure.py", "--workers=1", "--quiet")
    with subprocess.Popen(command, cwd=place, stdout=subprocess.PIPE, text=True) as script:
        printed = [script.stdout.readline() for _ in range(lines)]
        script.kill()
    (place / "printed.txt").write_text("".join(printed))
    keep(data, place)


def begin(name: str, program: str = "squares") -> Path:
    """Make a job directory with *program*, which takes what it has not from ``squares``."""
    place = WORK / name
    shutil.copytree(PROGRAMS / "squares", place)
    shutil.copytree(PROGRAMS / program, place, dirs_exist_ok=True)
    return place


def begin_pool(name: str, program: str, kind: str = "Executor") -> Path:
    """Make a job directory with *program*, whose pool is of the class *kind*."""
    place = Path(shutil.copytree(PROGRAMS / program, WORK / name))
    script = place / "measure.py"
    text = re.sub(r"\bExecutor\b", kind, script.read_text())
    if kind == "Pool":
        text = text.replace("map(measure, range(10), buffersize=3)", "imap(measure, range(10))")
    script.write_text(text)
    return place


def begin_files(name: str) -> Path:
    """Make a job directory whose jobs have large files and return files."""
    place = begin(name, "files")
    (place / "app_types.py").unlink()
    write_large(place / "reference.bin", 2**20, 7)  # enough, since the calls have files too
    return place


def begin_large_pool(name: str) -> Path:
    """Make a job directory whose pool reads two files that are too large to go with a job."""
    place = begin_pool(name, "pool_large_files")
    write_large(place / "reference.bin", 64 * 2**20, 7)
    # One content under two names, so that the tests unpack and hash less.
    os.link(place / "reference.bin", place / "scan.bin")
    return place


def write_large(path: Path, zeros: int, last_byte: int) -> None:
    """Write a file that takes next to no room in an archive."""
    path.write_bytes(bytes(zeros) + bytes([last_byte]))


def kill(place: Path, step: str, number: int, *flags: str) -> None:
    """Run the master until it is killed before its *number*-th such step."""
    chosen = {"who": "master", "step": step, "about": "*", "number": number}
    chosen |= {"what": "kill", "together": False}
    environment = {
        "PYTHONPATH": str(SUPPORT / "crash_hook"),
        "PYBOINC_TEST_CRASH": json.dumps(chosen),
        "PYBOINC_TEST_DIRECTORY": str(place),
    }
    run(*MASTER, *flags, directory=place, environment=environment, status=-signal.SIGKILL)
    (place / "crashed").unlink()


def keep(data: Path, place: Path) -> None:
    """Pack the directory when nobody works in it any more: a server ends after its master."""
    server = place / ".pyboinc/local/lock"
    if server.exists():
        with open(server) as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
    for file in (*place.rglob("lock"), *place.rglob("idle")):  # these name the computer
        file.write_text(file.read_text().replace(f"\n{os.uname().nodename}\n", "\nlaptop\n"))
    for launcher in place.rglob("pyboinc..bin/*"):  # these name the developer's own Python
        launcher.write_text(launcher.read_text().replace(f"{Path.home()}/", "/home/ada/"))
    if place.name != "pool_on_hosts_killed":  # one served app version is enough; it is rebuilt
        shutil.rmtree(place / ".pyboinc/local/apps", ignore_errors=True)
    runs = Path(f"{place}.runs")
    runs.touch()
    pack(data / f"{place.name}.tar.xz", place, runs)
