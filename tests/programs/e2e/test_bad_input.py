"""Tests that bad input gives one clear message and loses no work.

The tests run real masters.  ``crash(step, ...)`` returns environment variables that make the master
die, or get a disk error, just before a named step (see ``tests/steps.md``).  An outcome arrives in
``new/`` and moves to ``old/`` once it is handled.  The default program adds the squares of 0 to 3,
so its answer is 14.

The steps used most are "make jobs" (ask the project to create them), "load" (read an outcome),
"handle" (call the handler) and "retire" (move an outcome to ``old/``).
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from runs.masters import MASTER, PROGRAM, Run, Workdir, crash, finish, mark_as_interrupted

LOGGING_MASTER = """
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

total = 0

def make_calls():
    for number in range(4):
        pyboinc_call("app_slave.py", Input(number)LIMITS)

def handle_result(output, job):
    global total
    total += output.value
    print("handled", job.index, flush=True)

pyboinc_master(make_calls, handle_result)
print("The answer is", total)
"""
"""A master that prints each job it handles.  LIMITS is replaced by keywords for its calls."""


def logging_master(limits: str = "") -> str:
    return LOGGING_MASTER.replace("LIMITS", limits)


def handled(run: Run) -> list[int]:
    """Return the sorted numbers of the jobs that LOGGING_MASTER printed."""
    return sorted(int(number) for number in re.findall(r"handled (\d+)", run.stdout))


@pytest.fixture
def workdir(tmp_path: Path) -> Workdir:
    """A job directory with the simplest program."""
    return Workdir(tmp_path / "job")


def assert_stops(run: Run, code: int, *texts: str) -> None:
    """Check that a run ended with one message that holds *texts*, and with no traceback."""
    assert run.code == code, run
    assert "Traceback" not in run.stderr, run
    # Don't count the note that a copied directory "was ... before; continuing here".
    messages = re.findall("^pyboinc: (?!this job directory was)", run.stderr, re.MULTILINE)
    assert len(messages) == 1, run
    for text in texts:
        assert text in run.stderr, run


def assert_finishes(workdir: Workdir, *flags: str, answer: int = 14) -> None:
    """Run the program, and check that it succeeds and prints *answer*."""
    run = workdir.run(*flags)
    assert run.code == 0, run
    assert run.stdout.endswith(f"The answer is {answer}\n"), run
    workdir.check()


# ---------------------------------------------------------------- slaves that misbehave


def test_slave_syntax_error_is_reported_before_jobs_are_created(workdir: Workdir) -> None:
    slave = workdir / "app_slave.py"
    original = slave.read_text()
    slave.write_text("import app_types\ndef wrong(:\n")
    assert_stops(workdir.run(), 2, "app_slave.py", "line 2")
    slave.write_text(original)
    assert_finishes(workdir)


SLAVES = {
    "raises": ('raise ValueError(f"no convergence at {number}")', "no convergence at 2"),
    "ends without an output": ("pass", "without an output"),
    "exits with a status": ("import sys; sys.exit(7)", "exit status 7"),
    "kills its group": ("import os; os.killpg(0, 9)", "killed by SIGKILL"),
    "hangs": ("import time\n    while True: time.sleep(60)", "time limit 0.2 s reached"),
    "floods stderr": ("import os\n    while True: os.write(2, b'x' * 65536)", "stderr flood"),
    "returns too much": ("returned(Output(bytes(2_000_000)))", "output limit 1 MB reached"),
    "returns a class of its own": ("returned(Own())", "Own"),
    "takes too much memory": (
        "x = b'x' * 400_000_000; wait()",
        "memory limit 200 MB reached (",
    ),
    "fills the disk": (
        "open('big', 'wb').write(bytes(30_000_000)); wait()",
        "disk limit 20 MB reached",
    ),
    "returns hostile bytes": ("forged(b'cos\\nsystem\\n(Vtouch HACKED\\ntR.')", "validate error"),
}
"""For each case, the slave's code for input 2 and the text expected in the error report."""

MISBEHAVING = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output as returned

class Own: pass

def wait():
    import time
    time.sleep(60)

def forged(data):
    import os
    with open("../out", "wb") as file:
        file.write(data)
    os._exit(0)

number = pyboinc_get_input().number
if number == 2:
    WHAT
else:
    returned(Output(number ** 2))
