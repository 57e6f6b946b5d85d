"""Tests what is recorded about a call: its effect, and whether a later edit outdates its result.

A recorder cannot be removed from its process, so one program makes all the calls, each in a fork.
Each has a directory with the files ``in.txt`` and ``data/a``.
"""

import json
import subprocess
import sys
from typing import NamedTuple

import pytest

from pyboinc.executor import effects

pytestmark = pytest.mark.linux


class Row(NamedTuple):
    call: str
    edit: str = ""
    is_outdated: bool = False
    effect: str = ""


ROWS = {
    "size in a listing": Row("list(os.scandir('data'))", "write('data/a', 'longer')", True),
    "date in a listing": Row("os.listdir('data')", "os.utime('data/a', (1, 1))", True),
    "size in a search": Row("glob.glob('data/*')", "write('data/a', 'longer')"),
    "own output in a listing": Row("os.listdir('data'); write('data/a', 'longer')"),
    "source of a warning": Row("warn()", "write('model.py', '')"),
    "source as data": Row("open('model.py').read()", "write('model.py', '')", True),
    "update through one handle": Row("open('in.txt', 'r+').write('2')", effect=effects.UPDATE),
    "library looks for its output": Row("shutil.copy('in.txt', 'out.txt')"),
    "removed input": Row("os.remove('in.txt')", effect=effects.REMOVAL),
    "scratch directory": Row(
        "os.mkdir('s'); os.system('echo > s/out'); open('s/out').read(); shutil.rmtree('s')"
    ),
    "input moved to scratch": Row(
        "os.mkdir('s'); os.rename('in.txt', 's/in'); shutil.rmtree('s')", effect=effects.REMOVAL
    ),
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
    reads, effect, _ = recorder.end_call()
    with recorder.paused():
        assert first_change(reads, os.getcwd(), {}) is None, name
        exec(edit)
        print(json.dumps([name, [bool(first_change(reads, os.getcwd(), {})), effect]]), flush=True)
    os._exit(0)
"""


def test_calls_get_their_dependencies_and_effects(tmp_path):
    command = [sys.executable, "-c", PROGRAM, json.dumps(ROWS)]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    found = dict(map(json.loads, ran.stdout.splitlines()))
    assert found == {name: [row.is_outdated, row.effect] for name, row in ROWS.items()}, ran.stderr
