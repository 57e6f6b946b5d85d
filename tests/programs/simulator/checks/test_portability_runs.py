"""Simulates jobs that depend on their host's cores, files and programs, and harmless ones.

The quick tests are in ``test_portability.py``.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from pyboinc_simulator.probes.unsent_files import MAX_BYTES
from simulations.planted_bugs import make_program, simulate, write_program

from pyboinc.system.covers import can_cover


def findings_of(tmp_path: Path, files: dict[str, str]) -> list[dict[str, Any]]:
    """Return the findings, except the one that hosts may lack a program."""
    report = simulate(write_program(tmp_path, files), "--select=portability")
    assert report["complete"], report
    return [found for found in report["findings"] if "your programs" not in found["scenario"]]


@pytest.mark.parametrize(
    ("output", "severities"),
    [
        ("128 // cores * cores", ["error"]),
        ("random.Random(cores).random()", ["error"]),
        ("number, cores, time.time() > 0", []),
    ],
)
def test_host_with_other_cores(tmp_path: Path, output: str, severities: list[str]) -> None:
    slave = f"import multiprocessing\ncores = multiprocessing.cpu_count()\noutput = {output}"
    findings = findings_of(tmp_path, make_program(slave))
    assert [finding["severity"] for finding in findings] == severities
    assert all("cpu_count()" in finding["cause"] for finding in findings)


REOPENS_TEMPORARY_FILES = """\
import tempfile
open("harmless.log", "w", encoding="ascii").close()
with tempfile.NamedTemporaryFile(delete=False) as kept, tempfile.NamedTemporaryFile() as file:
    open(kept.name, "rb").close()
    try:
        output = len(open(file.name, "rb").read())
    except OSError:
        output = -1"""


def test_reopened_temporary_file_is_blamed_and_a_harmless_contact_is_not(tmp_path: Path) -> None:
    (finding,) = findings_of(tmp_path, make_program(REOPENS_TEMPORARY_FILES))
    assert (finding["severity"], finding["location"]) == ("error", "app_slave.py:10")
    assert "NamedTemporaryFile" in finding["cause"]


USERS_FILES = {"template/a": "a\n", "template/b": "b\n", "notes": "x", "work/result": "stale"}

COUNTS_LINES = 'output = int(subprocess.check_output("cat template/* | wc -l", shell=True))'


def test_folder_that_a_subprocess_misses_is_named(tmp_path: Path) -> None:
    (finding,) = findings_of(tmp_path, make_program(COUNTS_LINES) | USERS_FILES)
    assert finding["severity"] == "error"
    assert 'include=["template"]' in finding["fix"]


POOL_KEEPS_ITS_OUTPUTS = """\
import os
from pyboinc import ProcessPoolExecutor
def save(number):
    assert not os.path.exists(f"{number}.txt")
    with open(f"{number}.txt", "w") as file:
        print(number, file=file)
if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        list(pool.map(save, [0, 1]))
"""


def test_output_of_the_baseline_is_not_taken_for_an_unsent_file(tmp_path: Path) -> None:
    assert findings_of(tmp_path, {"app_master.py": POOL_KEEPS_ITS_OUTPUTS}) == []


CHANGES_FILES = """\
os.path.exists(str(number))
output = subprocess.check_call("echo > 1; echo > notes; echo > huge", shell=True)"""


def test_subprocess_cannot_change_the_originals(tmp_path: Path) -> None:
    files = USERS_FILES | {"1": "x" * (2 << 20)}
    master = write_program(tmp_path, make_program(CHANGES_FILES) | files)
    with master.with_name("huge").open("wb") as file:
        file.truncate(MAX_BYTES + 1)
    scenario = "--scenario=job 0 runs on a host with all of your files"
    report = simulate(master, "--select=portability", scenario)
    assert report["findings"] == []
    assert "huge: too large to copy" in str(report["checks"])
    assert {name: (master.parent / name).read_text() for name in files} == files


def test_leftover_that_is_in_the_way_of_a_subprocess_is_no_finding(tmp_path: Path) -> None:
    program = make_program('output = subprocess.check_call("mkdir work", shell=True)')
    assert findings_of(tmp_path, program | USERS_FILES) == []


def test_file_without_which_a_job_fails_is_named(tmp_path: Path) -> None:
    slave = 'output = subprocess.check_output("cat template/*", shell=True)'
    master = write_program(tmp_path, make_program(slave, more="lambda _: None") | USERS_FILES)
    scenario = "--scenario=job 0 runs on a host with all of your files"
    finding = simulate(master, "--select=portability", scenario)["findings"][-1]
    assert "depends on template, which" in finding["cause"]


LOOKS_INTO_HOME = """\
import os
from pyboinc import Pool

def has_gain(number):
    return os.path.exists(os.path.expanduser("~/gain.txt"))

if __name__ == "__main__":
    with Pool() as pool:
        print(pool.map(has_gain, range(2)))
"""


def test_missed_file_outside_the_project_is_named_so_that_it_can_be_sent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = tmp_path / "home"
    home.mkdir()
    (home / "gain.txt").write_text("2")
    monkeypatch.setenv("HOME", str(home))
    (finding,) = findings_of(tmp_path, {"app_master.py": LOOKS_INTO_HOME})
    assert finding["cause"].startswith("it looks for ~/gain.txt, which")
    assert finding["fix"].startswith('Give include=["~/gain.txt"] to')
    followed = LOOKS_INTO_HOME.replace("Pool()", 'Pool(include=["~/gain.txt"])')
    assert findings_of(tmp_path, {"app_master.py": followed}) == []


@pytest.mark.linux
@pytest.mark.parametrize("code", ["subprocess.getoutput('cat PATH')", "len('PATH')"])
def test_absolute_path_is_named_only_if_a_subprocess_needs_it(tmp_path: Path, code: str) -> None:
    if not can_cover():
        pytest.skip("this system has no user namespaces")
    path = tmp_path / "disk/survey.txt"
    path.parent.mkdir()
    path.write_text("data")
    findings = findings_of(tmp_path, make_program(f"output = {code}".replace("PATH", str(path))))
    cause = f"it uses {path}, which hosts have only if they share your disk"
    found = [(finding["severity"], finding["cause"]) for finding in findings]
    assert found == [("error", cause)] * ("cat" in code)


EDITABLE_FINDER = """\
import sys
from importlib.machinery import PathFinder

class Finder:
    def find_spec(name, path=None, target=None):
        return PathFinder.find_spec(name, [{root!r}]) if name == "plant" else None

sys.meta_path.append(Finder)
"""


def test_slave_that_imports_an_editable_package_passes_with_a_note(tmp_path: Path) -> None:
    """As for a flat layout, the package is reached by a finder, and is not on ``sys.path``."""
    package = tmp_path / "plant"
    site = tmp_path / "site"
    for directory in package, site:
        directory.mkdir()
    (package / "__init__.py").write_text("PRICE = 3")
    (site / "sitecustomize.py").write_text(EDITABLE_FINDER.format(root=str(tmp_path)))
    program = write_program(tmp_path, make_program("import plant\noutput = number * plant.PRICE"))
    flags = "--select=baseline,portability", "--strict", "--json"

    finished = subprocess.run(
        [sys.executable, "-m", "pyboinc", "simulate", program, *flags],
        env=os.environ | {"PYTHONPATH": str(site)},
        capture_output=True,
        check=True,
    )

    report = json.loads(finished.stdout)
    (note,) = report["notes"]
    assert f"imports {package}, which volunteers have only if it is installed there" in note
    assert "changes without your files" not in str(report["checks"])