"""


@pytest.mark.parametrize(
    "case",
    SLAVES,
)
def test_misbehaving_slave_fails_job_with_reason(tmp_path: Path, case: str) -> None:
    code, expected_text = SLAVES[case]
    limits = ", delay_bound=0.2 if number == 2 else 60.0" if case == "hangs" else ""
    files = {
        "app_slave.py": MISBEHAVING.replace("WHAT", code),
        "app_master.py": logging_master(f", max_errors=1, memory=200e6, disk=20e6{limits}"),
    }
    workdir = Workdir(tmp_path / "job", files)
    run = workdir.run("--max-output=1000000")
    assert run.code == 1, run
    assert handled(run) == [0, 1, 3]
    assert "1 of 4 jobs can not be done; the other results were handled" in run.stderr
    assert expected_text in run.stderr, run
    assert "pyboinc replay 2" in run.stderr
    assert "where:   this computer;" in run.stderr
    assert "pyboinc rerun --failed" in run.stderr
    assert not list(tmp_path.rglob("HACKED"))
    assert sum(path.lstat().st_size for path in workdir.path.rglob("*")) < 2_000_000
    workdir.check()


def test_failed_job_reruns_after_slave_is_fixed(tmp_path: Path) -> None:
    bad = MISBEHAVING.replace("WHAT", "raise ValueError(number)")
    files = {"app_slave.py": bad, "app_master.py": logging_master(", max_errors=1")}
    workdir = Workdir(tmp_path / "job", files)
    assert workdir.run().code == 1
    instances = workdir.select("select count(*) from result")
    again = workdir.run()
    assert (again.code, handled(again)) == (1, [0, 1, 3]), again
    assert "ValueError: 2" in again.stderr
    assert workdir.select("select count(*) from result") == instances
    # In BOINC's tables, a row of `result` is an instance, and outcome 1 is success.
    good = "select count(*) from result where outcome = 1"
    assert workdir.select(good) == [(3,)]
    (workdir / "app_slave.py").write_text(bad.replace("number == 2", "False"))
    rerun = workdir.run(command=[sys.executable, "-m", "pyboinc", "rerun", "--failed"])
    assert rerun.code == 0, rerun
    assert_finishes(workdir, "--trust-old-results")
    assert workdir.select(good) == [(4,)]


def test_forked_children_of_slave_are_killed(tmp_path: Path) -> None:
    # Only Linux has subreapers, without which an orphan in another session is not found.
    new_sessions = [False, True] if sys.platform == "linux" else [False]
    slave = f"""
import os, time
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

for new_session in {new_sessions}:
    if os.fork() == 0:
        if new_session:
            os.setsid()
            if os.fork():
                os._exit(0)
        while True:
            time.sleep(60)
