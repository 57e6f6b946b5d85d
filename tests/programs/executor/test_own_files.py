"""Tests that concurrent jobs with private files leave the same files as if they ran one by one.

A job with *private files* sees the directory through a *private view*, an overlay file system that
keeps its writes from other jobs.  Afterwards its changes are *applied* to the real files.  If
``try_apply`` returns False, the job must run again.  The tests use real overlays, but no pool.
:class:`Program` takes the pool's place: it forks *job servers*, which each create a private view
and fork the jobs, and it applies the jobs' changes as a pool's master would.  The tests are skipped
if the system does not allow overlays.
"""

from __future__ import annotations

import errno
import fcntl
import os
import pickle
import select
import shutil
import socket
import sqlite3
import stat
import subprocess
import sys
import tempfile
import traceback
import warnings
from collections.abc import Callable, Sequence
from contextlib import chdir, suppress
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from pyboinc.errors import JobDirectoryError
from pyboinc.executor.local.private_files.files_in_place import ChangeApplier
from pyboinc.executor.local.private_files.private_view import (
    create_private_view,
    supports_private_files,
)
from pyboinc.executor.own_files import MAX_INLINE_BYTES, Change
from pyboinc.system import overlays
from pyboinc.utils.filesystem import disk

Call = Callable[[], object]
Job = tuple[Any, list[Change]]


def fork(run: Call) -> int:
    """Call *run* in a fork of this process, and return the fork's process ID."""
    with warnings.catch_warnings():
        # This warns about threads, but the fork uses none.
        warnings.simplefilter("ignore", DeprecationWarning)
        process = os.fork()
    if process == 0:
        status = 1
        try:
            run()
            status = 0
        except BaseException:  # noqa: BLE001  # the fork must never return into pytest
            traceback.print_exc()
        finally:
            os._exit(status)
    return process


def exits_successfully(process: int) -> bool:
    """Wait for *process*, and return whether its exit code is 0."""
    return os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]) == 0


class Program:
    """Simulates a program whose jobs have private files in *folder* and the *others*.

    *working_directory* is where the jobs run, by default *folder*.
    """

    def __init__(self, folder: Path, *others: Path, working_directory: Path | None = None) -> None:
        self.folder = folder
        self.folders = [str(path) for path in (folder, *others)]
        self.working_directory = working_directory or folder
        self.directory = folder / ".pyboinc"
        self.directory.mkdir(parents=True, exist_ok=True)
        self.scratch = self.directory / "scratch"
        self.server_count = 0

    def new_applier(self) -> ChangeApplier:
        """Return a new ``ChangeApplier``, as a master creates one at the start of each run."""
        return ChangeApplier(self.folders, self.directory / "files")

    def run_jobs(self, *calls: Call) -> list[Job]:
        """Run the *calls* concurrently; return each one's result and its unapplied changes."""
        return [jobs[0] for jobs in self.run_servers(*([call] for call in calls))]

    def run_servers(self, *calls_by_server: Sequence[Call]) -> list[list[Job]]:
        """Run one job server for each list of calls; each runs its own calls one by one."""
        first = self.server_count
        results = [self.directory / f"results{first + n}" for n in range(len(calls_by_server))]
        self.server_count += len(calls_by_server)
        processes = [
            fork(partial(self._serve, calls, result))
            for calls, result in zip(calls_by_server, results, strict=True)
        ]
        assert [exits_successfully(process) for process in processes] == [True] * len(processes)
        return [
            [pickle.loads(path.read_bytes()) for path in sorted(result.iterdir())]
            for result in results
        ]

    def _serve(self, calls: Sequence[Call], results: Path) -> None:
        results.mkdir()
        os.chdir(self.working_directory)
        view = create_private_view(self.folders, [".pyboinc"], str(self.scratch))

        def work(number: int) -> None:
            view.begin_job()
            value = result_or_error(calls[number])
            result = value, view.take_changes()
            (results / f"{number:03}").write_bytes(pickle.dumps(result))

        for number in range(len(calls)):
            assert exits_successfully(fork(partial(work, number)))
            view.reset()

    def run(self, *calls: Call) -> list[Any]:
        """Run the *calls* concurrently, apply their changes, and redo those that are rejected."""
        files = self.new_applier()
        values = []
        for number, (value, changes) in enumerate(self.run_jobs(*calls)):
            while not files.try_apply(f"job {number}", changes):
                [(value, changes)] = self.run_jobs(calls[number])
            values.append(value)
        return values

    def tree(self) -> dict[str, object]:
        """Return the mode and the content of everything in the folder, except ``.pyboinc``."""
        entries: dict[str, object] = {}
        for directory, folders, names in os.walk(os.fsencode(self.folder)):
            if b".pyboinc" in folders:
                folders.remove(b".pyboinc")
            for name in (*folders, *names):
                path = os.path.join(directory, name)
                mode = os.lstat(path).st_mode
                content: object = os.readlink(path) if stat.S_ISLNK(mode) else None
                if stat.S_ISREG(mode):
                    content = Path(os.fsdecode(path)).read_bytes()
                entries[os.fsdecode(os.path.relpath(path, os.fsencode(self.folder)))] = (
                    mode,
                    content,
                )
        return entries


