"""Runs the rules of the job directory on a Mac's disk, which ignores the case of names.

The disk is pyfakefs's, so it can also be made full or read-only.  It has no file locks, and does
not ignore Unicode normalization.
"""

from __future__ import annotations

import errno
import os
import pickle
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from hashlib import sha256
from itertools import count
from pathlib import Path

import pytest
from pyfakefs import fake_os, fake_path, fake_pathlib
from pyfakefs.fake_filesystem import FakeFilesystem, OSType

from pyboinc.errors import CheckpointMismatch, JobDirectoryError
from pyboinc.jobs.jobdir import OUTPUT, JobDirectory, RunRecord, cleaning, copies, ownership
from pyboinc.jobs.jobdir.journal import Journal
from pyboinc.jobs.jobdir.quarantine import Quarantine
from pyboinc.jobs.jobdir.spool import Spool
from pyboinc.system import storage
from pyboinc.utils.filesystem import disk

JOB = "/Users/ada/Study"
DISK_BYTES = 1 << 30
INPUTS = [b"first", b"second"]
OUTPUTS = [pickle.dumps(b"FIRST"), pickle.dumps(b"SECOND")]
ARCHIVE = b"the slave's archive"
DIGEST = sha256(ARCHIVE).hexdigest()


@pytest.fixture
def job(fs: FakeFilesystem, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A job directory that holds only the user's program."""
    fs.os = OSType.MACOS
    fs.set_disk_usage(DISK_BYTES)
    # pyfakefs inspects the stack on each call to exempt pytest's own modules, which takes most of
    # the time of the loops below.
    for module in (fake_os, fake_path, fake_pathlib):
        monkeypatch.setattr(
            module, "is_called_from_skipped_module", lambda **_: False, raising=False
        )
    write_whole = os.write
    fstat_of_file = os.fstat

    def fstat(descriptor: int) -> os.stat_result:
        """Accept the standard descriptors too, which pyfakefs does not."""
        return os.stat("/") if descriptor <= 2 else fstat_of_file(descriptor)

    def write(descriptor: int, data: bytes) -> int:
        """Write as much as fits, as a real disk does; pyfakefs writes all or nothing."""
        free = fs.get_disk_usage().free
        if not free:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write_whole(descriptor, bytes(data[:free]))

    def ftruncate(descriptor: int, size: int) -> None:
        """Truncate the open file's buffer too, from which pyfakefs would restore the content."""
        fs.get_open_file(descriptor).truncate(size)

    def pread(descriptor: int, length: int, offset: int) -> bytes:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, length)

    def pwrite(descriptor: int, data: bytes, offset: int) -> int:
        os.lseek(descriptor, offset, os.SEEK_SET)
        return write(descriptor, data)

    # pyfakefs lacks the last two, and would pass its own descriptors to the real functions.
    for function in (fstat, write, ftruncate, pread, pwrite):
        monkeypatch.setattr(os, function.__name__, function)
    monkeypatch.setattr(storage, "CAN_SYNC_FILE_SYSTEM", False)
    fs.create_file(f"{JOB}/app_master.py", contents="mine")
    return Path(JOB)


def add_files(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"mine: {name}")


def contents(folder: Path) -> dict[str, bytes | None]:
    """Return all that is below *folder*, by its spelling on disk; None stands for a directory."""
    entries: dict[str, bytes | None] = {}
    for name in os.listdir(folder):
        if (folder / name).is_dir():
            entries[name] = None
            entries |= {f"{name}/{inner}": data for inner, data in contents(folder / name).items()}
        else:
            entries[name] = (folder / name).read_bytes()
    return entries


@contextmanager
def locked(path: Path) -> Iterator[JobDirectory]:
    with closing(JobDirectory(path)) as directory:
        directory.lock()
        directory.load()
        yield directory


def begin(directory: JobDirectory) -> None:
    record = RunRecord(token="8f3a", backend="local", seed=7, program="app_master.py")
    record.directory = str(directory.path)
    record.directory_inode = copies.inode_of(directory.state)
    directory.begin(record)


def submit(directory: JobDirectory) -> None:
    """Take a master's steps up to its checkpoint, except those that an earlier run has taken."""
    if directory.record is None:
        begin(directory)
    if not directory.journal.phases:
        directory.archives.add(DIGEST, ARCHIVE, ["numpy"])
        for data in INPUTS:
            directory.spool.append("app_slave.py", DIGEST, 1, {}, data)
        directory.spool.sync()
        directory.journal.commit_calls(1, len(INPUTS))
    if directory.run_record.batch is None:
        taken = ownership.batch_numbers_in_names(directory.path) | {*map(int, directory.batches)}
        directory.name_batch(str(next(number for number in count(1) if number not in taken)))
    directory.write_checkpoint()