pyboinc_return_output(Output(pyboinc_get_input().number ** 2))
"""
    assert_finishes(Workdir(tmp_path / "job", {"app_slave.py": slave}))


# ---------------------------------------------------------------- handlers that raise


def test_handler_exception_keeps_earlier_results(tmp_path: Path) -> None:
    program = MASTER.format(calls=12).replace(
        "    global total\n",
        "    global total, count\n    count += 1\n    if count == 7: open('no such file')\n",
    )
    program = program.replace("total = 0\n", "total = count = 0\n")
    workdir = Workdir(tmp_path / "job", {"app_master.py": program})
    # The second run replays the six results and stops at the same place.
    for _ in range(2):
        run = workdir.run()
        assert (run.stdout, run.code) == ("", 1)
        assert (
            "FileNotFoundError: [Errno 2] No such file or directory: 'no such file'" in run.stderr
        )
        assert "while handling the output of job" in run.stderr
        assert "run the same command; nothing is lost" in run.stderr
        assert len(workdir.handled()) == 6
        assert len(workdir.names("old")) == 6
    first_six = workdir.handled()
    (workdir / "app_master.py").write_text(program.replace("count == 7", "False"))
    assert_finishes(workdir, answer=sum(n * n for n in range(12)))
    assert workdir.handled()[:6] == first_six


def test_exception_in_make_calls_creates_no_jobs(workdir: Workdir) -> None:
    master = workdir / "app_master.py"
    original = master.read_text()
    broken = original.replace("\ndef handle", "    raise ValueError('half-way')\n\ndef handle", 1)
    master.write_text(broken)
    run = workdir.run()
    assert run.code == 1
    assert "ValueError: half-way" in run.stderr
    assert not (workdir / ".pyboinc").exists()
    master.write_text(original)
    assert_finishes(workdir)


def test_missing_slave_leaves_no_state_behind(workdir: Workdir) -> None:
    (workdir / "app_slave.py").rename(workdir / "slave.py")
    (workdir / "new").mkdir()
    (workdir / "new/mine").touch()
    before = {path.name for path in workdir.path.iterdir()}
    assert_stops(
        workdir.run(), 2, "app_slave.py does not exist", "did you mean", "app_master.py, line"
    )
    assert {path.name for path in workdir.path.iterdir()} == before
    assert workdir.names("new") == {"mine"}


# ---------------------------------------------------------------- the job directory


def test_second_master_in_directory_exits_immediately(tmp_path: Path) -> None:
    program = MASTER.format(calls=4).replace(
        "    global total\n", "    global total\n    open('first').read()\n", 1
    )
    workdir = Workdir(tmp_path / "job", {"app_master.py": program})
    os.mkfifo(workdir / "first")
    first = workdir.start()
    with open(workdir / "first", "w"):  # opens when the first master handles its first result
        assert_stops(workdir.run(), 3, f"process {first.pid}", "is running in", str(workdir.path))
        (workdir / "first").unlink()
        (workdir / "first").touch()
    run = finish(first)
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    workdir.check()


MESSAGE_BY_ERRNO = {
    "EROFS": "read-only; copy the job directory",
    "EACCES": "change its owner or mode",
    "ENOSPC": "the disk is full; nothing is lost",
    "EDQUOT": "quota is used up; nothing is lost",
    "EMFILE": "too many open files",
    "EIO": "Input/output error; fix that and run the same command",
}
DISK_ERRORS = [
    ("make directory", ".pyboinc", "EACCES"),
    ("lock", "*", "EMFILE"),
    ("write", ".pyboinc/run.json", "EDQUOT"),
    ("append", ".pyboinc/spool", "ENOSPC"),
    ("fsync", ".pyboinc/journal", "EIO"),
    ("publish", "pyboinc_checkpoint", "ENOSPC"),
    ("retire", "*", "EIO"),
]


@pytest.mark.parametrize(("step", "subject", "error"), DISK_ERRORS)
def test_disk_error_is_reported_and_run_resumes(
    workdir: Workdir, step: str, subject: str, error: str
) -> None:
    assert_stops(workdir.run(environ=crash(step, subject, what=error)), 2, MESSAGE_BY_ERRNO[error])
    assert_finishes(workdir)


def test_unwritable_directory_leaves_no_state_behind(workdir: Workdir) -> None:
    run = workdir.run(environ=crash("make directory", ".pyboinc", what="EROFS"))
    assert_stops(run, 2, MESSAGE_BY_ERRNO["EROFS"], "cannot make the directory")
    # The file "crashed" comes from crash(), not from PyBOINC.
    assert workdir.names(".") == {"app_master.py", "app_slave.py", "app_types.py", "crashed"}


@pytest.mark.parametrize("step", ["sync uploads", "write rows", "deliver"])
def test_full_project_disk_is_reported_without_failing_jobs(workdir: Workdir, step: str) -> None:
    run = workdir.run(environ=crash(step, who="server", what="ENOSPC"))
    assert_stops(run, 2, "the disk is full; nothing is lost")
    assert_finishes(workdir)


def run_in_mount_namespace(workdir: Workdir, script: str) -> Run | None:
    """Run a shell script in a private mount namespace; return None if that is not allowed."""
    flags = "-m" if os.geteuid() == 0 else "-rm"
    allowed = ["unshare", flags, "sh", "-c", "mount -t tmpfs none /mnt"]
    if shutil.which("unshare") is None or subprocess.run(allowed, capture_output=True).returncode:
        return None
    script = f"set -e\nprogram() {{ {' '.join(PROGRAM)} ; }}\n{script}"
    return workdir.run(command=["unshare", flags, "sh", "-c", script])


def test_read_only_file_system_is_reported(workdir: Workdir) -> None:
    run = run_in_mount_namespace(
        workdir,
        'mount --bind "$PWD" "$PWD" && mount -o remount,bind,ro "$PWD" && cd "$PWD"\nprogram',
    )
    if run is None:
        run = workdir.run(environ=crash("make directory", ".pyboinc", what="EROFS"))
    assert_stops(run, 2, "read-only; copy the job directory")
    assert not (workdir / ".pyboinc").exists()
    assert_finishes(workdir)


def test_full_disk_stops_master_until_space_is_freed(tmp_path: Path) -> None:
    types = "from typing import Any, NamedTuple\n" + "".join(
        f"class {name}(NamedTuple):\n    {field}: Any\n"
        for name, field in (("Input", "number"), ("Output", "value"))
    )
    slave = """
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(Output(bytes(200_000)))
"""
    program = MASTER.format(calls=12).replace("output.value", "len(output.value)")
    files = {"app_types.py": types, "app_slave.py": slave, "app_master.py": program}
    workdir = Workdir(tmp_path / "job", files)
    script = """