def result_or_error(call: Call) -> object:
    try:
        return call()
    except Exception as error:  # noqa: BLE001  # the tests compare its text
        traceback.print_exc()
        return f"{type(error).__name__}: {error}"


def run_sequentially(program: Program, calls: Sequence[Call]) -> list[object]:
    """Run the *calls* one by one on the real files, which gives the expected outcome."""
    values = []
    for call in calls:
        with chdir(program.folder):
            values.append(call())
    return values


class Barrier:
    """Blocks each calling process until *number* of them have arrived.  Later calls never block."""

    def __init__(self, number: int = 2) -> None:
        self._others = get_context("fork").Semaphore(number - 1)
        self._reader, self._writer = os.pipe()

    def __call__(self) -> None:
        if not self._others.acquire(block=False):
            os.write(self._writer, b"!")
        assert select.select([self._reader], [], [], 60)[0], "nobody else has come"


def can_mount_overlays() -> bool:
    with tempfile.TemporaryDirectory() as folder:
        return supports_private_files([folder], folder)


pytestmark = [
    pytest.mark.linux,
    pytest.mark.skipif(
        sys.platform == "linux" and not can_mount_overlays(),
        reason="this system lets nobody mount an overlay (`unshare -rm`)",
    ),
]


@pytest.fixture
def program(tmp_path: Path) -> Program:
    return Program(tmp_path / "program")


def write(path: str | bytes, text: object, mode: str = "w") -> None:
    with open(path, mode) as file:
        file.write(f"{text}\n")


def read(path: str) -> str:
    with open(path) as file:
        return file.read()


# Calls that use files in various ways.  Each takes its own number, and a barrier at which it waits
# for the other call, so that the two overlap.


def use_scratch_files(number: int, barrier: Call) -> object:
    write("input.dat", number)
    barrier()
    write("output.dat", 2 * int(read("input.dat")))
    return read("output.dat")


def run_solver(number: int, barrier: Call) -> object:
    write("input.dat", number)
    barrier()
    script = "expr $(cat input.dat) '*' 10 > field.csv; cat field.csv"
    return subprocess.check_output(["sh", "-c", script], text=True)


def use_own_folder(number: int, barrier: Call) -> object:
    os.makedirs(f"runs/{number}", exist_ok=True)
    os.chdir(f"runs/{number}")
    barrier()
    subprocess.run(["sh", "-c", f"echo {number} > field"], check=True)
    os.chdir("../..")
    return os.path.exists(f"runs/{number}/field")


def append_row(number: int, barrier: Call) -> object:
    barrier()
    write("rows.csv", number, "a")
    return len(read("rows.csv").splitlines()) > 1


def append_same_row(number: int, barrier: Call) -> object:
    barrier()
    write("rows.csv", "heads", "a")
    return number


def append_with_header_if_new(number: int, barrier: Call) -> object:
    is_new = not os.path.exists("new.csv")
    barrier()
    with open("new.csv", "a") as file:
        file.write(f"x\n{number}\n" if is_new else f"{number}\n")
    return None


def write_header_then_append(number: int, barrier: Call) -> object:
    if not os.path.exists("new.csv"):
        write("new.csv", "x")
    barrier()
    write("new.csv", number, "a")
    return None


def rewrite_table(number: int, barrier: Call) -> object:
    text = read("rows.csv")
    write("rows.csv", f"{text}{number}")
    barrier()
    return None