def run(path: Path) -> None:
    """Start or resume a batch in *path*, and deliver and handle its outputs."""
    with locked(path) as directory:
        submit(directory)
        directory.reconcile_outcomes()
        delivered = directory.outcomes()
        for call in directory.spool.calls(0, len(directory.spool)):
            outcome = directory.outcome(call.sequence, OUTPUT)
            if outcome not in delivered:
                output = pickle.dumps(directory.spool.data(call).upper())
                disk.publish(directory.new / outcome.file, output)
        for outcome in directory.collect_arrivals():
            directory.journal.add_handled(outcome.sequence, outcome.kind, len(INPUTS))
            directory.journal.sync()
            directory.move_to_old([outcome])


def start_afresh(path: Path) -> Path | None:
    with locked(path) as directory:
        directory.abandon()
        return directory.set_batch_aside()


def clean(path: Path) -> None:
    with closing(JobDirectory(path)) as directory:
        directory.lock(create_new_and_old=False)
        cleaning.remove_all(directory)


def assert_finished(path: Path) -> None:
    """Assert that each input is stored once, and that its output was handled once."""
    with closing(JobDirectory(path, read_only=True)) as directory:
        directory.load()
        spool = directory.spool
        assert [spool.data(call) for call in spool.calls(0, len(spool))] == INPUTS
        assert directory.jobs_made == len(INPUTS)
        assert directory.archives.read(DIGEST) == ARCHIVE
        assert directory.archives.imports_of(DIGEST) == ["numpy"]
        assert list(directory.journal.handled.jobs) == [0, 1]
        assert [
            directory.read(file, 100) for file in directory.outcomes_in(directory.old)
        ] == OUTPUTS
        assert not list(directory.outcomes_in(directory.new))


# Names that differ only in case


USER_FILES = [
    ("New/notes.txt", "OLD/notes.txt"),
    ("new/1_0.OUT",),
    ("old/1_1.Out",),
    ("New/1_0.ERROR", "OLD/2_1.OUT"),
]


@pytest.mark.parametrize("names", USER_FILES, ids=" ".join)
def test_users_files_survive_a_batch_a_fresh_start_and_cleaning(
    job: Path, names: tuple[str, ...]
) -> None:
    add_files(job, *names)
    before = contents(job)
    run(job)
    assert_finished(job)
    assert before.items() <= contents(job).items()
    start_afresh(job)
    run(job)
    assert_finished(job)
    assert before.items() <= contents(job).items()
    clean(job)
    assert contents(job) == before


def test_cleaning_leaves_an_empty_directory_of_the_users_in_another_case(job: Path) -> None:
    (job / "OLD").mkdir()
    run(job)
    assert ownership.owned_directories(job) == {"new"}
    clean(job)
    assert sorted(os.listdir(job)) == ["OLD", "app_master.py"]


@pytest.mark.parametrize(
    ("name", "batch"), [("new/1_0.OUT", "1"), ("OLD/1_9.Error", "1"), ("new/run_0.out", "Run")]
)
def test_batch_is_refused_if_its_outcomes_would_replace_a_users_file(
    job: Path, name: str, batch: str
) -> None:
    add_files(job, name)
    with locked(job) as directory:
        begin(directory)
        with pytest.raises(JobDirectoryError, match=f"was there before batch {batch}"):
            directory.name_batch(batch)


@pytest.mark.parametrize("command", [run, start_afresh, clean])
@pytest.mark.parametrize("name", ["Pyboinc_Checkpoint", ".PyBOINC/notes.txt", ".PYBOINC"])
def test_users_file_with_a_reserved_name_in_another_case_is_left_alone(
    job: Path, name: str, command: Callable[[Path], object]
) -> None:
    add_files(job, name)
    before = contents(job)
    with pytest.raises(JobDirectoryError, match=f"{JOB}/{name.partition('/')[0]} .* another name"):
        command(job)
    assert contents(job) == before


def test_users_file_called_new_in_another_case_is_left_alone(job: Path) -> None:
    add_files(job, "NEW")
    before = contents(job)
    with pytest.raises(JobDirectoryError, match="is a file, but PyBOINC needs a directory"):
        run(job)
    assert contents(job) == before


def test_outcomes_in_the_users_directory_are_byproducts(job: Path) -> None:
    add_files(job, "OLD/notes.txt", "Older/1_0.out")
    run(job)
    assert ownership.is_byproduct_of_run(f"{job}/OLD/1_0.out")
    assert not ownership.is_byproduct_of_run(f"{job}/OLD/notes.txt")
    assert not ownership.is_byproduct_of_run(f"{job}/Older/1_0.out")