mkdir disk && mount -t tmpfs -o size=2m none disk && cp *.py disk && cd disk
PYBOINC_TEST_DIRECTORY=$PWD
if program > ../full.out 2> ../full.err; then exit 9; else echo $? > ../full.code; fi
mount -o remount,size=20m none "$PWD"
program
"""
    run = run_in_mount_namespace(workdir, script)
    if run is None:
        full = workdir.run(environ=crash("append", ".pyboinc/journal", 2, what="ENOSPC"))
        run = workdir.run()
    else:
        out, err, code = ((workdir / f"full.{case}").read_text() for case in ("out", "err", "code"))
        full = Run(out, err, int(code))
    assert full.code in (2, 3), full
    assert "full" in full.stderr, full
    assert "Traceback" not in full.stderr, full
    assert (run.stdout, run.code) == ("The answer is 2400000\n", 0), run


def test_file_in_place_of_directory_is_reported(workdir: Workdir) -> None:
    (workdir / "new").write_text("")
    assert_stops(workdir.run(), 2, f"{workdir / 'new'} is a file", "give it another name")
    (workdir / "new").unlink()
    assert_finishes(workdir)


def test_missing_job_directory_is_reported(workdir: Workdir) -> None:
    master = workdir / "app_master.py"
    text = master.read_text()
    master.write_text(text.replace("handle_result)", "handle_result, directory='nowhere')"))
    assert_stops(workdir.run(), 2, str(workdir / "nowhere"), "is not a directory")


# ---------------------------------------------------------------- strange files in new/

OUTCOME_DAMAGES: dict[str, Callable[[Path], object]] = {
    "torn": lambda path: path.write_bytes(path.read_bytes()[:-3]),
    "empty": lambda path: path.write_bytes(b""),
    "foreign": lambda path: path.write_bytes(b"cos\nsystem\n(Vtouch HACKED\ntR."),
    "huge": lambda path: os.truncate(path, 10**12),
    "link": lambda path: (path.unlink(), path.symlink_to("/etc/passwd")),
    "directory": lambda path: (path.unlink(), path.mkdir(), (path / "file").touch()),
    "pipe": lambda path: (path.unlink(), os.mkfifo(path)),
}
"""Ways to damage an outcome file after it has arrived."""


@pytest.mark.parametrize("case", OUTCOME_DAMAGES)
def test_invalid_outcome_is_quarantined_and_job_reruns(workdir: Workdir, case: str) -> None:
    assert workdir.run(environ=crash("load", "*_1.out")).killed
    workdir.wait_for_processes()
    OUTCOME_DAMAGES[case](workdir / "new/1_1.out")
    assert_finishes(workdir)
    assert list(workdir.quarantined()) == ["1_1.out"]
    assert os.path.lexists(workdir / ".pyboinc/quarantine/1_1.out")
    assert not list(workdir.path.rglob("HACKED"))


@pytest.mark.parametrize("case", ["torn", "directory"])
def test_invalid_file_in_old_is_quarantined_and_replaced(workdir: Workdir, case: str) -> None:
    assert_finishes(workdir)
    OUTCOME_DAMAGES[case](workdir / "old/1_1.out")
    order = workdir.handled()
    mark_as_interrupted(workdir.path)
    assert_finishes(workdir)
    assert workdir.handled() == order
    assert list(workdir.quarantined()) == ["1_1.out"]


def test_unrelated_files_in_new_are_ignored(workdir: Workdir) -> None:
    assert workdir.run(environ=crash("load", "*")).killed
    workdir.wait_for_processes()
    names = [
        "README",
        "2_0.out",
        "1_01.out",
        "1_0.OUT",
        "n" * 255,
        "a b;$(c)",
        "\x1b[2J",
    ]
    (workdir / "new/1_4.out").write_text("of no job")
    for name in names:
        (workdir / "new" / name).write_text("not an outcome")
    if sys.platform == "linux":  # APFS refuses names that are not UTF-8
        (workdir / "new" / os.fsdecode(b"\xff\xfe")).write_text("not UTF-8")
    run = workdir.run()
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    assert "\x1b" not in run.stderr
    workdir.check()
    assert list(workdir.quarantined()) == ["1_4.out"]
    assert {(workdir / "new" / name).read_text() for name in names} == {"not an outcome"}
    assert len(workdir.names("new")) == len(names) + (sys.platform == "linux")


def test_existing_file_with_outcome_name_is_harmless(workdir: Workdir) -> None:
    assert workdir.run(environ=crash("make jobs")).killed
    workdir.wait_for_processes()
    (workdir / "new/1_0.out").write_bytes(b"nonsense")
    (workdir / "new/1_1.out").symlink_to("/etc/passwd")
    (workdir / "new/1_2.out").mkdir()
    (workdir / "new/1_3.out").write_bytes(b"nonsense")
    assert_finishes(workdir)


def test_deleted_outcome_is_recovered(workdir: Workdir) -> None:
    assert workdir.run(environ=crash("load", "*_1.out")).killed
    workdir.wait_for_processes()
    (workdir / "new/1_1.out").unlink()
    assert_finishes(workdir)
    for path in (workdir / "old").iterdir():
        path.unlink()
    assert_finishes(workdir)


# ---------------------------------------------------------------- files of PyBOINC that are damaged


def flip_bit(path: Path, position: int) -> None:
    """Damage one byte of a file; *position* may count from the end."""
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


@pytest.fixture(scope="module")
def killed_batch_template(tmp_path_factory: pytest.TempPathFactory) -> Workdir:
    """A batch of 4 jobs whose master was killed twice.  Tests use copies of it."""
    workdir = Workdir(tmp_path_factory.mktemp("half") / "job")
    for _ in range(2):
        assert workdir.run(environ=crash("retire")).killed
        assert workdir.crashed()
        workdir.wait_for_processes()
    return workdir


@pytest.fixture
def half_done(killed_batch_template: Workdir, tmp_path: Path) -> Workdir:
    """A batch of 4 that was killed when one result or more was handled."""
    shutil.copytree(killed_batch_template.path, tmp_path / "job")
    return Workdir(tmp_path / "job")


# Ways to damage PyBOINC's own files, each with the text expected in the error message.
DAMAGES: dict[str, tuple[Callable[[Workdir], object], str]] = {
    "run.json": (lambda workdir: (workdir / ".pyboinc/run.json").write_text("{"), "run.json"),
    "run.json without": (
        lambda workdir: (workdir / ".pyboinc/run.json").unlink(),
        "run.json is gone",
    ),
    "run.json other": (
        lambda workdir: (workdir / ".pyboinc/run.json").write_text('{"format": 1, "x": 2}'),
        "run.json",
    ),
    "checkpoint": (lambda workdir: (workdir / "pyboinc_checkpoint").write_text(""), "checkpoint"),
    "checkpoint foreign": (
        lambda workdir: (workdir / "pyboinc_checkpoint").write_text("1\nsomething else\n"),
        "is not in PyBOINC's format",
    ),
    "checkpoint link": (
        lambda workdir: (
            (workdir / "pyboinc_checkpoint").unlink(),
            (workdir / "pyboinc_checkpoint").symlink_to("/etc/passwd"),
        ),
        "a symbolic link",
    ),
    "journal first line": (
        lambda workdir: flip_bit(workdir / ".pyboinc/journal", 7),
        "journal is damaged",
    ),
    "journal emptied": (lambda workdir: os.truncate(workdir / ".pyboinc/journal", 0), "journal"),
    "journal without": (lambda workdir: (workdir / ".pyboinc/journal").unlink(), "journal"),
    "spool header": (lambda workdir: flip_bit(workdir / ".pyboinc/spool", 20), "damaged at call 0"),
    "spool cut": (lambda workdir: os.truncate(workdir / ".pyboinc/spool", 300), "damaged at call"),
    "spool without": (lambda workdir: (workdir / ".pyboinc/spool").unlink(), "damaged at call 0"),
}


@pytest.mark.parametrize(
    "case",
    DAMAGES,
)
def test_corrupt_state_file_is_reported_and_left_unchanged(half_done: Workdir, case: str) -> None:
    damage, expected_text = DAMAGES[case]
    damage(half_done)
    before = contents(half_done)
    assert_stops(half_done.run(), 2, expected_text, "--fresh")
    assert contents(half_done).items() >= before.items()
    run = half_done.run("--fresh")
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    assert ("are not cancelled" in run.stderr) == case.startswith(("run.json", "checkpoint")), run
    half_done.check()
    assert len(list((half_done / ".pyboinc/previous/1").glob("*/*.out"))) >= 1


def contents(workdir: Workdir) -> dict[str, bytes]:
    """Return the contents of the directory's files, except locks, logs and SQLite's side files."""
    volatile = ("lock", "log", "project.sqlite-shm", "project.sqlite-wal")
    return {
        str(path.relative_to(workdir.path)): path.read_bytes()
        for path in workdir.path.rglob("*")
        if path.is_file() and path.name not in volatile
    }


def test_corrupt_input_is_never_sent_to_slave(workdir: Workdir) -> None:
    assert workdir.run(environ=crash("make jobs")).killed
    workdir.wait_for_processes()
    flip_bit(workdir / ".pyboinc/spool", -3)
    assert_stops(workdir.run(), 2, "spool is damaged at call 3", "restore it from a backup")
    flip_bit(workdir / ".pyboinc/spool", -3)
    assert_finishes(workdir)


def test_corrupt_database_is_reported(half_done: Workdir) -> None:
    database = half_done / ".pyboinc/local/project.sqlite"
    for other in database.parent.glob("project.sqlite-*"):
        other.unlink()
    database.write_bytes(b"not a database, " * 1000)
    assert_stops(half_done.run(), 2, "project.sqlite is damaged", "pyboinc clean")
    assert b"not a database" in database.read_bytes()


@pytest.mark.parametrize("name", ["pyboinc_checkpoint", ".pyboinc/run.json"])
def test_checkpoint_of_newer_version_is_rejected(half_done: Workdir, name: str) -> None:
    path = half_done / name
    text = path.read_text()
    newer = re.sub(r'format("?): 2', r"format\1: 3", text)
    assert newer != text
    path.write_text(newer)
    assert_stops(
        half_done.run(), 4, "newer PyBOINC (format 3; this one knows 2)", "upgrade PyBOINC"
    )
    assert path.read_text() == newer
    path.write_text(text)
    assert_finishes(half_done)


# ---------------------------------------------------------------- the program


def test_changed_slave_on_resume_lists_files_and_options(half_done: Workdir) -> None:
    for name in ("app_slave.py", "app_types.py"):
        (half_done / name).write_text((half_done / name).read_text() + "\nMENDED = True\n")
    run = half_done.run()
    assert_stops(run, 4, "app_slave.py changed", "app_types.py changed")
    for choice in ("--trust-old-results", "--fresh", "put the files back"):
        assert choice in run.stderr
    assert_finishes(half_done, "--trust-old-results")
    assert half_done.run().code == 4


def test_other_master_in_directory_reuses_matching_results(half_done: Workdir) -> None:
    squares = (half_done / "app_master.py").read_text()
    (half_done / "other_master.py").write_text(squares.replace("range(4)", "range(5)"))
    other = (sys.executable, "other_master.py", "--workers=1")
    run = half_done.run(command=other)
    assert (run.stdout, run.code) == ("The answer is 30\n", 0), run
    assert "4 of 5 calls were made before, 1 is a new job" in run.stderr
    run = half_done.run()
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run


def test_rejected_program_does_not_change_resume_command(workdir: Workdir) -> None:
    assert workdir.run(environ=crash("handle")).killed
    squares = (workdir / "app_master.py").read_text()
    (workdir / "other_master.py").write_text(squares.replace("range(4)", "range(50, 54)"))
    other = (sys.executable, "other_master.py", "--workers=1")
    (workdir / "app_slave.py").write_text((workdir / "app_slave.py").read_text() + "print()\n")
    assert_stops(workdir.run(command=other), 4, "app_slave.py changed")
    status = workdir.run("status", command=(sys.executable, "-m", "pyboinc")).stdout
    assert status.startswith(f"app_master.py in {workdir.path} (not running)\n")
    assert "to resume:    python app_master.py" in status


def test_accepted_changes_survive_kill(half_done: Workdir) -> None:
    slave = half_done / "app_slave.py"
    slave.write_text(slave.read_text().replace("number ** 2", "number ** 2 + 0"))
    first = half_done.run("--trust-old-results", environ=crash("handle"))
    assert first.killed, first
    half_done.wait_for_processes()
    assert_finishes(half_done)
    archives = half_done.select("select distinct bundle from workunit")
    assert len(archives) == 1


def test_suggested_command_quotes_program_name_with_spaces(half_done: Workdir) -> None:
    (half_done / "app_master.py").rename(half_done / "my master.py")
    slave = half_done / "app_slave.py"
    slave.write_text(slave.read_text().replace("** 2", "** 3"))
    run = half_done.run(command=(sys.executable, "my master.py", "--workers=1"))
    assert_stops(run, 4, "python 'my master.py' --trust-old-results")


def test_fresh_with_quiet_prints_no_notes(half_done: Workdir) -> None:
    """Without ``--quiet``, the misspelt ``--sead`` would get a note, as would ``--fresh``."""
    run = half_done.run("--fresh", "--quiet", "--sead=1")
    assert (run.stdout, run.stderr, run.code) == ("The answer is 14\n", "", 0), run


def test_fresh_keeps_the_earlier_batch(half_done: Workdir) -> None:
    old = {path.name for path in half_done.path.glob("*/1_*.out")}
    run = half_done.run("--fresh")
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    assert str(half_done / ".pyboinc/previous/1") in run.stderr
    half_done.check()
    assert half_done.names("old") == {f"2_{number}.out" for number in range(4)}
    kept = {path.name for path in (half_done / ".pyboinc/previous/1").glob("*/*.out")}
    assert kept >= old


# A master whose handler submits a different input if the file "again" exists.  It finds that out
# through a subprocess, whose reads PyBOINC does not observe, so the change is noticed only in the
# replay.
REPLAYED = """
import os
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