def save_arrays(number: int, barrier: Call) -> object:
    barrier()
    np.savetxt(f"table{number}.txt", np.arange(3) * number)
    np.save("last.npy", np.arange(number))
    return np.loadtxt(f"table{number}.txt").sum()


def copy_and_rename(number: int, barrier: Call) -> object:
    shutil.copy("rows.csv", f"copy{number}")
    write("temporary", number)
    barrier()
    os.replace("temporary", "result")
    os.rename(f"copy{number}", f"moved{number}")
    return sorted(set(os.listdir()) - {".pyboinc", "moved1"})


def remove_files(number: int, barrier: Call) -> object:
    barrier()
    for path in ("rows.csv", "made"):
        if os.path.exists(path):
            os.remove(path)
    write("made", number)
    shutil.rmtree("old/empty", ignore_errors=True)
    return os.listdir("old")


def recreate_folder(number: int, barrier: Call) -> object:
    shutil.rmtree("old")
    os.mkdir("old")
    barrier()
    write("old/new", number)
    return os.listdir("old")


def recreate_folder_in_subprocess(number: int, barrier: Call) -> object:
    barrier()
    subprocess.run(["sh", "-c", f"rm -r old && mkdir old && echo {number} > old/new"], check=True)
    return os.listdir("old")


def rename_folder(number: int, barrier: Call) -> object:
    barrier()
    if number == 1:
        os.rename("old", "before")
        os.mkdir("old")
        os.rename("old", "after")
    return None


def swap_file_and_folder(number: int, barrier: Call) -> object:
    barrier()
    if number == 1:
        shutil.rmtree("old")
        write("old", number)
        os.remove("rows.csv")
        os.mkdir("rows.csv")
        write("rows.csv/x", number)
    return None


def create_links(number: int, barrier: Call) -> object:
    barrier()
    os.symlink("rows.csv", f"link{number}")
    os.symlink("nowhere", f"broken{number}")
    os.link("old/x", f"hard{number}")
    write(f"link{number}", number, "a")
    return read(f"link{number}") == read("rows.csv")


def create_executable(number: int, barrier: Call) -> object:
    write(f"tool{number}", "#!/bin/sh\necho it runs")
    os.chmod(f"tool{number}", 0o755)
    barrier()
    os.chmod("rows.csv", 0o640)
    os.chmod("old", 0o750)
    return subprocess.check_output([f"./tool{number}"], text=True)


def create_read_only_files(number: int, barrier: Call) -> object:
    os.makedirs(f"kept{number}/in")
    write(f"kept{number}/in/x", number)
    for path, mode in ((f"kept{number}/in/x", 0o400), (f"kept{number}", 0o500)):
        os.chmod(path, mode)
    barrier()
    return None


def write_odd_names(number: int, barrier: Call) -> object:
    barrier()
    write(b"\xff\xfe" + str(number).encode(), number)
    write("new\nline, and comma:colon", number)
    return None


def replace_or_extend(number: int, barrier: Call) -> object:
    barrier()
    Path("rows.csv").write_text("another" if number == 1 else "x\n0\nand more")
    return None


def touch_files(number: int, barrier: Call) -> object:
    Path("rows.csv").touch()
    Path("empty").touch()
    with open("rows.csv", "a"):
        pass
    barrier()
    return None


def write_to_memory_map(number: int, barrier: Call) -> object:
    table = np.memmap("table.bin", mode="r+", shape=(3, 4))
    barrier()
    table[number] = number
    return None


CALLS = [
    run_solver,
    use_own_folder,
    append_row,
    append_with_header_if_new,
    rewrite_table,
    save_arrays,
    copy_and_rename,
    remove_files,
    recreate_folder,
    swap_file_and_folder,
    create_links,
    create_read_only_files,
    write_odd_names,
    append_same_row,
    write_header_then_append,
    recreate_folder_in_subprocess,
    rename_folder,
    create_executable,
    replace_or_extend,
    touch_files,
    write_to_memory_map,
]


def create_initial_files(folder: Path) -> None:
    """Create the files that the calls above expect."""
    (folder / "old/empty").mkdir(parents=True)
    (folder / "old/x").write_text("old\n")
    (folder / "rows.csv").write_text("x\n0\n")
    (folder / "table.bin").write_bytes(bytes(12))


