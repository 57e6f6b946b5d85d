"""Tests that a trial's writes are undone where no overlay protects the user's files."""

from __future__ import annotations

import builtins
import io
import os
import shutil
import subprocess
from contextlib import nullcontext
from pathlib import Path

import pytest

from pyboinc.executor.local import trial_writes
from pyboinc.executor.local.trial_writes import TrialWrites

BEFORE = {"small.txt": "old", "large.raw": "x" * 100}


@pytest.fixture
def try_out(tmp_path, monkeypatch):
    """Return a function that runs a statement as a trial, and returns the files that are left."""
    data = tmp_path / "data"
    data.mkdir()
    for name, text in BEFORE.items():
        (data / name).write_text(text)
    monkeypatch.chdir(data)
    monkeypatch.setattr(trial_writes, "MAX_COPIED_BYTES", 100)
    for module in (builtins, io):
        monkeypatch.setattr(module, "open", open)  # so that it is restored

    def run(statement):
        writes = TrialWrites(str(tmp_path / "slot/originals"), nullcontext)
        writes.install()
        try:
            exec(statement, {"os": os, "shutil": shutil, "subprocess": subprocess, "Path": Path})
        finally:
            writes.undo()
        paths = data.rglob("*")
        return {path.name: path.is_file() and path.read_text() for path in paths}

    return run


@pytest.mark.parametrize(
    "statement",
    [
        "Path('small.txt').write_text('new')",
        "with open('small.txt', 'a') as file: file.write('row')",
        "with open('large.raw', 'a') as file: file.write('row')",
        "os.remove('small.txt')",
        "os.rename('small.txt', 'renamed.txt')",
        "Path('part').write_text('new'); os.replace('part', 'small.txt')",
        "os.makedirs('a/b'); Path('a/b/new.txt').touch()",
        "open('deck', 'a').close(); subprocess.run(['test', '-f', 'deck'], check=True)",
        "os.system('touch -t 209901010000 a'); shutil.copyfile('a', 'b'); os.system('rm a')",
    ],
)
def test_files_are_as_they_were(try_out, statement):
    assert try_out(statement) == BEFORE


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("os.rename('large.raw', 'done')", "large.raw"),
        ("shutil.copyfile('large.raw', 'done'); os.remove('large.raw')", "large.raw"),
        ("shutil.copyfile('small.txt', 'done'); subprocess.run(['rm', 'small.txt'])", "small.txt"),
    ],
)
def test_new_file_stays_if_its_source_cannot_be_restored(try_out, statement, name):
    assert try_out(statement)["done"] == BEFORE[name]
