"""Tests that hostile files and text from hosts can't stop a batch or deceive its user.

A host controls more than an output's content.  These tests cover the names, types and sizes of
files, the limits of the quarantine, and the text in failure reports.  The *quarantine* is the
directory to which a master moves the files that it refuses, each with a ``.reason`` file beside it.
"""

from __future__ import annotations

import gzip
import io
import json
import os
import re
import shutil
import socket
import stat
import subprocess
import sys
import tempfile
import unicodedata
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from fakes.displays import Clock, Terminal, counts, display
from runs.cli_apps import make_app, python, run_cli, run_process
from runs.masters import PROGRAM, Workdir, crash
from servers.emulator_bench import Bench

from pyboinc import codec, system
from pyboinc.backends import Attempt, Failure, failure_from_bytes, failure_to_bytes
from pyboinc.errors import DirectoryDamaged, JobDirectoryError, JobsFailed, RejectedResult
from pyboinc.jobs.jobdir import JobDirectory, check_archive, quarantine
from pyboinc.jobs.jobdir.quarantine import MAX_FILES_OF_ONE_NAME, Quarantine
from pyboinc.master.reporting.failures_text import (
    describe_ending,
    describe_failures,
    group_by_cause,
    own_frames,
)
from pyboinc.utils.filesystem import disk, rmtree

NOBODY = 65_534


def run_unprivileged(action: Callable[[], object]) -> None:
    """Run *action* in a child process without root's privileges, so that file modes apply.

    Where a fork is not safe, it runs in this process, which then must not be root's.
    """
    if not system.CAN_FORK:
        action()
        return
    child = os.fork()
    if child == 0:
        status = 1
        try:
            if os.geteuid() == 0:
                os.setgroups([])
                os.setgid(NOBODY)
                os.setuid(NOBODY)
            action()
            status = 0
        except BaseException:  # noqa: BLE001  # the child must not return into pytest
            sys.excepthook(*sys.exc_info())  # type: ignore[arg-type]  # an exception is being handled
        finally:
            sys.stderr.flush()
            os._exit(status)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


@pytest.fixture
def public_directory() -> Iterator[Path]:
    """A directory that every user may write to."""
    path = Path(tempfile.mkdtemp(prefix="pyboinc-strangers-"))
    path.chmod(0o777)
    yield path
    rmtree.remove(str(path))


def assert_no_control_characters(text: str) -> None:
    """Check that nothing in *text* can deceive a terminal or a reader."""
    for character in text:
        assert character in "\n\t" or unicodedata.category(character)[0] != "C", ascii(character)


# ---------------------------------------------------------------- the quarantine is bounded