@pytest.mark.parametrize("call", CALLS, ids=lambda call: call.__name__)
def test_concurrent_calls_leave_same_files_as_sequential_ones(program: Program, call: Any) -> None:
    plain = Program(program.folder.parent / "plain")
    create_initial_files(plain.folder)
    expected = run_sequentially(plain, [partial(call, number, lambda: None) for number in (1, 2)])
    create_initial_files(program.folder)
    barrier = Barrier()
    values = program.run(*(partial(call, number, barrier) for number in (1, 2)))
    assert values == expected
    assert program.tree() == plain.tree()


# Files that all calls must share, and what a job sees of the real folder.


@pytest.mark.parametrize("database_exists", [True, False])
def test_concurrent_sqlite_writes_lose_no_rows(program: Program, database_exists: bool) -> None:
    barrier = Barrier(3)
    # WAL mode adds a log file, which all connections must share too.
    if database_exists:
        (program.folder / "data").mkdir()
        connection = sqlite3.connect(program.folder / "data/rows.db")
        connection.execute("PRAGMA journal_mode = wal")
        connection.close()

    def insert(number: int) -> None:
        barrier()
        os.makedirs("data", exist_ok=True)
        connection = sqlite3.connect("data/rows.db", timeout=60, isolation_level=None)
        connection.execute("CREATE TABLE IF NOT EXISTS rows (x)")
        for row in range(20):
            connection.execute("INSERT INTO rows VALUES (?)", [100 * number + row])
        connection.close()

    assert program.run(*(partial(insert, number) for number in range(3))) == [None] * 3
    with sqlite3.connect(program.folder / "data/rows.db") as connection:
        values = [row for (row,) in connection.execute("SELECT x FROM rows ORDER BY x")]
    connection.close()
    assert values == [100 * number + row for number in range(3) for row in range(20)]


def test_file_lock_is_shared_by_all_calls(program: Program) -> None:
    is_locked = Barrier()
    is_tried = Barrier()

    def hold() -> None:
        with open("card.lock", "w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            is_locked()
            is_tried()

    def ask() -> str:
        is_locked()
        with open("card.lock", "w") as file:
            outcome = result_or_error(lambda: fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB))
        is_tried()
        return str(outcome)

    assert [str(value)[:15] for value in program.run(hold, ask)] == ["None", "BlockingIOError"]


