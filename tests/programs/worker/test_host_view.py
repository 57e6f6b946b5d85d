"""Tests what a job with a host's view of the files can see, and which paths it may have missed."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from pyboinc.worker.host_view import suspects_in

LOOKS_AROUND = """
import subprocess, sys
from pyboinc.worker.host_view import hide_users_files
if not hide_users_files(sys.argv[1:]):
    sys.exit(77)
for command in sys.stdin:
    print(subprocess.run(command, shell=True, capture_output=True).returncode == 0)
"""

SUCCEEDS = {
    "cat own.txt": True,
    "touch new.txt": True,
    "cat ../link/kept.txt": True,
    "solver": True,
    "python -c 'import pyboinc'": True,
    "touch /tmp/scratch": True,
    "cat ../secret.txt": False,
    "cat $OLDPWD/secret.txt": False,
    "cat $OLDPWD/disk/other.txt": False,
}


@pytest.mark.linux
def test_subprocess_sees_only_the_kept_paths_and_the_installed_software(tmp_path):
    files = ["slot/own.txt", "secret.txt", "disk/other.txt", "disk/a/kept.txt", "tool/share/data"]
    for name in [*files, "tool/bin/solver"]:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"#!/bin/sh\ncat {tmp_path}/tool/share/data")
    (tmp_path / "tool/bin/solver").chmod(0o755)
    (tmp_path / "link").symlink_to("disk/a")
    (tmp_path / "commands").mkdir()
    (tmp_path / "commands/solver").symlink_to(tmp_path / "tool/bin/solver")
    search_path = f"{tmp_path}/commands:{os.path.dirname(sys.executable)}:/usr/bin:/bin"
    ran = subprocess.run(
        [sys.executable, "-c", LOOKS_AROUND, tmp_path / "slot", tmp_path / "link"],
        input="\n".join(SUCCEEDS).replace("$OLDPWD", str(tmp_path)),
        cwd=tmp_path / "slot",
        env={**os.environ, "PATH": search_path},
        capture_output=True,
        text=True,
        check=False,
    )
    if ran.returncode == 77:
        pytest.skip("this system has no user namespaces")
    assert ran.stdout.split() == list(map(str, SUCCEEDS.values())), ran.stderr
    assert (tmp_path / "slot/new.txt").exists()


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("name = 'DISK/survey.h5', errno = 2", "DISK/survey.h5"),
        ("cat: DISK/survey.h5: No such file", "DISK/survey.h5"),
        ('f"DISK/{number}.nc"', "DISK"),
        ("3,DISK/new/out.txt,4", "DISK/new/out.txt"),
        ("https://example.orgDISK/a /usr/share/a /nowhere/a /tmp/none-such ~DISK/a", None),
    ],
)
def test_suspects_are_the_users_paths_with_their_directories(tmp_path, text, path):
    disk = str(tmp_path)
    expected = {path.replace("DISK", disk): disk} if path else {}
    assert suspects_in([text.replace("DISK", disk)]) == expected
