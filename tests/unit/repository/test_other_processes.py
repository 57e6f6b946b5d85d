"""Tests ``support/runs/other_processes.py``.  If it found nothing, checks for leaks would pass."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from runs import other_processes
from runs.masters import TIMEOUT, processes_of


def test_process_is_found_by_directory_and_argument_until_it_ends(tmp_path: Path) -> None:
    directory = tmp_path / "a directory"
    argument = tmp_path / "argument"
    directory.mkdir()
    command = ["sh", "-c", "echo ready; read -r nothing", str(argument)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=directory, stdin=pipe, stdout=pipe) as child:
        assert child.stdout.readline() == b"ready\n"
        assert list(processes_of(str(directory))) == [child.pid]
        assert list(processes_of(str(argument))) == [child.pid]
        assert other_processes.parent(child.pid) == os.getpid()
        assert not other_processes.ends_within(child.pid, 0)
        child.kill()
        assert other_processes.ends_within(child.pid, TIMEOUT)
        assert list(processes_of(str(tmp_path))) == []