def test_call_can_connect_to_socket_in_directory(
    program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(program.folder)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
        listener.listen()

        def connect() -> None:
            with socket.socket(socket.AF_UNIX) as client:
                client.connect("socket")

        assert program.run(connect) == [None]


def test_next_job_sees_edits_but_not_private_files_of_previous_job(program: Program) -> None:
    (program.folder / "config").write_text("one")
    barrier = Barrier()
    resume = Barrier()

    def first() -> object:
        write("own", 1)
        write("made/own", 1) if os.path.exists("made") else None
        seen = read("config"), os.path.exists("made")
        barrier()
        resume()
        return seen

    def second() -> object:
        return read("config"), sorted(os.listdir("made")), os.path.exists("own")

    results = program.directory / "results0"
    server = fork(partial(program._serve, [first, second], results))
    barrier()
    (program.folder / "other").write_text("two")
    os.replace(program.folder / "other", program.folder / "config")
    (program.folder / "made").mkdir()
    (program.folder / "made/x").touch()
    resume()
    assert exits_successfully(server)
    values = [pickle.loads(path.read_bytes())[0] for path in sorted(results.iterdir())]
    assert values == [("one", False), ("two", ["x"], False)]


def test_prepared_view_shows_edits_made_between_jobs(program: Program) -> None:
    """The view is reset as soon as a job ends, which must not freeze the folder's content."""
    write(f"{program.folder}/config", "one")
    ready = Barrier()
    resume = Barrier()

    def serve() -> None:
        os.chdir(program.folder)
        view = create_private_view(program.folders, [".pyboinc"], str(program.scratch))

        def work(expected: tuple[str, bool]) -> None:
            view.begin_job()
            assert (read("config"), os.path.exists("made/x")) == expected

        assert exits_successfully(fork(partial(work, ("one\n", False))))
        view.reset()
        ready()
        resume()
        assert exits_successfully(fork(partial(work, ("two\n", True))))

    server = fork(serve)
    ready()
    write(f"{program.folder}/other", "two")
    os.replace(program.folder / "other", program.folder / "config")
    (program.folder / "made").mkdir()
    (program.folder / "made/x").touch()
    resume()
    assert exits_successfully(server)


def test_directory_listing_shows_no_private_copies(program: Program) -> None:
    (program.folder / "a.csv").touch()
    barrier = Barrier()
    resume = Barrier()

    def list_files(number: int) -> list[str]:
        write(f"{number}.csv", number)
        barrier()
        paths = [str(path) for path in Path().rglob("*.csv")]
        resume()
        return sorted(paths)

    assert program.run(partial(list_files, 1), partial(list_files, 2)) == [
        ["1.csv", "a.csv"],
        ["2.csv", "a.csv"],
    ]
    assert sorted(path.name for path in program.folder.rglob("*.csv")) == [
        "1.csv",
        "2.csv",
        "a.csv",
    ]


# Applying changes again, after a kill or from the cache.


def change_files_in_every_way(number: int) -> None:
    """Make every kind of change that a job can make to files."""
    for call in (append_row, use_scratch_files, create_executable, touch_files, rename_folder):
        call(number, lambda: None)
    if number == 1:
        os.remove("table.bin")
        os.mkdir("table.bin")
    os.symlink("rows.csv", f"link{number}")
    write(f"large{number}", "." * MAX_INLINE_BYTES)
    write("rows", f"{number}\n" + "." * MAX_INLINE_BYTES, "a")


def copy_tree(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    # Skip work0, the overlay's own work directory.
    shutil.copytree(source, target, symlinks=True, ignore=shutil.ignore_patterns("work0"))


class Killed(BaseException):
    """Simulates a kill.

    As with a real kill, nothing is cleaned up, because ``ChangeApplier`` has no exception handlers.
    """


def test_killed_master_does_not_duplicate_file_changes(program: Program) -> None:
    """Kill the master at each step of applying the changes in turn, and then apply them again."""
    create_initial_files(program.folder)
    changes = [
        changes
        for _, changes in program.run_jobs(*(partial(change_files_in_every_way, n) for n in (1, 2)))
    ]
    backup = program.folder.parent / "as before"
    copy_tree(program.folder, backup)

    def apply_changes(steps: int = 1000) -> bool:
        """Apply the changes; return False if the master was killed after this many *steps*."""
        allowed = iter(range(steps))

        def count_step(*_: str) -> None:
            if next(allowed, None) is None:
                raise Killed

        with pytest.MonkeyPatch.context() as patch, suppress(Killed):
            patch.setattr(disk, "before_step", count_step)
            files = program.new_applier()
            applied = [files.try_apply(str(job), changes[job]) for job in range(len(changes))]
            assert applied == [True, True]
            return True
        return False

    assert apply_changes()
    expected = program.tree()
    assert expected["rows"][1].count(b".") == 2 * MAX_INLINE_BYTES  # type: ignore[index]
    step = 0
    has_finished = False
    while not has_finished:
        copy_tree(backup, program.folder)
        has_finished = apply_changes(step)
        assert apply_changes()
        assert program.tree() == expected, step
        step += 1
    assert step > 30


@pytest.mark.parametrize("bytes_written", [0, 1, 5000])
def test_partial_write_is_completed_after_kill(program: Program, bytes_written: int) -> None:
    text = "".join(f"{number}\n" for number in range(5000))
    (program.folder / "rows.csv").write_text("x\n")
    [(_, changes)] = program.run_jobs(lambda: write("rows.csv", text, "a"))
    assert program.new_applier().try_apply("job", changes)
    complete_text = read_rows(program)
    os.truncate(program.folder / "rows.csv", 2 + bytes_written)
    assert program.new_applier().try_apply("job", changes)
    assert read_rows(program) == complete_text == f"x\n{text}\n"


def test_concurrent_append_by_program_loses_no_data(program: Program) -> None:
    (program.folder / "rows.csv").write_text("x\n")
    [(_, changes)] = program.run_jobs(partial(append_row, 1, lambda: None))

    def append(step: str, subject: str) -> None:
        if step == "put in place":
            write(subject, "at home", "a")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "before_step", append)
        assert program.new_applier().try_apply("job", changes)
    assert program.new_applier().try_apply("job", changes)
    assert read_rows(program) == "x\nat home\n1\n"


def read_rows(program: Program) -> str:
    return (program.folder / "rows.csv").read_text()


@pytest.mark.parametrize("is_truncated", [True, False])
def test_cached_results_restore_their_appended_rows(program: Program, is_truncated: bool) -> None:
    """Cached results append their rows again only if the program has truncated the file."""
    (program.folder / "rows.csv").write_text("x\n")
    jobs = program.run_jobs(
        *(partial(append_same_row, number, lambda: None) for number in range(3))
    )
    for number in (2, 0):
        assert program.new_applier().try_apply(str(number), jobs[number][1])
    if is_truncated:
        (program.folder / "rows.csv").write_text("x\n")
    files = program.new_applier()
    assert files.try_apply("1", jobs[1][1])
    assert files.try_apply("0", jobs[0][1], is_reused=True)
    assert files.try_apply("2", jobs[2][1], is_reused=True)
    assert read_rows(program) == "x\nheads\nheads\nheads\n"
    for number in range(3):
        assert program.new_applier().try_apply(str(number), jobs[number][1], is_reused=True)
    assert read_rows(program) == "x\nheads\nheads\nheads\n"


def large_files(program: Program) -> list[Path]:
    return [path for path in program.scratch.rglob("*") if path.is_file() and path.stat().st_size]


@pytest.mark.parametrize("size", [10, MAX_INLINE_BYTES + 1])
def test_file_rewritten_unchanged_is_recorded_as_change(program: Program, size: int) -> None:
    """The change restores the file if it was deleted, but does not undo a later append."""
    path = program.folder / "same.txt"
    write_same_content = partial(write, "same.txt", "x" * size)
    program.run(write_same_content)
    [(_, first)], [(_, changes)] = (
        program.run_jobs(write_same_content),
        program.run_jobs(write_same_content),
    )
    # The offset -1 means that the change replaces the whole file, instead of appending to it.
    assert [(change.name, change.offset) for change in changes] == [("same.txt", -1)]
    if size < MAX_INLINE_BYTES:
        assert changes[0].content == b"x" * size + b"\n"
    path.unlink()
    assert program.new_applier().try_apply("job 1", changes)
    assert path.read_text() == "x" * size + "\n"
    write(str(path), "more", "a")
    assert program.new_applier().try_apply("job 2", first)
    assert path.read_text().endswith("x\nmore\n")


def test_large_file_is_moved_not_copied(program: Program) -> None:
    """The content of a large file is moved into place, so the cached results keep no copy of it.

    Both results can still be reused, although the second call has overwritten the first one's file.
    Once the user changes that file, they can't restore it, and must be recomputed.
    """
    large = program.folder / "fields"
    jobs = program.run_jobs(
        *(partial(write, "fields", str(n) * MAX_INLINE_BYTES) for n in range(2))
    )
    assert sum(len(pickle.dumps(changes)) for _, changes in jobs) < 1000
    for number in range(2):
        assert program.new_applier().try_apply(str(number), jobs[number][1])
    assert large_files(program) == []
    assert large.read_text() == "1" * MAX_INLINE_BYTES + "\n"
    files = program.new_applier()
    assert [files.try_apply(str(n), jobs[n][1], is_reused=True) for n in range(2)] == [True, True]
    large.write_text("another")
    assert [files.try_apply(str(n), jobs[n][1], is_reused=True) for n in range(2)] == [False, False]
    assert large.read_text() == "another"


def test_cached_result_is_recomputed_if_its_in_place_write_is_lost(program: Program) -> None:
    """A write to a memory-mapped file goes to the real file, so the result cannot repeat it."""
    create_initial_files(program.folder)
    [(_, changes)] = program.run_jobs(partial(write_to_memory_map, 1, lambda: None))
    assert program.new_applier().try_apply("job", changes)
    assert program.new_applier().try_apply("job", changes, is_reused=True)
    (program.folder / "table.bin").write_bytes(bytes(12))
    assert not program.new_applier().try_apply("job", changes, is_reused=True)


def test_directory_can_be_copied_and_removed_after_jobs(program: Program) -> None:
    """``cp -r`` and ``rm -r`` must succeed, although overlays create inaccessible directories."""
    create_initial_files(program.folder)
    program.run(partial(remove_files, 1, lambda: None))
    subprocess.run(["cp", "-r", program.folder, program.folder.parent / "copy"], check=True)
    subprocess.run(["rm", "-r", program.folder, program.folder.parent / "copy"], check=True)


# Errors, and unusual directories and systems.


def test_full_disk_error_names_file_and_fix(program: Program) -> None:
    (program.folder / "rows.csv").write_text("x\n")
    [(_, changes)] = program.run_jobs(partial(append_row, 1, lambda: None))

    def fail(step: str, subject: str) -> None:
        if step == "put in place":
            raise OSError(errno.ENOSPC, "No space left on device", subject)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "before_step", fail)
        with pytest.raises(JobDirectoryError, match=r"rows\.csv: No space .* free some space"):
            program.new_applier().try_apply("job", changes)
    assert program.new_applier().try_apply("job", changes)
    assert read_rows(program) == "x\n1\n"


