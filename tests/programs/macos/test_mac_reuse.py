"""A Mac cannot watch files, so results that native code has computed are reused less."""

from __future__ import annotations

import os
import time
from pathlib import Path

import numpy
import pandas
import pytest
from job_hosts.mac import MacWorkdir

from pyboinc.executor.call_reads import UNKNOWN, of_kind
from pyboinc.executor.local.recording import polling_watcher
from pyboinc.executor.local.recording.file_journal import FileJournal
from pyboinc.executor.local.recording.polling_watcher import FolderListing, PollingWatcher
from pyboinc.reuse import folder_files
from pyboinc.reuse.native_code import NATIVE_CODE
from pyboinc.reuse.record import ReadKind

READERS = {
    "python": "return open('data.txt').read()",
    "ctypes": (
        "libc = ctypes.CDLL(None); buffer = ctypes.create_string_buffer(9);"
        "libc.read(libc.open(b'data.txt', 0), buffer, 8); return buffer.value.decode()"
    ),
    "subprocess": "return subprocess.check_output('cat dat*.txt', shell=True, text=True)",
}

# Only the middle call reads the file, so a spot check does not notice its change.
POOL = """
import ctypes, os, subprocess, sys
import numpy
from pyboinc import ProcessPoolExecutor

def read():
    {reader}

def work(x):
    with open("calls.log", "a") as log:
        print(x, file=log)
    return read() if x == 1 else "unchanged"

if __name__ == "__main__":
    pool = ProcessPoolExecutor(1)
    with open("results.txt", "w") as results:
        for result in pool.map(work, range(3)):
            print(result, file=results, flush=True)
    print(open("results.txt").read().split()[1], flush=True)
    if os.environ.get("PYBOINC_TEST_KILL"):
        os._exit(0)  # the run does not count as finished
"""


def run_and_list_calls(workdir: MacWorkdir, **environ: str) -> tuple[str, str, str]:
    run = workdir.run_script(**environ)
    log = workdir / "calls.log"
    calls = "".join(log.read_text().split()) if log.exists() else ""
    log.unlink(missing_ok=True)
    return run.stdout.strip(), calls, run.stderr


@pytest.mark.parametrize("reader", ["ctypes", "subprocess"])
def test_native_calls_resume_only_in_an_unchanged_folder(tmp_path: Path, reader: str) -> None:
    script = POOL.format(reader=READERS[reader])
    workdir = MacWorkdir(tmp_path, {"fit.py": script, "data.txt": "old"})
    assert run_and_list_calls(workdir, PYBOINC_TEST_KILL="1")[:2] == ("old", "012")
    assert run_and_list_calls(workdir, PYBOINC_TEST_KILL="1")[:2] == ("old", "")
    (workdir / "data.txt").write_text("new")
    answer, calls, stderr = run_and_list_calls(workdir)
    assert (answer, calls) == ("new", "12")
    assert "data.txt, which C code or a subprocess may have read, was changed" in stderr

    _, calls, stderr = run_and_list_calls(workdir)
    assert {"1", "2"} <= set(calls)
    assert "which this system cannot see, are made again" in stderr


def test_python_and_numpy_calls_are_cached_as_on_linux(tmp_path: Path) -> None:
    script = POOL.format(reader=READERS["python"])
    workdir = MacWorkdir(tmp_path, {"fit.py": script, "data.txt": "old", "notes.txt": ""})
    assert run_and_list_calls(workdir)[:2] == ("old", "012")
    (workdir / "notes.txt").write_text("unrelated")
    assert run_and_list_calls(workdir)[:2] == ("old", "2")  # the spot check
    (workdir / "data.txt").write_text("new")
    assert run_and_list_calls(workdir)[0] == "new"


WRITES_IN_SUBPROCESS = """
import os
from pyboinc import ProcessPoolExecutor

def work(x):
    return os.system(f"cd out; echo {x} > {x}.txt") + 1

if __name__ == "__main__":
    os.makedirs("out", exist_ok=True)
    with ProcessPoolExecutor(1, reuse="trust") as pool:
        print(*pool.map(work, range(2)))
"""


def test_deleted_output_of_a_subprocess_is_written_again(tmp_path: Path) -> None:
    workdir = MacWorkdir(tmp_path, {"fit.py": WRITES_IN_SUBPROCESS})
    workdir.run_script()
    (workdir / "out/1.txt").unlink()
    workdir.run_script()
    assert (workdir / "out/1.txt").read_text() == "1\n"


MASTER = """
import atexit, ctypes, os
from pyboinc import pyboinc_call, pyboinc_master
from app_types import Input

atexit.register(os.system, "echo done >&2")

def read_in_c():
    libc = ctypes.CDLL(None)
    buffer = ctypes.create_string_buffer(9)
    libc.read(libc.open(b"data.txt", 0), buffer, 8)
    return int(buffer.value)

def read_in_shell():
    return os.waitstatus_to_exitcode(os.system("exit $(cat data.txt)"))

def make_calls():
    print("calls are made")
    for number in range({reader}()):
        pyboinc_call("app_slave.py", Input(number))

squares = []
pyboinc_master(make_calls, squares.append)
print(len(squares))
"""


