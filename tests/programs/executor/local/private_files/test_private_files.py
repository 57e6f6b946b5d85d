"""Tests that an ``Executor`` loses no write if calls overlap or die, or if overlays are missing.

Each test runs a script whose function has the body that the test supplies.  In that body,
``meet(number)`` waits until the first two calls are both running.

Each job has *private files*: it writes into an overlay file system, whose changes are applied to
the real directory when the job ends.  If that would lose another job's write, the job's changes are
rejected and it runs again.  Tests imitate a system without overlays by deleting
``overlays.enter_namespace``.  Every execution of a call appends its number to ``../calls``, which
is outside the overlay.
"""

from __future__ import annotations

import os
import pickle
import sys
from pathlib import Path
from textwrap import indent

import pytest
from runs.masters import Run, Workdir

from pyboinc.cli.doctor import local_checks
from pyboinc.cli.doctor.findings import DoctorStatus
from pyboinc.executor.local.private_files import shared_files
from pyboinc.executor.own_files import Change
from pyboinc.system import overlays
from pyboinc.system.inotify import InotifyEvent
from pyboinc.worker.reads.directory_watcher import DirectoryWatcher

pytestmark = pytest.mark.linux  # overlays and inotify

SCRIPT = """
import multiprocessing, os, signal, subprocess, time
from pathlib import Path
from pyboinc import Executor

arrived = [multiprocessing.Event(), multiprocessing.Event()]

def meet(number):
    # Makes the first two calls overlap.
    if number < 2:
        arrived[number].set()
    assert all(event.wait(60) for event in arrived)

def shell(command):
    return subprocess.check_output(command, shell=True, text=True)

def call(number):
    with open("../calls", "a") as log:
        print(number, file=log)
    {call}

if __name__ == "__main__":
    {before}
    with Executor(2) as pool:
        futures = [pool.submit(call, number) for number in range({count})]
        print(*(type(f.exception()).__name__ if f.exception() else f.result() for f in futures))
"""


def workdir_with(tmp_path: Path, call: str, before: str = "", count: int = 4) -> Workdir:
    """Write a script that runs the code *before*, then *count* calls with the body *call*."""
    script = SCRIPT.format(call=call.replace("\n", "\n    "), before=before, count=count)
    return Workdir(tmp_path / "job", {"fit.py": script})


def run(workdir: Workdir) -> Run:
    return workdir.run(command=[sys.executable, "fit.py"], environ={"PYBOINC_BACKEND": "local"})


UPDATES = {
    "by Python": (
        'Path("table").write_text("0")',
        'old = int(Path("table").read_text())\nPath("table").write_text(str(old + 1))',
        "4",
    ),
    "if it exists": (
        "",
        (
            'old = int(Path("table").read_text()) if os.path.exists("table") else 0\n'
            'Path("part").write_text(str(old + 1))\nos.replace("part", "table")'
        ),
        "4",
    ),
    "by a program": ("", "shell('n=$(cat table || echo 0); printf $((n + 1)) > table')", "4"),
    "in place, unread": (
        'Path("table").write_text("....")',
        'shell(f"printf {number} | dd of=table bs=1 seek={number} conv=notrunc status=none")',
        "0123",
    ),
}
"""Ways to update one shared file: the set-up code, the call's code, and the final content."""


@pytest.mark.parametrize("update_kind", UPDATES)
def test_overlapping_updates_are_all_kept(tmp_path: Path, update_kind: str) -> None:
    before, update, expected = UPDATES[update_kind]
    workdir = workdir_with(tmp_path, f"{update}\nmeet(number)", before)
    result = run(workdir)
    assert (workdir / "table").read_text() == expected, result
    warnings = [line for line in result.stderr.splitlines() if "ProcessPoolExecutor" in line]
    assert ["update table at the same time" in line for line in warnings] == [True], result