def test_calls_cannot_write_to_protected_directory(program: Program) -> None:
    """The view's user namespace gives extra rights, which must not let a job ignore file modes.

    The writes succeed only if the test runs as root.
    """
    create_initial_files(program.folder)
    os.chmod(program.folder / "rows.csv", 0o444)
    os.chmod(program.folder / "old", 0o555)
    calls = partial(write, "rows.csv", 1, "a"), partial(write, "old/new", 1)
    expected = "PermissionError" if os.geteuid() else "None"
    assert [str(value)[:15] for value in program.run(*calls)] == [expected] * 2


def test_view_covers_nested_and_other_disk_directories(tmp_path: Path, on_disk: Path) -> None:
    inner = tmp_path / "outer/inner"
    inner.mkdir(parents=True)
    program = Program(tmp_path / "outer", inner, on_disk, working_directory=inner)
    barrier = Barrier()

    def work(number: int) -> object:
        for folder in ("", "../", f"{on_disk}/"):
            write(f"{folder}input.dat", number)
        barrier()
        return [read(f"{folder}input.dat") for folder in ("", "../", f"{on_disk}/")], os.getcwd()

    assert program.run(partial(work, 1), partial(work, 2)) == [
        ([f"{number}\n"] * 3, str(inner)) for number in (1, 2)
    ]
    for folder in (inner, inner.parent, on_disk):
        assert (folder / "input.dat").read_text() == "2\n"


