"""Tests a pool's job on the oldest Python that a volunteer may have, and on Windows.

The archive is built by hand, in the layout that an executor uses.  Its script is deliberately
untidy: it imports a missing package, and reads a file that only the user's computer has.
"""

from __future__ import annotations

import sys
import zipfile
from hashlib import sha256
from pathlib import Path

import pytest
from job_hosts.slot_python import python
from pools.pool_slot import MANIFEST, write_archive

from pyboinc import codec
from pyboinc.slave.large_files import LARGE_FILES_MEMBER, LargeFile, to_member

SCRIPT = """
from __future__ import annotations
import sys
import plotted_by_others
import settings
from settings import size
from pyboinc import Executor, pyboinc_fraction_done

with open("only_at_home.txt") as file:
    title = file.read()
colour = plotted_by_others.colours(8)[0]
power = int(sys.argv[1])

class Square:
    def __init__(self, side):
        self.side = side

def area(side, name="data/factor.txt"):
    pyboinc_fraction_done(0.5)
    if side > 5:
        raise ValueError("too large", Square(side))
    with open(name) as file:
        factor = int(file.read())
    with open("all.txt", "w") as file:
        file.write("done")
    return Square(factor * side ** power), title, settings.scale, size

with Executor() as pool:
    print(*pool.map(area, range(3)))
"""


@pytest.fixture
def slot(tmp_path: Path) -> Path:
    """A slot with the archive, and with an input of three calls."""
    plain = codec.Registry({})
    write_archive(tmp_path, SCRIPT, MANIFEST)
    # The input has a key of 16 bytes for each call, and then the calls' arguments.
    calls = codec.encode((bytes(48), [[1, 2, 6]]), "the calls", plain)
    (tmp_path / "in").write_bytes(calls)
    return tmp_path


def test_pool_job_imports_script_and_runs_calls(slot: Path) -> None:
    ran = python(slot, "-m", "pyboinc.slave.runner", "archive.zip", "job.py")
    assert ran.returncode == 0, ran.stderr
    assert "wrote all.txt, which stays on the computer that runs it" in ran.stderr
    results, exceptions = codec.decode((slot / "out").read_bytes(), codec.Registry({}))

    class Square:
        side = 0

    classes = codec.Registry({("__main__", "Square"): Square})
    (first, second, third) = codec.decode(results, classes)
    assert [(result[0].side, *result[1:]) for result in (first, second)] == [
        (3, "home", 7, 1),
        (12, "home", 7, 1),
    ]
    assert third is None
    module, name, arguments, _, text = exceptions[2]
    (message, square), _ = codec.decode(arguments, classes)
    assert (module, name, message, square.side) == ("builtins", "ValueError", "too large", 6)
    assert 'File "fit.py", line 21, in area' in text


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such modes")
def test_large_file_keeps_the_mode_that_the_host_gave_it(slot: Path) -> None:
    """Other jobs share it, and on macOS it may belong to another user."""
    content = bytes(2 << 20)
    file = LargeFile(
        ".parts/files/_/_/solve", sha256(content).hexdigest(), len(content), True, False
    )
    stored = slot / "large" / file.stored_name
    stored.parent.mkdir()
    stored.write_bytes(content)
    manifest = {**MANIFEST, "executable": ["_/_/solve"]}
    (slot / "archives").mkdir()
    with zipfile.ZipFile(str(slot / "archive.zip")) as archive:
        files = {name: archive.read(name) for name in archive.namelist()}
    files[".parts/about"] = codec.encode(manifest, "it", codec.Registry({}))
    files[LARGE_FILES_MEMBER] = to_member([file])
    with zipfile.ZipFile(str(slot / "archives/a.zip"), "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    ran = python(slot, "-m", "pyboinc.slave.runner", "archives/a.zip", "job.py")
    assert ran.returncode == 0, ran.stderr
    assert stored.stat().st_mode & 0o322 == 0o100


def test_call_with_missing_package_fails_and_names_it(slot: Path) -> None:
    """The whole job fails, so that another computer can try it."""
    with zipfile.ZipFile(str(slot / "archive.zip")) as archive:
        files = {name: archive.read(name) for name in archive.namelist()}
    script = SCRIPT.replace("    pyboinc_fraction_done(0.5)", "    plotted_by_others.show(side)")
    files[".parts/files/_/_/fit.py"] = script.encode()
    with zipfile.ZipFile(str(slot / "archive.zip"), "w") as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    ran = python(slot, "-m", "pyboinc.slave.runner", "archive.zip", "job.py")
    assert ran.returncode == 1
    assert "ModuleNotFoundError: No module named 'plotted_by_others'" in ran.stderr