def test_other_cases_are_unrelated_names_on_a_disk_that_distinguishes_them(
    job: Path, fs: FakeFilesystem
) -> None:
    fs.is_case_sensitive = True
    add_files(job, "OLD/1_0.out", "old/1_0.OUT", "Pyboinc_Checkpoint", ".PyBOINC/notes.txt")
    before = contents(job)
    run(job)
    assert (job / "old/1_0.out").read_bytes() == OUTPUTS[0]
    assert not ownership.is_byproduct_of_run(f"{job}/OLD/1_0.out")
    clean(job)
    assert contents(job) == before


def test_quarantine_keeps_each_refused_file_from_the_users_directory(job: Path) -> None:
    add_files(job, "New/notes.txt")
    run(job)
    for junk in (b"junk", b"more junk"):
        (job / "New/1_0.out").write_bytes(junk)
        run(job)
    kept = contents(job / ".pyboinc/quarantine")
    assert (kept["1_0.out"], kept["1_0.out.2"]) == (b"junk", b"more junk")
    assert os.listdir(job / "New") == ["notes.txt"]
    assert_finished(job)


def test_fresh_start_sets_aside_only_the_outcomes_in_the_users_directory(job: Path) -> None:
    add_files(job, "OLD/notes.txt")
    run(job)
    earlier = start_afresh(job)
    assert earlier is not None
    assert contents(earlier / "old") == {"1_0.out": OUTPUTS[0], "1_1.out": OUTPUTS[1]}
    assert os.listdir(job / "OLD") == ["notes.txt"]


def test_cleaning_restores_a_users_file_without_replacing_one_in_another_case(job: Path) -> None:
    run(job)
    add_files(job, "new/NOTES", ".pyboinc/quarantine/notes")
    clean(job)
    assert contents(job / "new") == {
        "NOTES": b"mine: new/NOTES",
        "notes.2": b"mine: .pyboinc/quarantine/notes",
    }


# The job directory under another spelling


def test_batch_resumes_through_another_spelling_and_is_no_copy(job: Path) -> None:
    with locked(job) as directory:
        submit(directory)
    other = Path(JOB.upper())
    with locked(other) as directory:
        assert copies.original_of(directory) is None
    run(other)
    assert_finished(job)
    clean(Path(JOB.lower()))
    assert os.listdir(job) == ["app_master.py"]


def test_master_continues_if_only_the_case_of_its_directory_changes(job: Path) -> None:
    with locked(job) as directory:
        job.rename(job.with_name("STUDY"))
        submit(directory)
    run(job)
    assert os.listdir(job.parent) == ["STUDY"]
    assert_finished(job)


def test_copy_is_refused_while_the_original_is_there_in_another_case(
    job: Path, fs: FakeFilesystem
) -> None:
    run(job)
    copy = job.with_name("Study copy")
    for name, data in contents(job).items():
        if data is not None:
            fs.create_file(copy / name, contents=data)
    job.rename(job.with_name("STUDY"))
    with locked(copy) as directory, pytest.raises(CheckpointMismatch, match="is still there"):
        copies.refuse_copy(directory, "resume", "fresh")


# A full disk


def failures_on_a_full_disk(
    fs: FakeFilesystem, job: Path, write: Callable[[Path], None], step: int = 1
) -> Iterator[None]:
    """Call *write* on an empty *job* with 0, *step*, ... bytes free, until it succeeds.

    After each failure, check the error, free space, and yield.
    """
    for free in count(step=step):
        fs.remove_object(str(job))
        job.mkdir()
        fs.set_disk_usage(fs.get_disk_usage().used + free)
        try:
            write(job)
        except JobDirectoryError as error:
            message = str(error)
        else:
            assert free > 0
            return
        assert message.endswith("nothing is lost: free some space and run the same command")
        assert "\n" not in message
        fs.set_disk_usage(DISK_BYTES)
        yield


@pytest.mark.parametrize("step", [127, 11])
def test_nothing_is_lost_or_doubled_wherever_the_disk_fills_up(
    job: Path, fs: FakeFilesystem, step: int
) -> None:
    for _ in failures_on_a_full_disk(fs, job, run, step):
        assert not [name for name in contents(job) if name.endswith(".tmp")]
        run(job)
        assert_finished(job)
        assert (job / ".pyboinc/.gitignore").read_text() == "*\n"
        assert ownership.owned_directories(job) == {"new", "old"}
        assert not (job / ".pyboinc/quarantine").exists()