def test_rerun_does_not_apply_a_rejected_update(tmp_path: Path) -> None:
    """A second run of the script reuses the results, and must not apply rejected changes."""
    before, update, expected = UPDATES["by Python"]
    # Do not use `meet` here.  Its Events are in shared memory, and a pool does not reuse the
    # results of a function that refers to such objects.
    wait = 'while len(Path("../calls").read_text().split()) < 2: time.sleep(0.01)'
    workdir = workdir_with(tmp_path, f"{update}\n{wait}", before)
    for _ in range(2):
        result = run(workdir)
        assert (workdir / "table").read_text() == expected, result


@pytest.mark.parametrize(
    "write",
    [
        'os.makedirs("work", exist_ok=True); Path("work/out").write_text(str(number))',
        'os.path.isdir("work") or os.mkdir("work"); Path("work/out").write_text(str(number))',
        'shell(f"mkdir -p work; echo {number} > work/out")',
    ],
    ids=["by Python", "if it is missing", "by a program"],
)
def test_calls_that_share_a_scratch_file_run_once(tmp_path: Path, write: str) -> None:
    result = run(
        workdir_with(tmp_path, f'{write}\nmeet(number)\nreturn int(shell("cat work/out"))')
    )
    assert result.stdout == "0 1 2 3\n", result
    assert "ProcessPoolExecutor" not in result.stderr
    assert sorted((tmp_path / "calls").read_text().split()) == list("0123")


def test_calls_that_claim_a_directory_get_one_each(tmp_path: Path) -> None:
    """Two calls can both create ``run0`` in their overlays; one of them must then run again."""
    call = """for slot in range(4):
    try:
        os.mkdir(f"run{slot}")
        break
    except FileExistsError:
        continue
meet(number)
Path(f"run{slot}/out").write_text(str(number))"""
    workdir = workdir_with(tmp_path, call)
    result = run(workdir)
    assert sorted(path.read_text() for path in workdir.path.glob("run*/out")) == list("0123")
    assert "one at a time" not in result.stderr


def test_running_call_sees_a_stop_file(tmp_path: Path) -> None:
    call = """os.path.exists("STOP")
meet(number)
if number == 0:
    Path("STOP").touch()
while not os.path.exists("STOP"):
    time.sleep(0.01)
return number"""
    assert run(workdir_with(tmp_path, call, count=2)).stdout == "0 1\n"


def test_files_of_a_crashed_call_are_kept_once(tmp_path: Path) -> None:
    call = """Path("state").write_text("step 3")
with open("rows", "a") as file:
    file.write("row")
os.kill(os.getpid(), signal.SIGSEGV)"""
    workdir = workdir_with(tmp_path, call, count=1)
    assert run(workdir).stdout == "JobsFailed\n"
    assert [(workdir / name).read_text() for name in ("state", "rows")] == ["step 3", "row"]


@pytest.mark.parametrize("has_state", [True, False])
def test_call_resumes_from_its_files_after_a_kill(tmp_path: Path, has_state: bool) -> None:
    """The files of a killed call are kept only if it has saved a state from which to resume.

    A call that has only appended starts from scratch, so its first row must be discarded.
    """
    call = f"""if os.path.exists("state"):
    return "resumed"
with open("rows", "a") as file:
    file.write("row")
if {has_state}:
    Path("state").touch()
if not os.path.exists("../killed"):
    Path("../killed").touch()
    os.kill(int(os.environ["PROGRAM"]), signal.SIGKILL)
    signal.pause()"""
    workdir = workdir_with(tmp_path, call, 'os.environ["PROGRAM"] = str(os.getpid())', count=1)
    assert run(workdir).killed
    workdir.wait_for_processes()
    assert run(workdir).stdout == ("resumed\n" if has_state else "None\n")
    assert (workdir / "rows").read_text() == "row"


TWO_SOLVERS = """
import signal, subprocess
from pyboinc import Executor
from pyboinc.system import overlays

def solve(number):
    return int(subprocess.check_output(f"echo {number} > deck; sleep 0.05; cat deck", shell=True))

def solve_too(number):
    return solve(number)

if __name__ == "__main__":
    del overlays.enter_namespace
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with Executor(4) as pool:
        futures = [pool.submit([solve, solve_too][number % 2], number) for number in range(8)]
        print([future.result() for future in futures])
"""


