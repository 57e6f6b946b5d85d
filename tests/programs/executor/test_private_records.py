"""Tests that other users of the computer cannot read what a pool records about its program."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

PROGRAM = """\
import sys
from pyboinc import Pool

def size(number):
    with open(sys.argv[1]) as file:
        return number * len(file.read())

if __name__ == "__main__":
    with Pool(1) as pool:
        print(pool.map(size, range(2)))
"""


def test_records_of_a_pools_checks_and_files_are_private(tmp_path: Path) -> None:
    """The file ``checked`` has digests of the command line, which may contain a weak password.

    A pool notes in it when recomputing a cached call has confirmed that the cache is still valid.
    The file ``files`` lists the files that the program uses.
    """
    (tmp_path / "fit.py").write_text(PROGRAM)
    (tmp_path / "data.txt").write_text("1")
    subprocess.run([sys.executable, "fit.py", "data.txt"], cwd=tmp_path, check=True, umask=0o022)
    for name in ("checked", "files"):
        assert (tmp_path / ".pyboinc" / name).stat().st_mode & 0o777 == 0o600
