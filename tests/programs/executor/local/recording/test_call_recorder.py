"""Tests what is recorded about a call: whether a later edit changes what it has used.

A recorder cannot be removed from its process, so one program makes all the calls, each in a fork.
Each has a directory with the files ``in.txt`` and ``data/a``.
"""

import json
import subprocess
import sys
from typing import NamedTuple

import pytest

pytestmark = pytest.mark.linux


class Row(NamedTuple):
    call: str
    edit: str = ""
    is_outdated: bool = False


ROWS = {
    "size in a search": Row("glob.glob('data/*')", "write('data/a', 'longer')"),
    "source of a warning": Row("warn()", "write('model.py', '')"),
    "source as data": Row("open('model.py').read()", "write('model.py', '')", True),
    "update through one handle": Row("open('in.txt', 'r+').write('2')"),
    "library looks for its output": Row("shutil.copy('in.txt', 'out.txt')"),
    "removed input": Row("os.remove('in.txt')"),
    "scratch directory": Row(
        "os.mkdir('s'); os.system('echo > s/out'); open('s/out').read(); shutil.rmtree('s')"
    ),
    "input moved to scratch": Row("os.mkdir('s'); os.rename('in.txt', 's/in'); shutil.rmtree('s')"),
    "log among the arguments": Row(
        "recorder.watch_arguments(['run.log']); open('run.log', 'a').write('1')",
        "os.remove('run.log')",
    ),
    "output named like a log": Row("write('water.log', '1')", "write('water.log', '22')", True),
    # Python does not report mknod, which stands for the next holder of the lock.
    "lock taken since": Row(
        "open('a.lock', 'x'); os.remove('a.lock'); os.mknod('a.lock')", "os.remove('a.lock')"
    ),
    "output named like a lock": Row(
        "write('a_lock', '1'); os.remove('a_lock'); write('a_lock', '2')",
        "os.remove('a_lock')",
        True,
    ),
    "source of a hard link": Row(
        "os.link('in.txt', 'b'); open('b').read(); os.remove('b')", "write('in.txt', '22')", True
    ),
    "symbolic link": Row("os.symlink('in.txt', 'link')", "os.remove('link')", True),
}

PROGRAM = """
import glob, json, os, shutil, sys, warnings
from pathlib import Path
from pyboinc.executor.call_reads import first_change
from pyboinc.executor.local.recording.call_recorder import CallRecorder

def write(name, text):
    Path(name).write_text(text)

def warn():
    warnings.showwarning("inexact", UserWarning, os.path.abspath("model.py"), 1)

for name, (call, edit, *_) in json.loads(sys.argv[1]).items():
    if os.fork():
        os.wait()
        continue
    os.makedirs(f"{name}/data")
    os.chdir(name)
    os.mkdir(".pyboinc")
    for file in "in.txt", "data/a", "model.py":
        write(file, "1")
    recorder = CallRecorder(os.getcwd(), None)
    recorder.begin_call([])
    exec(call)
    reads = recorder.end_call()
    with recorder.paused():
        assert first_change(reads, os.getcwd(), {}) is None, name
        exec(edit)
        print(json.dumps([name, bool(first_change(reads, os.getcwd(), {}))]), flush=True)
    os._exit(0)
"""


def test_calls_get_their_dependencies(tmp_path):
    command = [sys.executable, "-c", PROGRAM, json.dumps(ROWS)]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    found = dict(map(json.loads, ran.stdout.splitlines()))
    assert found == {name: row.is_outdated for name, row in ROWS.items()}, ran.stderr