def test_calls_run_one_at_a_time_without_overlays(tmp_path: Path) -> None:
    result = run(Workdir(tmp_path / "job", {"fit.py": TWO_SOLVERS}))
    assert result.stdout == f"{list(range(8))}\n"
    assert result.stderr.count("this system has no private files") == 1, result


@pytest.mark.parametrize(
    "fault",
    [
        "del overlays.enter_namespace",  # as in a setgid directory of another group
        "DirectoryWatcher.has_missed_events = property(lambda _: True, lambda *_: None)",
    ],
    ids=["no overlay", "no inotify"],
)
def test_file_that_only_a_program_reads_is_never_stale(tmp_path: Path, fault: str) -> None:
    """A change to a file that only a subprocess reads must make the call run again.

    That must hold even if PyBOINC can't observe the read.  The pattern ``ra*`` keeps the name of
    the file ``rate`` out of the source.
    """
    script = f"""
import subprocess
from pyboinc import Executor
from pyboinc.system import overlays
from pyboinc.system.inotify import InotifyEvent
from pyboinc.worker.reads.directory_watcher import DirectoryWatcher

def call():
    return int(subprocess.check_output("cat ra*", shell=True))

if __name__ == "__main__":
    {fault}
    if {"DirectoryWatcher" in fault}:
        DirectoryWatcher.watch = lambda *_, **__: None
    with Executor(1) as pool:
        print(pool.submit(call).result())
"""
    workdir = Workdir(tmp_path / "job", {"fit.py": script})
    for rate in "12":
        (workdir / "rate").write_text(rate)
        assert run(workdir).stdout == f"{rate}\n"


def test_doctor_reports_whether_there_are_private_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert local_checks.check_private_files(tmp_path).status is DoctorStatus.OK
    monkeypatch.delattr(overlays, "enter_namespace")
    assert local_checks.check_private_files(tmp_path).text.startswith("no private files")
    assert list(tmp_path.iterdir()) == []


def test_watcher_knows_that_its_queue_overflowed(tmp_path: Path) -> None:
    watcher = DirectoryWatcher([str(tmp_path)])
    watcher.start()
    assert not watcher.has_missed_events
    for number in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) + 1):
        os.close(os.open(tmp_path / str(number % 2), os.O_CREAT))
    watcher.stop()
    assert watcher.has_missed_events