total = 0

def make_calls():
    pyboinc_call("app_slave.py", Input(2))

def handle_result(output):
    global total
    total += output.value
    if output.value < 10:
        again = "again" in os.popen("ls").read()
        pyboinc_call("app_slave.py", Input(5 if again else 4))

pyboinc_master(make_calls, handle_result)
print("The answer is", total)
"""


def test_nondeterministic_replay_stops_master(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job", {"app_master.py": REPLAYED})
    assert_finishes(workdir, answer=20)
    (workdir / "again").touch()
    assert_stops(workdir.resume(), 4, "call 1 differs", "has changed", "--fresh")
    # The rejected run changed nothing, so the batch resumes once the file is gone.
    (workdir / "again").unlink()
    assert_finishes(workdir, answer=20)


# ---------------------------------------------------------------- wrong calls and settings

# For each case: the call's arguments, the exit code, and the texts expected in the error message.
CALLS = {
    "a lock": ("Input(__import__('threading').Lock())", 2, ["the input of call 0", "number"]),
    "a class of the master": ("Mine()", 2, ["the input of call 0", "Mine"]),
    "a function": ("Input([{'f': make_calls}])", 2, ["number[0]['f']"]),
    "no such limit": ("Input(1), qorum=2", 2, ["'qorum'", "quorum"]),
    "an impossible limit": ("Input(1), quorum=0", 2, ["quorum: 0"]),
    "a quorum larger than the hosts": ("Input(1), quorum=21", 2, ["--hosts 21"]),
}


@pytest.mark.parametrize("case", CALLS)
def test_invalid_call_argument_is_rejected(workdir: Workdir, case: str) -> None:
    value, code, expected_text = CALLS[case]
    master = workdir / "app_master.py"
    original = master.read_text()
    broken = original.replace("Input(number)", value)
    master.write_text(f"class Mine: pass\n{broken}")
    assert_stops(workdir.run(), code, *expected_text)


FUNCTIONS = {
    "result": ("make_calls, make_calls()", "handle_result is 7"),
    "async": ("make_calls, coroutine", "handle_result would do nothing"),
    "yield": ("generator, print", "make_calls would do nothing"),
}


@pytest.mark.parametrize("case", FUNCTIONS)
def test_invalid_master_callback_is_rejected(workdir: Workdir, case: str) -> None:
    callbacks, message = FUNCTIONS[case]
    (workdir / "app_master.py").write_text(
        "from pyboinc import pyboinc_master\n"
        "def make_calls(): return 7\n"
        "def generator(): yield\n"
        "async def coroutine(output): pass\n"
        f"pyboinc_master({callbacks})\n"
    )
    assert_stops(workdir.run(), 2, message, "app_master.py, line 5")
    assert not (workdir / ".pyboinc").exists()


def test_call_outside_master_is_rejected(workdir: Workdir) -> None:
    (workdir / "app_master.py").write_text(
        "from pyboinc import pyboinc_call\npyboinc_call('app_slave.py', 1)\n"
    )
    assert_stops(workdir.run(), 2, "outside make_calls and handle_result", "app_master.py, line 2")


SETTINGS = {
    "backend": (["--backend", "lokal"], {}, ["there is no backend 'lokal'", "'local'"]),
    "fault": (["--fault", "crsh=0.1"], {}, ["there is no fault 'crsh'", "crash"]),
    "failure rate above": (["--failure-rate", "20"], {}, ["20"]),
    "too many": (["--fault", "crash=0.7,hang=0.7"], {}, ["sum to 1.4"]),
}


@pytest.mark.parametrize("case", SETTINGS)
def test_invalid_setting_exits_with_code_2(workdir: Workdir, case: str) -> None:
    flags, environ, expected_text = SETTINGS[case]
    assert_stops(workdir.run(*flags, environ=environ), 2, *expected_text)
    assert not (workdir / ".pyboinc").exists()


def test_invalid_project_directory_is_rejected(workdir: Workdir) -> None:
    assert_stops(
        workdir.run("--backend", "boinc"),
        2,
        "set PYBOINC_DIR to its directory, or run the program with --project-dir",
    )
    assert_stops(
        workdir.run("--project-dir", "."), 2, "is not a BOINC project: it has no config.xml"
    )
    assert not (workdir / ".pyboinc/run.json").exists()


def test_fresh_with_invalid_project_keeps_results(half_done: Workdir) -> None:
    for flag, why in (
        ("--backend=boinc", "project"),
        ("--project-dir=.", "project"),
        ("--include=absent.csv", "'absent.csv' matches no file"),
        ("--public-url=https://boinc.example.org/", "needs a fixed port"),
    ):
        assert_stops(half_done.run("--fresh", flag), 2, why)
    assert not (half_done / ".pyboinc/previous").exists()
    assert re.search("resuming run 1 .*: [1-4] of 4 handled", half_done.run().stderr)


def test_simulated_backend_requires_simulate_command(workdir: Workdir) -> None:
    assert_stops(workdir.run("--backend", "simulated"), 2, "run: pyboinc simulate app_master.py")
    # The variable holds the descriptor of the socket to the simulator; 99 is not open.
    lost = workdir.run("--backend", "simulated", environ={"PYBOINC_SIMULATION": "99"})
    assert_stops(lost, 3, "the socket to pyboinc simulate is closed")


def test_different_backend_on_resume_is_rejected(half_done: Workdir) -> None:
    run_json = half_done / ".pyboinc/run.json"
    text = run_json.read_text()
    run_json.write_text(text.replace('"backend": "local"', '"backend": "elsewhere"'))
    assert_stops(half_done.run(), 4, "started with the backend 'elsewhere'", "--backend elsewhere")
    run = half_done.run("--fresh")
    assert "are not cancelled: there is no backend 'elsewhere'" in run.stderr
    assert run.code == 0


# ---------------------------------------------------------------- large batches


# Code for a master, whose function measure() appends the peak memory use to the file "memory".
MEMORY = """

