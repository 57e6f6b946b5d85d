"""A job of a pool on the oldest Python that a volunteer may have, and on Windows.

Its archive is laid out here as the master packs it, with a script as people write them.
"""

from __future__ import annotations

import pickle
import zipfile
from pathlib import Path

import pytest
from slot_python import PACKAGE, python

from pyboinc import codec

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
    with open("notes/all.txt", "w") as file:
        file.write("done")
    return Square(factor * side ** power), title, settings.scale, size

with Executor() as pool:
    print(*pool.map(area, range(3)))
"""

MANIFEST = {
    "job_directory": "_/_",
    "working_directory": ".",
    "script": "fit.py",
    "package": "",
    "arguments": ["2"],
    "modules": {"settings": "../lib/settings.py"},
    "import_path": [".", "../lib"],
    "packages": ["plotted_by_others"],
    "name": "area",
    "environment": {"TZ": "UTC"},
    "generator_states": {},
    "executable": [],
    "local_files": b"",
    "imports": {},
    "output_folders": ["notes"],
}

SET = {("__main__", "title"): "home", ("settings", "scale"): 7}
"""What the program has set since."""

STATE = b"\x80\x02c__main__\narea\nN\x86" + pickle.dumps(SET, 2)[2:-1] + b"\x86."
"""The function with no initializer, and these variables."""


@pytest.fixture
def slot(tmp_path: Path) -> Path:
    """A slot with an archive, and with three calls for an input."""
    plain = codec.Registry({})
    parts = {
        "about": codec.encode(MANIFEST, "it", plain),
        "state": STATE,
        "things": pickle.dumps((({}, []), {}), 2),
        "files/_/_/fit.py": SCRIPT.encode(),
        "files/_/_/data/factor.txt": b"3",
        "files/_/lib/settings.py": b"scale = size = 1\n",
    }
    for path in PACKAGE.rglob("*.py"):
        name = path.relative_to(PACKAGE).as_posix()
        if name.startswith(("slave/", "codec/")) or "/" not in name:
            parts["library/pyboinc/" + name] = path.read_bytes()
    with zipfile.ZipFile(str(tmp_path / "archive.zip"), "w") as archive:
        for name, data in parts.items():
            archive.writestr(".parts/" + name, data)
        archive.writestr("job.py", (PACKAGE / "slave/calls/begin.py").read_bytes())
    calls = codec.encode((bytes(48), [[1, 2, 6]]), "the calls", plain)
    (tmp_path / "in").write_bytes(calls)
    return tmp_path


def test_pool_job_imports_script_and_runs_calls(slot: Path) -> None:
    """Volunteers: a whole script is imported, as far as that is possible there, and called."""
    ran = python(slot, "-m", "pyboinc.slave.runner", "archive.zip", "job.py")
    assert ran.returncode == 0, ran.stderr
    assert f"wrote {Path('notes/all.txt')}, which stays on the computer that runs it" in ran.stderr
    results, raised = codec.decode((slot / "out").read_bytes(), codec.Registry({}))

    class Square:
        side = 0

    classes = codec.Registry({("__main__", "Square"): Square})
    (one, two, none) = codec.decode(results, classes)
    assert [(each[0].side, *each[1:]) for each in (one, two)] == [
        (3, "home", 7, 1),
        (12, "home", 7, 1),
    ]
    assert none is None
    module, name, arguments, _, text = raised[2]
    (words, square), _ = codec.decode(arguments, classes)
    assert (module, name, words, square.side) == ("builtins", "ValueError", "too large", 6)
    assert 'File "fit.py", line 21, in area' in text


def test_call_with_missing_package_fails_and_names_it(slot: Path) -> None:
    """Volunteers: the job fails, so that another computer may do it, and names the package."""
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