def test_nested_mount_is_not_overlaid(program: Program) -> None:
    """A file system that is mounted inside the folder stays visible, and writes to it are real."""
    (program.folder / "data").mkdir()

    def run() -> None:
        overlays.enter_namespace()
        overlays.mount("", f"{program.folder}/data", 0, "tmpfs")
        os.chdir(program.folder)
        write("data/x", "real")
        try:
            view = create_private_view(program.folders, [".pyboinc"], str(program.scratch))
        except OSError:  # in a user namespace, no overlay may hide an existing mount
            assert os.geteuid()
            return

        def work() -> None:
            view.begin_job()
            write("data/x", "by a job", "a")
            assert read("data/x") == "real\nby a job\n"
            sqlite3.connect("file::memory:", uri=True).close()
            assert not view.has_written()
            write("x", "by a job")
            assert view.has_written()
            assert [change.name for change in view.take_changes()] == ["x"]

        assert exits_successfully(fork(work))
        assert read(f"{program.folder}/data/x") == "real\nby a job\n"

    assert exits_successfully(fork(run))


def test_denied_syscall_falls_back_to_real_directory(program: Program) -> None:
    """Deny the first system call, then the second, and so on, until the view needs no more."""
    call = overlays._call_c_function

    def run_with_denial(step: int) -> None:
        steps = iter(range(step))

        def deny_after_steps(name: str, *arguments: object) -> None:
            if next(steps, None) is None:
                raise PermissionError(errno.EPERM, name)
            call(name, *arguments)

        os.chdir(program.folder)
        before = [os.readlink(f"/proc/self/ns/{name}") for name in ("mnt", "user")]
        overlays._call_c_function = deny_after_steps
        assert not supports_private_files(program.folders, str(program.folder))
        assert [os.readlink(f"/proc/self/ns/{name}") for name in ("mnt", "user")] == before
        write("x", step)

    number = 0
    while exits_successfully(fork(partial(run_with_denial, number))):
        assert (program.folder / "x").read_text() == f"{number}\n"
        number += 1
    assert number > 5, "with so few calls nothing can have been mounted"


@pytest.mark.parametrize("folder", ["/", "gone"])
def test_root_and_missing_directory_get_no_private_view(tmp_path: Path, folder: str) -> None:

    def run() -> None:
        os.chdir(tmp_path)
        assert not supports_private_files([folder], str(tmp_path))
        assert os.getcwd() == str(tmp_path)

    assert exits_successfully(fork(run))
