"""Runs masters that read files in every way, and checks what PyBOINC has noticed.

The quick tests are in ``test_listener.py``.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from runs.masters import Workdir

WAYS = {
    "open('a.txt')": "a.txt",
    "open('b.txt', 'r+b')": "b.txt",  # as numpy.memmap does
    "os.listdir(os.open('listed', os.O_RDONLY))": "listed",
    "[*os.fwalk('walked')]": "walked",
    "[*getattr(Path('deep'), 'walk', lambda: os.walk('deep'))()]": "deep",
    "os.stat('x', dir_fd=os.open('asked', os.O_RDONLY))": "asked/x",
    "os.readlink('y', dir_fd=os.open('asked', os.O_RDONLY))": "asked/y",
    "ctypes.CDLL(None).open(b'in_c.txt', 0)\nwith LISTENER.paused(): pass": "in_c.txt",
    "glob.glob('*.csv', root_dir='found [1]')": "found [[]1]/*.csv",
    "[*Path('found [2]').glob('*.csv')]": "found [[]2]/*.csv",
    "exec(open('settings.py').read())": "settings.py",
    "runpy.run_path('more.py')": "more.py",
    "load('plugin.py')": "plugin.py",
    "[*ThreadPoolExecutor(8).map(lambda n: open(f'many/{n}').close(), range(300))]": "many/299",
}
"""Statements that read something, each with the name that must then be recorded.

The read through ``ctypes`` is followed by a pause, because that makes the listener fetch the
kernel's events.  ``[[]`` is how a glob pattern escapes a bracket.
"""

PROGRAM = """
import ctypes, glob, os, runpy
from concurrent.futures import ThreadPoolExecutor
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from pyboinc.reuse.listener import LISTENER, Listener
from pyboinc.reuse.program_reads import PROGRAM_READS, start_recording

def load(name):
    spec = spec_from_file_location("plugin", name)
    spec.loader.exec_module(module_from_spec(spec))

def noted():
    kinds = PROGRAM_READS.names.values()
    return {os.path.relpath(name).removesuffix("/**") for kind in kinds for name in kind}

start_recording()
for way, name in WAYS.items():
    exec(way)
    if name not in noted():
        print(way)
assert len(noted()) >= 300 + len(WAYS) - 1
"""


def test_every_kind_of_read_is_tracked(tmp_path: Path) -> None:
    tmp_path /= ".work"  # the project itself may be in a hidden directory
    (tmp_path / "asked").mkdir(parents=True)
    (tmp_path / "asked" / "y").symlink_to("x")
    for folder in ("listed", "walked", "deep", "found [1]", "found [2]", "many"):
        (tmp_path / folder).mkdir()
    for name in ("a.txt", "b.txt", "settings.py", "more.py", "plugin.py", "asked/x", "in_c.txt"):
        (tmp_path / name).touch()
    for number in range(300):
        (tmp_path / "many" / str(number)).touch()
    program = f"WAYS = {WAYS}\n{PROGRAM}"
    result = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert (result.stdout, result.stderr, result.returncode) == ("", "", 0)


REPORTS_HASHED_FILES = """
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master
from pyboinc.shipping.analysis import content_key, file_digests
read = []
digest = content_key.file_digest
content_key.file_digest = lambda file, name: read.append(file.name) or digest(file, name)
file_digests._RECENT_NANOSECONDS = file_digests._MIN_BYTES_SAVED = 0

def make_calls():
    with open("data") as file:
        pyboinc_call("app_slave.py", int(file.readline()))

pyboinc_master(make_calls, print)
# Files that the terminal's programs have left open to this one lie elsewhere.
print([name for name in read if name.startswith(str(Path.cwd()))])
"""


def test_large_file_is_read_once_across_runs(tmp_path: Path) -> None:
    """Hashing a data set of 100 GB would otherwise take minutes at each start."""
    slave = "import pyboinc\npyboinc.pyboinc_return_output(pyboinc.pyboinc_get_input())"
    workdir = Workdir(
        tmp_path / "job", {"app_master.py": REPORTS_HASHED_FILES, "app_slave.py": slave}
    )
    name = str(workdir / "data")
    (workdir / "data").write_text("1\n")
    assert [workdir.run().stdout for _ in range(2)] == [f"1\n{[name]}\n", "1\n[]\n"]
    (workdir / "data").write_text("1\nand more\n")
    assert workdir.run().stdout == f"1\n{[name]}\n"
    workdir.check()


FLOODS_THE_WATCHER = """
import os
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for number in range(int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) + 1):
        os.close(os.open(str(number % 2), os.O_RDONLY))
    pyboinc_call("app_slave.py", 1)

pyboinc_master(make_calls, print)
"""
"""A master that opens files more often than the kernel's queue of inotify events can hold.

It alternates between two files, because the kernel merges identical consecutive events.
"""


def test_master_warns_that_it_has_missed_events(tmp_path: Path) -> None:
    slave = "from pyboinc import *\npyboinc_return_output(pyboinc_get_input())"
    files = {"app_master.py": FLOODS_THE_WATCHER, "app_slave.py": slave, "0": "", "1": ""}
    run = Workdir(tmp_path, files).run()
    assert (run.code, run.stdout) == (0, "1\n")
    assert run.stderr.count("too large or too busy to watch completely") == 1