import resource, sys
def peak():
    if sys.platform == "linux":  # where ru_maxrss begins with that of the process that started us
        with open("/proc/self/status") as status:
            return next(line.split()[1] for line in status if line.startswith("VmHWM:"))
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss

def measure():
    with open("memory", "a") as file:
        print(peak(), file=file)
"""


def test_10_000_calls_resume_in_bounded_memory(tmp_path: Path) -> None:
    """Each call may cost 300 bytes.  ``make sweep PARTS=soak`` tries 100,000 calls."""
    few = measure_peak_memory(tmp_path / "few", 20)
    many = measure_peak_memory(tmp_path / "many", 10_000)
    assert len(few) == len(many) == 21
    assert max(many) - max(few) < 10_000 * 300


def measure_peak_memory(path: Path, calls: int) -> list[int]:
    """Run and kill a master twice; return its peak memory in bytes at each handled result."""
    counting = MASTER.format(calls=calls)
    measuring = counting.replace("    global total\n", "    measure(); global total\n")
    workdir = Workdir(path, {"app_master.py": MEMORY + measuring})
    for number in (1, 20):
        assert workdir.run(environ=crash("handled", number=number)).killed
        workdir.wait_for_processes()
        assert workdir.crashed()
    assert workdir.calls() == len(workdir.workunits("1")) == calls
    unit = 1 if sys.platform == "darwin" else 1024
    return [int(line) * unit for line in (workdir / "memory").read_text().split()]


# ---------------------------------------------------------------- ^C


def test_first_interrupt_stops_gracefully(workdir: Workdir) -> None:
    run = workdir.run(environ=crash("handle", what="interrupt"))
    assert run.code == 130, run
    assert "pyboinc: stopping; press ^C again to stop at once" in run.stderr
    last = run.stderr.splitlines()[-1]
    assert re.fullmatch(
        "pyboinc: stopped with 1 of 4 handled; to resume: python app_master.py", last
    )
    assert "Traceback" not in run.stderr
    assert len(workdir.handled()) == 1
    assert_finishes(workdir)


def test_second_interrupt_stops_immediately(workdir: Workdir) -> None:
    run = workdir.run(environ=crash("handle", what="interrupt twice"))
    assert run.code == 130, run
    assert "stopped with 0 of 4 handled; to resume: python app_master.py" in run.stderr
    assert "Traceback" not in run.stderr
    assert workdir.handled() == []
    assert_finishes(workdir)


def test_terminal_interrupt_does_not_affect_slaves(tmp_path: Path) -> None:
    """A terminal sends SIGINT to the whole process group."""
    slave = """