def test_watcher_knows_that_there_are_too_many_directories(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyboinc.worker.reads.directory_watcher._MAX_DIRECTORIES", 2)
    for name, is_too_many in ("first", False), ("second", True):
        (tmp_path / name).mkdir()
        at_start = DirectoryWatcher([str(tmp_path)])
        at_start.start()
        later = DirectoryWatcher([])
        later.watch_roots([str(tmp_path)], InotifyEvent.OPEN)
        assert (at_start.has_missed_events, later.has_missed_events) == (is_too_many, is_too_many)


# Calls that read a file which others append to.

HEADER = 'Path("rows").write_text("id\\n")'

APPEND_NEXT_ID = """with open("rows", "a") as file:
    print(sum(map(str.isdigit, words)), number, sep="\\nby", file=file)"""

THROUGH_ONE_HANDLE = """with open("rows", "a+") as file:
    file.seek(0)
    words = file.read().split()
    print(number, sum(map(str.isdigit, words)), sep="by\\n", file=file)"""

IF_IT_EXISTS = """words = Path("rows").read_text().split() if os.path.exists("rows") else []
with open("rows", "a") as file:
    print(f"by{number}", sum(map(str.isdigit, words)), file=file)"""


def executions(tmp_path: Path) -> list[str]:
    return sorted((tmp_path / "calls").read_text().split())


@pytest.mark.parametrize(
    ("before", "call"),
    [
        (HEADER, f'words = Path("rows").read_text().split()\n{APPEND_NEXT_ID}'),
        (HEADER, f'words = shell("cat rows").split()\n{APPEND_NEXT_ID}'),
        (HEADER, THROUGH_ONE_HANDLE),
        ("", IF_IT_EXISTS),
    ],
    ids=["by Python", "by a program", "a+", "if it exists"],
)
def test_calls_that_read_and_then_append_get_different_ids(
    tmp_path: Path, before: str, call: str
) -> None:
    workdir = workdir_with(tmp_path, f"{call}\nmeet(number)", before, count=3)
    result = run(workdir)
    assert [*filter(str.isdigit, (workdir / "rows").read_text().split())] == list("012"), result


def test_call_that_reads_after_appending_sees_earlier_rows(tmp_path: Path) -> None:
    call = """with open("rows", "a") as file:
    print(number, file=file)
position = Path("rows").read_text().split().index(str(number))
meet(number)
return position"""
    result = run(workdir_with(tmp_path, call, HEADER, count=2))
    assert sorted(result.stdout.split()) == ["1", "2"], result
    assert "update rows at the same time" in result.stderr


@pytest.mark.parametrize(
    ("before", "check", "mode"),
    [("", "", "a"), ("", "", "a+"), (HEADER, "", "a+"), (HEADER, 'os.path.getsize("rows")', "a")],
    ids=["new file", "new file, a+", "a+", "size checked"],
)
def test_calls_that_only_append_run_once(
    tmp_path: Path, before: str, check: str, mode: str
) -> None:
    call = f'{check}\nwith open("rows", "{mode}") as file: print(number, file=file)\nmeet(number)'
    workdir = workdir_with(tmp_path, call, before, count=3)
    result = run(workdir)
    assert sorted(filter(str.isdigit, (workdir / "rows").read_text().split())) == list("012")
    assert executions(tmp_path) == list("012"), result


DATABASE = """import sqlite3; sqlite3.connect("db").execute("create table numbers(n)")"""

INSERT = """with sqlite3.connect("db") as database:
    database.execute("insert into numbers values (?)", [number])"""

REPEATED_WRITES = "writes to shared files, such as databases, are repeated"


def test_append_to_a_missing_file_does_not_repeat_shared_writes(tmp_path: Path) -> None:
    call = f"""with Path("rows").resolve().open("a") as file:
    print(number, file=file)
os.path.exists("more") or open("more", "a").write(str(number))
meet(number)
{INSERT}"""
    result = run(workdir_with(tmp_path, call, DATABASE, count=2))
    assert executions(tmp_path) == ["0", "1"], result
    assert REPEATED_WRITES not in result.stderr


@pytest.mark.parametrize("write", [INSERT, ""], ids=["database", "nothing shared"])
def test_redo_warns_if_it_repeats_shared_writes(tmp_path: Path, write: str) -> None:
    call = f'os.mkdir("out")\nmeet(number)\n{write}'
    result = run(workdir_with(tmp_path, call, DATABASE, count=2))
    assert len(executions(tmp_path)) == 3, result
    assert result.stderr.count(REPEATED_WRITES) == bool(write), result


def test_append_stored_by_an_earlier_version_is_still_independent() -> None:
    fields = "file", 0, "rows", 0o644, 3, b"1\n", "", "read", 1
    stored = pickle.dumps(tuple.__new__(Change, fields))
    assert not pickle.loads(stored).may_need_old_content


# Locks.

FLOCK = "fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)"
NOFOLLOW = 'lock = os.open("guard", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)'
GUARD = 'Path("guard").write_text("owner")'

LOCKS = {
    "O_NOFOLLOW": (GUARD, f"{NOFOLLOW}; {FLOCK}", "os.close(lock)"),
    "O_NOFOLLOW, removed": ("", f"{NOFOLLOW}; {FLOCK}", 'os.remove("guard"); os.close(lock)'),
    "opened to append": ("", f'lock = open("lock", "a+"); {FLOCK}', "lock.close()"),
    "a log": (HEADER, f'lock = open("rows", "a+"); {FLOCK}', "lock.close()"),
    "opened only to append": ("", f'lock = open("rows.lock", "a"); {FLOCK}', "lock.close()"),
    "opened to read": (GUARD, f'lock = open("guard"); {FLOCK}', "lock.close()"),
    "on a directory": ("", f'lock = os.open(".", os.O_RDONLY); {FLOCK}', "os.close(lock)"),
    "O_EXCL": ("", 'open("rows.lock", "x").close()', 'os.remove("rows.lock")'),
    "mkdir": ("", 'os.mkdir("lock")', 'os.rmdir("lock")'),
    "symlink": ("", 'os.symlink("rows", "rows.lock")', 'os.rename("rows.lock", f"old{number}")'),
}
"""Kinds of locks: the set-up code, the code that tries to acquire one, and that to release it."""

EVENTS = "import fcntl; steps = [multiprocessing.Event() for _ in range(4)]"


@pytest.mark.parametrize("lock_kind", LOCKS)
def test_lock_excludes_other_calls_until_it_is_released(tmp_path: Path, lock_kind: str) -> None:
    before, acquire, release = LOCKS[lock_kind]
    call = f"""if number == 0:
    {acquire}
    steps[0].set()
    steps[1].wait(60)
    {release}
    steps[2].set()
    return steps[3].wait(60)
steps[0].wait(60)
try:
    {acquire}
    return "not excluded"
except (BlockingIOError, FileExistsError):
    steps[1].set()
    steps[2].wait(60)
    {acquire}
    {release}
    return True
finally:
    steps[1].set()
    steps[3].set()"""
    result = run(workdir_with(tmp_path, call, f"{EVENTS}; {before}", count=2))
    assert result.stdout == "True True\n", result


READ_COUNT = 'count = int(Path("count").read_text()) if os.path.exists("count") else 0'

REPLACEMENTS = {
    "fixed name": 'Path("part").write_text(str(count + 1))\nos.replace("part", "count")',
    "still open": """with tempfile.NamedTemporaryFile("w", dir=".", delete=False) as file:
    file.write(str(count + 1))
    os.replace(file.name, "count")""",
}


@pytest.mark.parametrize("replacement", REPLACEMENTS)
def test_file_is_replaced_under_a_lock(tmp_path: Path, replacement: str) -> None:
    update = indent(f"{READ_COUNT}\n{REPLACEMENTS[replacement]}", " " * 8)
    call = f"""for _ in range(2):
    os.path.exists("count")
    meet(number)
    with open("guard", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
{update}"""
    workdir = workdir_with(tmp_path, call, "import fcntl, tempfile", count=2)
    result = run(workdir)
    assert (workdir / "count").read_text() == "4", result
    assert executions(tmp_path) == ["0", "1"]
    assert [*workdir.path.glob("part"), *workdir.path.glob("tmp*")] == []


def test_file_that_is_truncated_and_then_locked_keeps_no_old_content(tmp_path: Path) -> None:
    call = 'with open("rows", "w") as file: fcntl.flock(file, fcntl.LOCK_EX); file.write("1")'
    workdir = workdir_with(tmp_path, call, f"import fcntl; {HEADER}", count=1)
    run(workdir)
    assert (workdir / "rows").read_text() == "1"


def test_call_gets_a_lock_file_that_the_program_has_released(tmp_path: Path) -> None:
    before = f"""{EVENTS}; import threading; Path("lock").touch()
    def release():
        steps[0].wait(60)
        os.remove("lock")
        steps[1].set()
    threading.Thread(target=release).start()"""
    call = """was_held = os.path.exists("lock")
steps[0].set()
steps[1].wait(60)
open("lock", "x").close()
os.remove("lock")
return was_held"""
    workdir = workdir_with(tmp_path, call, before, count=1)
    assert run(workdir).stdout == "True\n"
    assert not os.path.lexists(workdir / "lock")


def test_rerun_repeats_a_removal_under_a_lock(tmp_path: Path) -> None:
    call = 'with open("../guard", "w") as lock: fcntl.flock(lock, fcntl.LOCK_EX); os.remove("rows")'
    workdir = workdir_with(tmp_path, call, f"import fcntl; {HEADER}", count=1)
    for _ in range(2):
        assert run(workdir).stdout == "None\n"
        assert not os.path.lexists(workdir / "rows")


@pytest.mark.parametrize("before", ["", 'open("rows", "w").close()'], ids=["kept", "emptied"])
@pytest.mark.usefixtures("trusted_cache")
def test_rerun_keeps_one_copy_of_appends_under_a_lock(tmp_path: Path, before: str) -> None:
    call = """for _ in range(2):
    with open("rows", "a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write(str(number))"""
    workdir = workdir_with(tmp_path, call, f"import fcntl; {before}", count=4)
    for _ in range(2):
        result = run(workdir)
        assert sorted((workdir / "rows").read_text()) == list("00112233"), result


@pytest.mark.usefixtures("trusted_cache")
def test_rerun_reuses_a_call_that_opened_a_shared_file_twice(tmp_path: Path) -> None:
    call = 'for _ in range(2): open("rows", "r+").close()'
    workdir = workdir_with(tmp_path, call, count=1)
    (workdir / "rows").touch()
    for _ in range(2):
        result = run(workdir)
        assert executions(tmp_path) == ["0"], result


def test_lock_does_not_repeat_an_earlier_truncation(tmp_path: Path) -> None:
    call = """if not os.path.exists("rows"):
    open("rows", "w").close()
meet(number)
if number == 1:
    steps[0].wait(60)
with open("rows", "r+") as file:
    fcntl.flock(file, fcntl.LOCK_EX)
    file.read()
    file.write(str(number))
steps[0].set()"""
    workdir = workdir_with(tmp_path, call, EVENTS, count=2)
    result = run(workdir)
    assert (workdir / "rows").read_text() == "01", result


def test_row_that_a_killed_call_appended_under_a_lock_appears_once(tmp_path: Path) -> None:
    call = """for function in (fcntl.flock, fcntl.lockf):
    with open("rows", "a") as file:
        function(file, fcntl.LOCK_EX)
        file.write("row " if file.tell() else "header ")
        file.flush()
        function(file, fcntl.LOCK_UN)
if not os.path.exists("../killed"):
    Path("../killed").touch()
    os.kill(int(os.environ["PROGRAM"]), signal.SIGKILL)
    signal.pause()"""
    before = 'import fcntl; os.environ["PROGRAM"] = str(os.getpid())'
    workdir = workdir_with(tmp_path, call, before, count=1)
    assert run(workdir).killed
    workdir.wait_for_processes()
    result = run(workdir)
    assert (workdir / "rows").read_text() == "header row ", result
    assert "lock rows, but each appends to a private copy" in result.stderr


@pytest.mark.parametrize("mode", ["a", "a+"])
def test_update_under_the_lock_of_a_log_is_not_lost(tmp_path: Path, mode: str) -> None:
    """With "a" the lock excludes nobody, so one call is redone."""
    call = f"""with open("rows", "{mode}") as file:
    meet(number)
    fcntl.flock(file, fcntl.LOCK_EX)
    file.write(str(number))
    {READ_COUNT}
    Path("count").write_text(str(count + 1))"""
    workdir = workdir_with(tmp_path, call, "import fcntl", count=2)
    result = run(workdir)
    assert (workdir / "count").read_text() == "2", result
    assert sorted((workdir / "rows").read_text()) == ["0", "1"]
    assert len(executions(tmp_path)) == (3 if mode == "a" else 2)


@pytest.mark.parametrize("marker", ['open("done", "w")', 'open("done", "a")', "pass"])
def test_output_of_a_subprocess_under_a_lock_stays_private(tmp_path: Path, marker: str) -> None:
    """A marker would tell the lock's next holder that the output exists, so the run warns."""
    call = f"""with open("guard", "w") as lock:
    fcntl.flock(lock, fcntl.LOCK_EX)
    shell(f"printf {{number}} > output")
    {marker}
meet(number)
return Path("output").read_text()"""
    result = run(workdir_with(tmp_path, call, "import fcntl", count=2))
    assert result.stdout == "0 1\n", result
    assert ("run a subprocess under a lock" in result.stderr) == (marker != "pass")


def test_rerun_does_not_restore_the_rows_of_a_call_that_failed(tmp_path: Path) -> None:
    call = 'with open("rows", "a") as file: file.write("row")\nraise ValueError'
    workdir = workdir_with(tmp_path, call, 'open("rows", "w").close()', count=1)
    for _ in range(2):
        assert run(workdir).stdout == "ValueError\n"
        assert (workdir / "rows").read_text() == "row"


def test_scratch_directory_does_not_make_calls_take_turns(tmp_path: Path) -> None:
    """A call that waited here might hold a lock that the other one needs."""
    call = """os.mkdir("work")
with open("rows", "r+"):
    arrived[number].set()
    has_met = arrived[1 - number].wait(60)
os.rmdir("work")
return has_met"""
    result = run(workdir_with(tmp_path, call, HEADER, count=2))
    assert result.stdout == "True True\n", result


@pytest.mark.parametrize(
    ("before", "create"),
    [("", 'shell("mkdir work")'), ('os.mkdir("work")', 'os.rmdir("work"); os.mkdir("work")')],
    ids=["new", "made again"],
)
def test_lock_file_in_a_scratch_directory_is_private(
    tmp_path: Path, before: str, create: str
) -> None:
    call = f"""{create}
try:
    open("work/solver.lock", "x").close()
finally:
    meet(number)
os.remove("work/solver.lock")"""
    result = run(workdir_with(tmp_path, call, before, count=2))
    assert result.stdout == "None None\n", result


@pytest.mark.parametrize("handler", ["raise", 'raise RuntimeError("the solver is in use")'])
def test_call_that_fails_on_a_file_named_like_a_lock_is_made_again(
    tmp_path: Path, handler: str
) -> None:
    call = f"""Path(f"input{{number}}").write_text("mesh")
try:
    open("solver.lock", "x").close()
except FileExistsError:
    Path("failed").touch()
    {handler}
finally:
    meet(number)
os.remove("solver.lock")
return number"""
    workdir = workdir_with(tmp_path, call, count=2)
    result = run(workdir)
    assert result.stdout == "0 1\n", result
    assert len((tmp_path / "calls").read_text().split()) == 3
    assert not (workdir / "failed").exists()
    assert "create solver.lock at the same time, so one is redone" in result.stderr


def test_call_fails_if_a_lock_is_refused_again(tmp_path: Path) -> None:
    before = """def hold():
        os.mkdir("lock")
        arrived[0].set()
        arrived[1].wait(60)
    other = Executor(2)
    other.submit(hold)
    arrived[0].wait(60)
    with Executor(2) as pool:
        print(type(pool.submit(call, 0).exception()).__mro__[1].__name__)
        arrived[1].set()"""
    result = run(workdir_with(tmp_path, 'os.mkdir("lock")', before, count=0))
    assert result.stdout.split() == ["FileExistsError"], result
    assert (tmp_path / "calls").read_text().split() == ["0", "0"]


def test_call_that_gives_up_waiting_for_a_lock_fails(tmp_path: Path) -> None:
    call = """try:
    for attempts_left in (1, 0):
        try:
            return os.mkdir("lock")
        except FileExistsError:
            if not attempts_left:
                raise TimeoutError from None
finally:
    meet(number)"""
    result = run(workdir_with(tmp_path, call, count=2))
    assert sorted(result.stdout.split()) == ["None", "TimeoutError"], result


TAKE_LOCK = 'lock = open("guard", "w"); fcntl.flock(lock, fcntl.LOCK_EX)'


@pytest.mark.parametrize("release", ["lock.close()", "fcntl.flock(lock, fcntl.LOCK_UN)"])
def test_scratch_file_is_private_once_the_lock_is_released(tmp_path: Path, release: str) -> None:
    call = f"""{TAKE_LOCK}
{release}
Path("part").write_text(str(number))
meet(number)
os.replace("part", f"out{{number}}")"""
    workdir = workdir_with(tmp_path, call, "import fcntl", count=2)
    result = run(workdir)
    assert [path.read_text() for path in sorted(workdir.path.glob("out*"))] == ["0", "1"], result


@pytest.mark.parametrize(
    "steps",
    [
        "lock.close(); write(); os.rename('part', 'done')",
        "write(); os.rename('part', 'done'); lock.close()",
        "write(); lock.close(); os.mkdir('done'); os.rename('part/out', 'done/out')",
    ],
    ids=["directory after the lock", "directory under the lock", "file from under the lock"],
)
def test_rename_keeps_what_a_call_with_a_lock_wrote(tmp_path: Path, steps: str) -> None:
    call = f"""def write():
    os.mkdir("part")
    Path("part/out").write_text("data")
{TAKE_LOCK}
{steps}"""
    workdir = workdir_with(tmp_path, call, "import fcntl", count=1)
    result = run(workdir)
    assert [*workdir.path.glob("*/out")] == [workdir / "done/out"], result
    assert (workdir / "done/out").read_text() == "data"


def test_os_open_still_acts_like_a_builtin(tmp_path: Path) -> None:
    call = """class Files:
    opener = os.open
os.close(Files().opener(os.devnull, os.O_RDONLY))
return pickle.loads(pickle.dumps(os.open)) is os.open and os.open in os.supports_dir_fd"""
    result = run(workdir_with(tmp_path, call, "import pickle", count=1))
    assert result.stdout == "True\n", result


def test_file_written_between_locks_is_seen_under_the_next(tmp_path: Path) -> None:
    """The last call to finish its work often merges the outputs of all."""
    call = f"""{TAKE_LOCK}; lock.close()
Path(f"out{{number}}").write_text(str(number))
Path("scratch").write_text(str(number))
{TAKE_LOCK}; lock.close()
meet(number)
{TAKE_LOCK}
seen = Path(f"out{{1 - number}}").read_text() + Path("scratch").read_text()
lock.close()
return seen"""
    result = run(workdir_with(tmp_path, call, "import fcntl", count=2))
    assert result.stdout == "10 01\n", result


def test_scratch_files_stay_private_after_an_earlier_call_of_the_job_removed_its_own(
    tmp_path: Path,
) -> None:
    """PyBOINC locks its own journal after such a call, which must not count as the call's lock."""
    call = """\
open("input.dat", "a").close()
is_shared = os.path.islink("input.dat")
shell("cat input.dat > output.dat")
Path("output.dat").read_text()
os.remove("input.dat")
os.remove("output.dat")
return is_shared"""
    before = "print(*Executor(1).map(call, range(3), chunksize=3))"
    workdir = workdir_with(tmp_path, call, before, count=0)
    assert workdir.run(command=[sys.executable, "fit.py"]).stdout.split() == ["False"] * 3


def test_file_is_shared_although_another_job_creates_it_at_that_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the job would lock its private copy, which excludes nobody."""
    visible = tmp_path / "guard"
    creations = [visible.touch]

    def unlink_while_it_appears(path: str) -> None:
        Path(path).unlink(missing_ok=True)
        if creations:
            creations.pop()()

    monkeypatch.setattr(overlays, "unlink_unobserved", unlink_while_it_appears)
    shared_files.share(overlays.LayerPaths(str(visible), "", str(tmp_path / "real")))
    assert visible.readlink() == tmp_path / "real"