def test_logs_resume_from_whichever_byte_filled_the_disk(job: Path, fs: FakeFilesystem) -> None:
    def write_logs(path: Path) -> None:
        with closing(Journal(path / "journal")) as journal, closing(Spool(path / "spool")) as spool:
            spool.load(journal.job_count)
            for data in INPUTS[len(spool) :]:
                sequence = spool.append("s.py", "9f", 1, {}, data)
                spool.sync()
                journal.commit_calls(1, sequence + 1)
            if not journal.handled:
                journal.add_handled(1, OUTPUT, len(INPUTS))
                journal.sync()

    write_logs(job)
    whole_spool = (job / "spool").read_bytes()
    for _ in failures_on_a_full_disk(fs, job, write_logs):
        write_logs(job)
        assert (job / "spool").read_bytes() == whole_spool
        with closing(Journal(job / "journal", read_only=True)) as journal:
            assert (journal.job_count, list(journal.handled.jobs)) == (len(INPUTS), [1])


def test_refused_file_is_kept_once_with_its_reason_wherever_the_disk_fills_up(
    job: Path, fs: FakeFilesystem
) -> None:
    def refuse(path: Path) -> None:
        if not (path / "1_0.out").exists():
            (path / "1_0.out").touch()
        Quarantine(path / "quarantine").add([path / "1_0.out"], "empty")

    for _ in failures_on_a_full_disk(fs, job, refuse):
        assert (job / "1_0.out").exists()
        refuse(job)
        assert contents(job / "quarantine") == {"1_0.out": b"", "1_0.out.reason": b"'empty'\n"}


def test_fresh_start_on_a_full_disk_keeps_the_batch(job: Path, fs: FakeFilesystem) -> None:
    run(job)
    fs.set_disk_usage(fs.get_disk_usage().used)
    with pytest.raises(JobDirectoryError, match=r"cannot write .*run\.json.* the disk is full"):
        start_afresh(job)
    fs.set_disk_usage(DISK_BYTES)
    with locked(job) as directory:
        assert not directory.run_record.abandoned
    assert_finished(job)


def test_lock_is_not_kept_if_the_disk_is_too_full_to_name_its_holder(
    job: Path, fs: FakeFilesystem
) -> None:
    """A lock lasts as long as its file is open, and a notebook tries again in the same process."""
    open_files = sum(map(bool, fs.open_files))
    fs.set_disk_usage(fs.get_disk_usage().used)
    with pytest.raises(JobDirectoryError, match=r"cannot lock .* the disk is full"):
        run(job)
    assert sum(map(bool, fs.open_files)) == open_files


# A read-only disk


@pytest.fixture
def read_only_job(job: Path, fs: FakeFilesystem, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A finished batch on a disk that refuses every change, even to a file that does not exist."""
    run(job)
    open_any = os.open

    def refuse(*_arguments: object, **_keywords: object) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    def open_to_read(path: str, flags: int, mode: int = 0o777) -> int:
        if flags & (os.O_WRONLY | os.O_RDWR):
            refuse()
        return open_any(path, flags, mode)

    monkeypatch.setattr(os, "open", open_to_read)
    for name in ("create_file_internally", "makedir", "rename", "remove", "rmdir"):
        monkeypatch.setattr(fs, name, refuse)
    return job


def test_batch_on_a_read_only_disk_can_be_read(read_only_job: Path) -> None:
    assert_finished(read_only_job)


WRITES: dict[str, Callable[[Path], object]] = {
    "run": run,
    "clean": clean,
    "checkpoint": lambda job: disk.publish(job / "pyboinc_checkpoint", b"2\n"),
    "archive": lambda job: JobDirectory(job).archives.add(sha256(b"").hexdigest(), b""),
    "quarantine": lambda job: JobDirectory(job).quarantine("junk", "1_0.out", source=job / "old"),
    "set aside": lambda job: JobDirectory(job).set_batch_aside(),
    "log": lambda job: disk.AppendLog(job / ".pyboinc/journal"),
    "move": lambda job: disk.move_all("restore", ["1_0.out"], job / "old", job / "new"),
    "remove": lambda job: disk.remove(job / "old/1_0.out"),
}


@pytest.mark.parametrize("name", WRITES)
def test_write_to_a_read_only_disk_fails_with_one_line(read_only_job: Path, name: str) -> None:
    before = contents(read_only_job)
    with pytest.raises(
        JobDirectoryError,
        match=rf"\Acannot .* {JOB}/\S+: Read-only file system; the file system is read-only; "
        r"copy the job directory to one you may write to\Z",
    ):
        WRITES[name](read_only_job)
    assert contents(read_only_job) == before