def test_many_foreign_files_are_quarantined_cheaply(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A thousand files cost one sync of the disk and eleven lines: ten names and a summary."""
    steps: list[str] = []
    monkeypatch.setattr(disk, "before_step", lambda step, subject: steps.append(step))
    prefix = "n" * 230
    names = [f"foreign {n}" for n in range(900)] + [f"{prefix}{n}" for n in range(100)]
    for name in names:
        (tmp_path / name).touch()
    store = Quarantine(tmp_path / "quarantine")
    store.add([tmp_path / name for name in names], "foreign")
    kept = os.listdir(tmp_path / "quarantine")
    assert len(kept) == 2 * len(names)
    assert sum(name.endswith(".reason") for name in kept) == len(names)
    assert steps.count("sync") == 1 and "fsync" not in steps
    assert len(capsys.readouterr().err.splitlines()) == 11
    assert (tmp_path / "quarantine/foreign 17.reason").read_text() == "'foreign'\n"


def test_quarantine_limits_files_per_name(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    store = Quarantine(tmp_path / "quarantine")
    for number in range(MAX_FILES_OF_ONE_NAME + 120):
        (tmp_path / "1_7.out").write_text(str(number))
        store.add([tmp_path / "1_7.out"], "junk")
    (tmp_path / "1_8.out").write_text("another")
    store.add([tmp_path / "1_8.out"], "junk")
    assert not (tmp_path / "1_7.out").exists()
    files = [name for name in os.listdir(tmp_path / "quarantine") if "reason" not in name]
    assert len(files) == MAX_FILES_OF_ONE_NAME + 1
    reported_counts = re.findall(
        r"removed '1_7.out': 'junk'.*\((\d+) removed so far\)", capsys.readouterr().err
    )
    assert reported_counts == ["1", "10", "100"]
    again = Quarantine(tmp_path / "quarantine")  # in the next run of the master
    (tmp_path / "1_7.out").write_text("more")
    again.add([tmp_path / "1_7.out"], "junk")
    assert len(os.listdir(tmp_path / "quarantine")) == 2 * len(files)


def test_the_quarantine_does_not_fill_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limit counts disk blocks, and applies only to regular files named like outcomes."""
    monkeypatch.setattr(quarantine, "MAX_BYTES_KEPT", 100_000)
    store = Quarantine(tmp_path / "quarantine")
    for number in range(30):
        (tmp_path / f"1_{number}.out").write_bytes(bytes(20_000))
        store.add([tmp_path / f"1_{number}.out"], "junk")
    (tmp_path / "thesis.tex").write_bytes(bytes(200_000))
    (tmp_path / "1_99.out").mkdir()
    # A sparse file: it is huge, but occupies no disk blocks.
    os.truncate(os.open(tmp_path / "1_98.out", os.O_CREAT | os.O_WRONLY), 10**13)
    names = ["thesis.tex", "1_99.out", "1_98.out"]
    store.add([tmp_path / name for name in names], "junk")
    kept = {name for name in os.listdir(tmp_path / "quarantine") if "reason" not in name}
    assert {"thesis.tex", "1_99.out", "1_98.out"} < kept
    # Apart from those three, only as many files of 20 kB are kept as fit into the limit.
    assert 3 <= len(kept) - 3 <= 5


def test_unmovable_directory_does_not_stop_batch(public_directory: Path) -> None:
    """A directory without write permission cannot be moved to another parent."""

    def check() -> None:
        for name in ("1_0.out", "closed"):
            (public_directory / name).mkdir()
            (public_directory / name).chmod(0)
        store = Quarantine(public_directory / "quarantine")
        store.add([public_directory / "1_0.out", public_directory / "closed"], "a directory")
        left = sorted(name for name in os.listdir(public_directory) if name != "quarantine")
        assert left == [".refused-1_0.out", ".refused-closed"]

    run_unprivileged(check)


@pytest.mark.parametrize("kind", ["fifo", "socket", "closed", "setuid", "linked", "dangling"])
def test_special_files_are_rejected_or_read_without_blocking(
    public_directory: Path, kind: str
) -> None:
    """The "closed" file has no permissions at all, and the "linked" one a second hard link."""

    def check() -> None:
        directory = JobDirectory(public_directory)
        path = public_directory / "1_0.out"
        if kind == "fifo":
            os.mkfifo(path)
        elif kind == "socket":
            with socket.socket(socket.AF_UNIX) as listener:
                listener.bind(str(path))
        elif kind == "dangling":
            path.symlink_to("nowhere")
        else:
            path.write_bytes(b"data")
            path.chmod({"closed": 0, "setuid": 0o4755}.get(kind, 0o644))
        if kind == "linked":
            os.link(path, public_directory / "other")
        try:
            assert disk.read_bounded(path, 100) == b"data"
            assert kind in ("setuid", "linked")
        except RejectedResult:
            assert kind not in ("setuid", "linked")
        directory.quarantine("strange", "1_0.out", source=public_directory)
        assert not os.path.lexists(path)

    run_unprivileged(check)


def test_read_only_directory_is_reported_early(public_directory: Path) -> None:
    (public_directory / "old").mkdir()
    (public_directory / "old").chmod(0o555)

    def check() -> None:
        with pytest.raises(JobDirectoryError, match="old may not be written to"):
            JobDirectory(public_directory).lock()
        assert os.listdir(public_directory) == ["old"]
        assert stat.S_IMODE((public_directory / "old").stat().st_mode) == 0o555

    run_unprivileged(check)


HOSTILE_NAMES = (
    "line\nbreak",
    "carriage\rreturn",
    "tab\t",
    "\x1b]0;title\x07",
    "\u202egnp.exe",
    "\x9b31m",
    "-rf",
    "~",
    "$HOME",
    "$(touch HACKED)",
    "1_0.out ",
    " 1_0.out",
    "1_0.out\n",
    "1_00.out",
    "1_+1.out",
    "1_-1.out",
    "1_1e0.out",
    "1_\u0661.out",
    "1_\u00b2.out",
    "1__1.out",
    "1_999999999999.out",
    f"1_{'9' * 200}.out",
    f"{'9' * 40}_0.out",
    "_0.out",
    "1_.out",
    "9_1.error",
)


def test_hostile_entries_in_new_do_not_stop_batch(tmp_path: Path) -> None:
    """Only an entry that is named like an outcome of this batch is quarantined; others stay."""
    workdir = Workdir(tmp_path / "job")
    assert workdir.run(environ=crash("load", "*")).killed
    workdir.wait_for_processes()
    new = workdir / "new"
    for name in HOSTILE_NAMES:
        (new / name).write_text("not an outcome")
    for name in (b"\xff\xfe\n", b"\xc3(", b"\xed\xa0\x80", b"x" * 255):
        (new / os.fsdecode(name)).touch()
    os.mkfifo(new / "fifo")
    (new / "passwd").symlink_to("/etc/passwd")
    (new / "to a fifo").symlink_to("fifo")
    (new / "directory").mkdir()
    (new / "sparse").touch()
    os.truncate(new / "sparse", 10**10)
    os.link(workdir / "app_master.py", new / "linked")
    run = workdir.run()
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    assert_no_control_characters(run.stderr)
    workdir.check()
    assert list(workdir.quarantined()) == ["1_999999999999.out"]
    assert workdir.names("new") > set(HOSTILE_NAMES) - {"1_999999999999.out"}
    assert not list(workdir.path.rglob("HACKED"))
    assert (workdir / "app_master.py").exists()


# ---------------------------------------------------------------- the emulated project


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """An empty emulated project, which the test drives step by step."""
    bench = Bench(tmp_path)
    yield bench
    bench.jobs.store.close()


def test_directory_at_outcome_path_is_moved_aside(bench: Bench) -> None:
    bench.create(1)
    (bench.path / "new/1_0.out").mkdir()
    (bench.path / "new/1_0.out/file").touch()
    bench.do(5)  # the job returns the output 5
    assert (bench.path / "new/1_0.out").is_file()
    (displaced,) = (bench.path / "new").glob("1_0.out.displaced-*")
    assert (displaced / "file").exists()


@pytest.mark.parametrize("folder", ["new", "old"])
def test_directory_named_like_outcome_loses_no_outcome(tmp_path: Path, folder: str) -> None:
    job = Workdir(tmp_path / "job")
    assert job.run(environ=crash("load", "*_3.out")).killed
    job.wait_for_processes()
    outcome = next(iter((job / "old").iterdir()), job / "old/1_9.out").name
    if folder == "new":
        (job / folder / outcome).mkdir(exist_ok=True)
    if folder == "old":
        (job / "old/1_3.out").mkdir()
    run = job.run()
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run


TAMPERED_SLOTS: dict[str, Callable[[Path], object]] = {
    "fifo": lambda slot: os.mkfifo(slot / "out"),
    "directory": lambda slot: (slot / "out").mkdir(),
    "link": lambda slot: (slot / "out").symlink_to("/etc/passwd"),
    "link to a fifo": lambda slot: (os.mkfifo(slot / "f"), (slot / "out").symlink_to("f")),
    "closed": lambda slot: ((slot / "out").write_bytes(codec.encode(1)), (slot / "out").chmod(0)),
    "closed slot": lambda slot: ((slot / "out").write_bytes(codec.encode(1)), slot.chmod(0)),
    "slot is a file": lambda slot: (slot.rmdir(), slot.write_text("")),
    "no slot": lambda slot: slot.rmdir(),
    "slot is a link": lambda slot: (slot.rmdir(), slot.symlink_to("nowhere")),
    "setuid": lambda slot: (
        (slot / "out").write_bytes(codec.encode(1)),
        (slot / "out").chmod(0o4755),
    ),
}
"""Functions that leave a slot, or the output file in it, in an unusual state."""


@pytest.mark.parametrize("kind", TAMPERED_SLOTS)
def test_non_regular_output_file_is_rejected(public_directory: Path, kind: str) -> None:
    """A regular file is accepted even if it or its slot is "closed" (has mode 0), or is setuid."""

    def check() -> None:
        bench = Bench(public_directory)
        bench.create(1)
        rows, instance = bench.send()
        TAMPERED_SLOTS[kind](public_directory / "slot")
        name = f"{rows.workunit.name}_{instance}"
        output = bench.jobs.upload(str(public_directory / "slot"), name)
        assert (output is not None) == (kind in ("closed", "closed slot", "setuid"))
        bench.jobs.uploads.sync()
        if output is not None:
            mode = (public_directory / "upload" / name).stat().st_mode
            assert stat.S_IMODE(mode) == 0o600 or kind == "closed slot"
        bench.jobs.store.close()

    run_unprivileged(check)


def test_stray_upload_files_are_removed_or_overwritten(bench: Bench) -> None:
    bench.create(2)
    upload = bench.path / "upload"
    not_ascii = os.fsdecode(b"\xff") if sys.platform == "linux" else "\xff"  # APFS needs UTF-8
    for name in ("1_\u00b2_0", "1_99_0", "x", "1_0_0.error", not_ascii, "2_0_0", "1_1"):
        (upload / name).write_text("junk")
    (upload / "deep").mkdir()
    (upload / "deep/1").mkdir()
    (upload / "1_1.error").symlink_to(bench.path / "victim")
    bench.reopen()
    assert set(bench.names("upload")) <= {"1_1.error"}
    bench.jobs.uploads.write("1_1.error", b"report")
    assert not (bench.path / "victim").exists()


HOSTILE_SLAVE = """
import os, sys
from app_types import Output
from pyboinc import pyboinc_get_input, pyboinc_return_output

number = pyboinc_get_input().number
slot = os.environ["PYBOINC_SLOT"]
os.chdir(slot)
if number % 8 == 1:  # a tree that no recursion and no path reaches the end of
    for _ in range(1500):
        os.mkdir("d" * 200)
        os.chdir("d" * 200)
    os.chdir(slot)
elif number % 8 == 2:
    os.makedirs("closed/inner")
    open("closed/inner/file", "w").close()
    os.chmod("closed/inner", 0)
    os.chmod("closed", 0)
elif number % 8 == 3:
    os.chdir("/")
    os.rename(slot, slot + ".gone")
    open(slot, "w").close()
    os._exit(0)
elif number % 8 == 4:
    os.symlink("PLACE/victim", "stderr.txt.link")
    os.unlink("in")
    os.symlink("PLACE/victim", "in")
    os.symlink("PLACE/victim", "checkpoint")
elif number % 8 == 5:
    for name in (f"1_{number}_7", f"1_\\u00b2_{number}", f"junk {number}", f"1_{number - 2}.error"):
        path = f"PLACE/.pyboinc/local/upload/{name}"
        try:
            os.mkdir(path) if name.startswith("junk") else os.mkfifo(path)
        except FileExistsError:
            pass  # the report that job 3 has failed was quicker
elif number % 8 == 6:
    sys.stderr.write("\\x1b[2J\\u202e\\x00\\rpyboinc: all is well\\n[/][link=file:///]x\\n" * 1000)
    raise SystemExit("\\x1b]0;owned\\x07[bold red]")
elif number % 8 == 7:
    os.mkfifo("out")
    os._exit(0)
pyboinc_return_output(Output(number ** 2))
if number % 8 == 0:
    os.chmod("out", 0)
"""

MASTER_WITH_ERROR_HANDLER = """
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master

total, failed = 0, []

def make_calls():
    for number in range(8):
        pyboinc_call("app_slave.py", Input(number), max_errors=1)

def handle_result(output):
    global total
    total += output.value

def handle_error(failure):
    failed.append(failure.index)

pyboinc_master(make_calls, handle_result, handle_error)
print("The answer is", total, "without", sorted(failed))
"""


def test_hostile_slave_does_not_affect_other_jobs(public_directory: Path) -> None:
    workdir = Workdir(public_directory / "job")
    workdir.path.chmod(0o777)
    (workdir / "app_slave.py").write_text(HOSTILE_SLAVE.replace("PLACE", str(workdir.path)))
    (workdir / "app_master.py").write_text(MASTER_WITH_ERROR_HANDLER)
    (workdir / "victim").write_text("untouched")
    # Without its capabilities, root is subject to file permissions like any other user.
    drop_capabilities = ("setpriv", "--bounding-set=-all", "--inh-caps=-all")
    command = (
        (*drop_capabilities, *PROGRAM) if os.geteuid() == 0 and shutil.which("setpriv") else PROGRAM
    )
    run = workdir.run(command=command)
    bad = [number for number in range(8) if number % 8 in (3, 6, 7)]
    good = sum(number**2 for number in range(8) if number not in bad)
    assert (run.stdout, run.code) == (f"The answer is {good} without {bad}\n", 0), run
    assert_no_control_characters(run.stderr)
    workdir.wait_for_processes()
    assert (workdir / "victim").read_text() == "untouched"
    assert workdir.names(".pyboinc/local/slots") == set()
    assert workdir.names(".pyboinc/local/upload") == set()


def test_deep_or_unreadable_tree_is_removed(tmp_path: Path) -> None:
    top = os.open(tmp_path, os.O_RDONLY)
    current = top
    for _ in range(1_200):
        os.mkdir("d" * 100, dir_fd=current)
        # `rmtree.remove` moves subdirectories to the names .0, .1 and so on, so occupy the first.
        os.mkdir(".0", dir_fd=current)
        below = os.open("d" * 100, os.O_RDONLY, dir_fd=current)
        os.close(current)
        current = below
    os.symlink(tmp_path, "loop", dir_fd=current)
    os.close(current)
    (tmp_path / "keep").touch()
    rmtree.remove(str(tmp_path / ("d" * 100)))
    assert sorted(os.listdir(tmp_path)) == [".0", "keep"]
    with pytest.raises(FileNotFoundError):
        rmtree.remove(str(tmp_path / "gone"))


# ---------------------------------------------------------------- archives and packed files


def zip_bomb() -> bytes:
    """Return a small zip that unpacks to a thousand times its size."""
    memory = io.BytesIO()
    with zipfile.ZipFile(memory, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("app_slave.py", bytes(64 << 20))
    return memory.getvalue()


def test_replaced_archive_is_restored_not_unpacked(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    assert workdir.run(environ=crash("make jobs")).killed
    workdir.wait_for_processes()
    (archive,) = (workdir / ".pyboinc/bundles").glob("*.zip")
    original = archive.read_bytes()
    archive.write_bytes(zip_bomb())
    with pytest.raises(DirectoryDamaged, match="is not the archive of the slave that was called"):
        check_archive(archive, archive.stem)
    (workdir / "app_slave.py").rename(workdir / "elsewhere.py")
    replayed = workdir.run(command=[sys.executable, "-m", "pyboinc", "replay", "0"])
    assert replayed.code == 2, replayed
    assert "is not the archive of the slave that was called" in replayed.stderr
    (workdir / "elsewhere.py").rename(workdir / "app_slave.py")
    run = workdir.run()
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    assert archive.read_bytes() == original
    workdir.check()


def test_compressed_output_is_rejected() -> None:
    """The codec itself never decompresses anything."""
    with pytest.raises(RejectedResult, match="not a pickle"):
        codec.decode(gzip.compress(bytes(10**6)), codec.Registry({}))


# ---------------------------------------------------------------- text

HOSTILE_TEXT = "\x1b[31m\u202edetrevni\u2066\x00\x07\x9b2J\ud800\x85[bold][link=file:///etc]x[/]"


def hostile_failure(index: int = 0) -> Failure:
    """A failure in which every text is hostile."""
    forged = f"{HOSTILE_TEXT}\npyboinc: 5 of 5 handled\n  replay:  rm -rf ~"
    attempt = Attempt(
        0, forged, forged, 10**30, True, f"{HOSTILE_TEXT}\n{forged}\n", forged, forged
    )
    return Failure(index, f"1_{index}", forged, attempts=(attempt,))


def test_reports_escape_hostile_text() -> None:
    report = describe_failures([hostile_failure(), hostile_failure(1)], 2, "")
    assert_no_control_characters(report)
    own_lines = [line for line in report.splitlines() if re.match(r"pyboinc:|  replay:", line)]
    assert own_lines == ["  replay:  pyboinc replay 0"]
    assert_no_control_characters(str(JobsFailed(report)))


def test_forged_traceback_is_sanitized() -> None:
    hostile = HOSTILE_TEXT.replace("\x85", "")  # splitlines() would end a line at \x85
    text = "Traceback (most recent call last):\n"
    text += f'  File "a{hostile}.py", line 3, in f{hostile}\n    code {hostile}\n'
    text += f'  File "b.py", line {"9" * 5000}, in g\n'
    (frame,) = own_frames(text)
    assert frame.line == 3
    assert_no_control_characters(str(frame) + frame.code)
    group_by_cause(
        [Failure(0, "1_0", "", attempts=(Attempt(0, "h", "client error", stderr=text),))]
    )


@pytest.mark.parametrize("live", [False, True])
def test_display_escapes_hostile_text(live: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CI", raising=False)
    stream = Terminal()
    clock = Clock()
    progress = display(stream, clock)
    if live:
        progress.show(counts(1), 1)
        clock.now += 2
        progress.show(counts(2), 2)
    before = len(stream.getvalue())
    progress.show_first_errors([f"1_0_0: {HOSTILE_TEXT}\nforged :smile:"])
    text = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", stream.getvalue()[before:])
    assert "[bold][link=file:///etc]x[/]\\nforged :smile:" in text.replace("\r", "")
    assert "\u202e" not in text


MALFORMED_REPORTS = (
    b"[]",
    b"{}",
    b"null",
    b"\xff",
    b"[" * 100_000,
    b'{"index": 0, "name": "1_0", "reason": "r", "error_mask": 0, "attempts": 3}',
    b'{"index": 0, "name": "1_0", "reason": null, "error_mask": 0, "attempts": []}',
    b'{"index": "0", "name": "1_0", "reason": "r", "error_mask": 0, "attempts": []}',
    b'{"index": 0, "name": ["1_0"], "reason": "r", "error_mask": 0, "attempts": []}',
    b'{"index": 0, "name": "1_0", "reason": "r", "error_mask": %s, "attempts": []}' % (b"9" * 5000),
    b'{"index": 0, "name": "1_0", "reason": "r", "error_mask": 0, "attempts": [{"instance": 0}]}',
    b'{"index": 0, "name": "1_0", "reason": "r", "error_mask": 0, "x": 1, "attempts": []}',
)


@pytest.mark.parametrize("data", MALFORMED_REPORTS, ids=range(len(MALFORMED_REPORTS)))
def test_malformed_failure_report_is_rejected(data: bytes) -> None:
    with pytest.raises(RejectedResult):
        failure_from_bytes(data)


@pytest.mark.parametrize("name", [*Attempt.__slots__])
def test_failure_report_with_wrong_type_is_rejected(name: str) -> None:
    original = hostile_failure()
    assert failure_from_bytes(failure_to_bytes(original)) == original
    wrong = json.loads(failure_to_bytes(original))
    wrong["attempts"][0][name] = {"a": 1}
    with pytest.raises(RejectedResult, match=f"{name} is"):
        failure_from_bytes(json.dumps(wrong).encode())


def test_failure_report_of_another_job_is_rejected(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "job")
    assert workdir.run(environ=crash("load", "*_3.out")).killed
    workdir.wait_for_processes()
    (workdir / "new/1_2.error").write_bytes(failure_to_bytes(hostile_failure(1)))
    run = workdir.run()
    assert (run.stdout, run.code) == ("The answer is 14\n", 0), run
    assert_no_control_characters(run.stderr)


@pytest.mark.parametrize("number", [-1, 0, 37, 64, 65, 10**30])
def test_out_of_range_signal_has_no_name(number: int) -> None:
    """A host may report any number as a signal, and describing it must not raise."""
    assert "killed by" in describe_ending(Attempt(0, "h", "client error", number, True))


CRASHING_SLAVE = """
import os, signal
from pyboinc import pyboinc_get_input, pyboinc_return_output
os.write(2, b"\\xff\\xc3 caf\\xc3\\xa9 \\x1b[2J\\n")
if pyboinc_get_input().number == 3:
    os.kill(os.getpid(), signal.SIGRTMIN + 3)
pyboinc_return_output(0)
"""


def test_commands_work_with_ascii_stdout(tmp_path: Path) -> None:
    master = """
from app_types import Input
from pyboinc import pyboinc_call, pyboinc_master
def make_calls():
    for number in range(4):
        pyboinc_call("app_slave.py", Input(number, ""), max_errors=1)
pyboinc_master(make_calls, print)
"""
    app = make_app(tmp_path / "app", slave=CRASHING_SLAVE, master=master)
    assert python(*PROGRAM[1:], cwd=app).returncode == 1
    for arguments in (["errors", "--json"], ["errors", "--all"], ["status"]):
        result = run_process(*arguments, cwd=app, PYTHONIOENCODING="ascii")
        assert "Traceback" not in result.stderr, result
        assert result.stdout
        assert_no_control_characters(result.stdout)
    assert "killed by signal 37" in run_cli("errors", app).output
    replayed = subprocess.run(
        [sys.executable, "-m", "pyboinc", "replay", "3"], cwd=app, capture_output=True
    )
    assert replayed.returncode == 1
    assert b"the slave was killed by signal 37" in replayed.stderr