from pathlib import Path
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output
(Path("PLACE") / "pipe").read_text()
pyboinc_return_output(Output(pyboinc_get_input().number ** 2))
"""
    workdir = Workdir(tmp_path / "job", calls=1)
    (workdir / "app_slave.py").write_text(slave.replace("PLACE", str(workdir.path)))
    os.mkfifo(workdir / "pipe")
    master = workdir.start()
    with open(workdir / "pipe", "w"):  # opens when the slave is running
        os.killpg(master.pid, signal.SIGINT)
        run = finish(master)
    assert run.code == 130, run
    workdir.wait_for_processes()
    (workdir / "pipe").unlink()
    (workdir / "pipe").touch()
    assert_finishes(workdir, answer=0)
    assert workdir.select("select count(*) from result") == [(1,)]


# ---------------------------------------------------------------- a strange environment

STREAMS = ("<&- >&- 2>&-", "2>&-", "2>/dev/full", "2>&1 >answer | true")
"""Shell redirections that make stderr unusable: closed, on a full disk, or a broken pipe."""


@pytest.mark.parametrize("streams", STREAMS)
def test_batch_completes_without_stderr(workdir: Workdir, streams: str) -> None:
    line = f"{{ {shlex.join(PROGRAM)} --fault=error=0.3 --seed=1; echo $? >code; }} {streams}"
    run = workdir.run(command=("sh", "-c", line))
    assert (workdir / "code").read_text() == "0\n", run
    assert run.stderr == ""
    if streams.startswith("2"):
        answer = (workdir / "answer").read_text() if "answer" in streams else run.stdout
        assert answer == "The answer is 14\n"
    workdir.check()


@pytest.mark.parametrize("streams", ["2>&-", pytest.param("2>/dev/full", marks=pytest.mark.linux)])
def test_error_sets_exit_code_without_stderr(workdir: Workdir, streams: str) -> None:
    run = workdir.run(command=("sh", "-c", f"{shlex.join(PROGRAM)} --backend=none {streams}"))
    assert (run.code, run.stdout) == (2, ""), run


def test_current_directory_does_not_shadow_modules(workdir: Workdir) -> None:
    elsewhere = workdir / "elsewhere"
    elsewhere.mkdir()
    for name in ("json", "queue", "select", "sqlite3", "pyboinc"):
        (elsewhere / f"{name}.py").write_text("raise SystemExit('not what was meant')\n")
    line = f"cd elsewhere; {sys.executable} ../app_master.py --workers=1"
    run = workdir.run(command=("sh", "-c", line))
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    workdir.check()