@pytest.mark.parametrize("reader", ["read_in_c", "read_in_shell"])
def test_master_notices_a_change_to_what_native_code_read(tmp_path: Path, reader: str) -> None:
    workdir = MacWorkdir(tmp_path, {"app_master.py": MASTER.format(reader=reader), "data.txt": "1"})
    first = workdir.run()
    assert (first.stdout, first.stderr.splitlines()[-1]) == ("calls are made\n1\n", "done")
    assert workdir.run().stdout == "1\n"
    (workdir / "data.txt").write_text("2")
    assert workdir.run().stdout == "calls are made\n2\n"


def test_numpy_and_pandas_open_their_files_in_python(tmp_path: Path) -> None:
    """That is why they do not count as native code."""
    script = """
import sys, numpy, pandas
opened = []
sys.addaudithook(lambda event, arguments: event == "open" and opened.append(str(arguments[0])))
for read in (
    lambda: numpy.load("a.npy"),
    lambda: numpy.fromfile("b.csv"),
    lambda: numpy.loadtxt("c.csv"),
    lambda: numpy.memmap("d.csv", mode="r"),
    lambda: numpy.zeros(1).tofile("e.bin"),
    lambda: pandas.read_csv("f.csv"),
):
    read()
print(*sorted({name[-5:] for name in opened if name.endswith((".npy", ".csv", ".bin"))}))
"""
    workdir = MacWorkdir(tmp_path, {"fit.py": script, **{f"{x}.csv": "1\n" for x in "bcd"}})
    numpy.save(workdir / "a.npy", [1])
    pandas.DataFrame({"x": [1]}).to_csv(workdir / "f.csv")
    assert workdir.run_script().stdout == "a.npy b.csv c.csv d.csv e.bin f.csv\n"


# The rules, in this process


class Folder:
    """A job directory in which the test plays both the program and a worker with native code."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.path = path / "job"
        (self.path / ".pyboinc").mkdir(parents=True)
        (self.path / "input.txt").write_text("1")
        (self.path / "fit.py").write_text("")
        monkeypatch.setattr(NATIVE_CODE, "has_loaded_library", lambda: True)
        monkeypatch.setattr(NATIVE_CODE, "has_started_process", lambda: False)
        self.listing = FolderListing(str(self.path))
        self.worker = PollingWatcher(str(self.path), [str(self.path)])

    def call(self, changing: str | None = None) -> tuple[list[str] | None, dict[str, str]]:
        """Play a call during which one file may change; return its writes and its new reads."""
        files = [path for path in self.path.parent.rglob("*") if path.is_file()]
        last_change = max(path.stat().st_ctime_ns for path in files)
        while FileJournal(str(self.path)).touch() <= last_change:
            pass  # until the file system's clock has ticked
        self.worker.begin_call()
        if changing:
            (self.path / changing).write_text("changed")
        written = self.worker.take()
        if written is None:
            return None, {}
        reads = of_kind(self.worker.take_possible_reads(()), ReadKind.PRESENT)
        return [*map(os.path.basename, written)], reads


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    return Folder(tmp_path, monkeypatch)


def test_only_files_that_existed_at_submission_count_as_read(folder: Folder) -> None:
    folder.listing.update([])
    written, reads = folder.call(changing="output.txt")
    assert (written, list(reads)) == (["output.txt"], ["input.txt"])
    assert folder.call() == ([], {})
    folder.listing.update([])
    assert list(folder.call()[1]) == ["output.txt"]


def test_write_is_found_if_the_file_system_clock_lags_behind(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    later = time.time_ns() + 60 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: later)
    monkeypatch.setattr(time, "clock_gettime_ns", lambda _: later)
    assert folder.call(changing="output.txt")[0] == ["output.txt"]


def test_input_that_changes_during_a_call_has_an_unknown_state(folder: Folder) -> None:
    folder.listing.update([])
    assert folder.call(changing="input.txt")[1] == {"input.txt": UNKNOWN}


@pytest.mark.parametrize(("name", "may_grow"), [("run.log", True), ("table.csv", False)])
def test_file_that_the_program_is_writing_counts_as_it_was_at_submission(
    folder: Folder, name: str, may_grow: bool
) -> None:
    with open(folder.path / name, "w"):
        folder.listing.update([])
    written, reads = folder.call(changing=name)
    state = reads[name]
    assert (written, state.startswith("+ 0 ")) == ([], may_grow)
    folder.listing.update([])  # it is closed now, and may be an input of the next calls
    assert folder.call()[1][name] not in (state, UNKNOWN)


def test_directory_among_the_arguments_is_listed_too(folder: Folder, tmp_path: Path) -> None:
    (tmp_path / "mesh.h5").write_text("")
    folder.listing.update([])
    folder.worker.watch(str(tmp_path))
    assert f"{tmp_path}/mesh.h5" in folder.call()[1]


def test_nothing_is_known_in_too_large_a_folder(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(folder_files, "MAX_ENTRIES", 1)
        assert folder.call()[0] is None
        folder.listing.update([])
    folder.listing.update([])
    assert folder.call()[0] is None


def test_nothing_is_known_while_listing_takes_too_much_time(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(polling_watcher, "_FREE_SECONDS", 0)
    monkeypatch.setattr(polling_watcher, "_MAX_SHARE_OF_TIME", 0)
    assert folder.call()[0] == []
    assert folder.call()[0] is None
