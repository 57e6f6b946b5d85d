"""Whole simulations of programs that use more of their repository than their own directory."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile

import pytest
from disks.file_trees import read_tree, write_tree
from pyboinc_simulator.repository import mounts, survey
from runs.cli_apps import run_cli

from pyboinc.system.short_paths import MAX_SOCKET_PATH_BYTES

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
pyboinc_return_output(pyboinc_get_input() ** 2)
"""

MASTER = """
import multiprocessing, os, shutil, subprocess, sys
from pathlib import Path
from pyboinc import pyboinc_call, pyboinc_master

ROOT = Path(__file__).resolve().parents[1]
{start}
squares = []

def make_calls():
    for number in range(count):
        pyboinc_call("app_slave.py", number)

def handle_result(output):
    squares.append(output)
    {handler}

pyboinc_master(make_calls, handle_result)
assert sum(squares) == sum(number**2 for number in range(count))  # so the results matter
{end}
"""
COUNT = "count = int(next(Path({}).glob('*.txt'), Path('none')).read_text())"

PACKAGE = """
from pathlib import Path
RESULTS = Path(__file__).resolve().parents[2] / "results"
Path("run.log").write_text("imported")
"""

# As `pip install -e` does it for a package that is not alone in its directory.
EDITABLE_FINDER = """
import sys
from importlib.util import spec_from_file_location

class Finder:
    def find_spec(self, name, path=None, target=None):
        return spec_from_file_location(name, {file!r}) if name == "tides" else None

sys.meta_path.append(Finder())
"""


@pytest.fixture
def project(tmp_path):
    files = {"data/count.txt": "3", "results/sum": "of a week", "scripts/app_slave.py": SLAVE}
    files |= {"src/tides/__init__.py": PACKAGE, "run.log": "of a week"}
    return write_tree(tmp_path / "study", files)


@pytest.fixture
def checkout(project):
    git = "git -c user.name=Ada -c user.email=ada@example.org"
    commands = f"git init -q && git add . && {git} commit -qm Begin && git tag v1"
    subprocess.run(commands, shell=True, cwd=project, check=True)
    return project


@pytest.fixture
def without_namespaces(monkeypatch):
    monkeypatch.setattr(mounts, "can_mount", lambda: False)


def write_master(project, start, end="print(sum(squares))", handler=""):
    program = project / "scripts/app_master.py"
    program.write_text(MASTER.format(start=start, end=end, handler=handler))
    return program


@pytest.fixture
def simulate(project, monkeypatch):
    def simulate(start, end="print(sum(squares))", handler="", select="baseline", directory="."):
        program = write_master(project, start, end, handler)
        monkeypatch.chdir(project / directory)
        return run_cli("simulate", os.path.relpath(program), f"--select={select}", "--json")

    return simulate


def baseline_of(result):
    assert result.exit_code == 0, result.output
    report = json.loads(result.stdout)
    assert report["complete"], report
    return report["answer"], "; ".join(report["checks"][0]["exercised"])


def originals(project):
    files = read_tree(project)
    return {name: files[name] for name in files if not name.startswith("scripts/")}


@pytest.mark.parametrize(
    ("directory", "data", "starts_in"),
    [(".", "'data'", "."), ("scripts", "'..', 'data'", "scripts"), (".", "'../data'", "scripts")],
)
def test_program_starts_in_the_directory_in_which_it_works(
    simulate, project, directory, data, starts_in
):
    end = "(ROOT / 'results/sum').write_text(str(sum(squares))); print(os.getcwd(), sys.argv[0])"
    answer, exercised = baseline_of(simulate(COUNT.format(data), end, directory=directory))
    program = os.path.relpath("scripts/app_master.py", starts_in)
    assert answer == [f"{project / starts_in} {program}"]
    assert exercised == "3 jobs without faults; compares what it printed, ../results/sum"
    assert (project / "results/sum").read_text() == "of a week"


def test_program_that_only_exits_with_an_error_is_tried_in_the_other_directory(simulate):
    baseline_of(simulate("count = 3", "print(count); sys.exit(not Path('results').exists())"))


def test_program_without_a_checkout_starts_in_its_own_directory_if_it_can(simulate):
    assert baseline_of(simulate("count = 3", "print(Path.cwd().name)"))[0] == ["scripts"]


@pytest.mark.parametrize(
    "start",
    [COUNT.format("'data'"), "count = len(open('app_slave.py').read())"],
    ids=["needs the current directory", "needs its own directory"],
)
def test_error_is_that_of_the_directory_in_which_the_program_gets_further(simulate, start):
    result = simulate(f"{start}; 1 / 0")
    assert "ZeroDivisionError" in result.output
    assert "FileNotFoundError" not in result.output


def test_restart_bug_is_found_in_files_of_the_project_and_outside(simulate, tmp_path):
    outside = write_tree(tmp_path / "disk", {"rows": ""}) / "rows"
    handler = f"for name in 'results/rows', '{outside}': print(output, file=open(name, 'a'))"
    result = simulate(COUNT.format("'data'"), handler=handler, select="master-restart")
    (finding,) = json.loads(result.stdout)["findings"]
    assert "../results/rows" in finding["cause"] and str(outside) in finding["cause"]
    assert finding["location"] == "app_master.py:16"
    assert outside.read_text() == ""


@pytest.mark.parametrize("install", ["PYTHONPATH", "finder"])
def test_own_package_git_and_subprocesses_use_the_copy_without_namespaces(
    simulate, checkout, without_namespaces, tmp_path, monkeypatch, install
):
    finder = EDITABLE_FINDER.format(file=str(checkout / "src/tides/__init__.py"))
    site = write_tree(tmp_path / "site-packages", {"sitecustomize.py": finder})
    monkeypatch.setenv("PYTHONPATH", str(site if install == "finder" else checkout / "src"))
    # The simulator's own process imports this file, and its rules.
    (checkout / "scripts/app_types.py").write_text(
        "import tides\ndef validate(output): return True"
    )
    monkeypatch.syspath_prepend(checkout / "src")
    before = originals(checkout)
    start = "from tides import RESULTS; count = 3; shutil.rmtree(RESULTS); RESULTS.mkdir()"
    end = """
subprocess.run(["touch", RESULTS / "sum"], check=True)
subprocess.run([sys.executable, "-c", "import tides, os; os.system(f'touch {tides.RESULTS}/x')"])
print(Path.cwd().name, subprocess.check_output(["git", "describe", "--tags", "--dirty"]).decode())
"""
    answer, exercised = baseline_of(simulate(start, end))
    assert answer[0] == "study v1-dirty"
    assert exercised.endswith("compares what it printed, ../results/sum, ../results/x")
    assert originals(checkout) == before


def test_clean_checkout_is_clean_in_the_copy(simulate, checkout):
    files = [path for path in checkout.rglob("*") if ".git" not in path.parts]
    for path in files:
        os.utime(path, (10**9, 10**9))  # Git reads a file that is as new as its index
    subprocess.run(["git", "update-index", "--refresh"], cwd=checkout, check=True)
    changed = "print(subprocess.getoutput('git diff-index --name-only HEAD').split())"
    end = f"{changed}; Path('run.log').write_text('of a WEEK'); {changed}"
    assert baseline_of(simulate("count = 3", end))[0] == ["[]", "['run.log']"]


# No wrapper sees this path, which the shell puts together.
HIDDEN_WRITE = "os.system('top=/; echo {} > ${{top}}' + {!r})"


@pytest.mark.linux
def test_kernel_gives_a_subprocess_the_copy_at_the_originals_path(simulate, checkout):
    before = originals(checkout)
    end = HIDDEN_WRITE.format("new", str(checkout / "results/sum").lstrip("/"))
    assert baseline_of(simulate("count = 3", end))[1].endswith("compares ../results/sum")
    assert originals(checkout) == before


def test_data_beyond_the_limit_is_read_on_demand(simulate, checkout, monkeypatch):
    write_tree(checkout, {f"data/{number}.csv": str(number) for number in range(200)})
    monkeypatch.setattr(survey, "MAX_FILES", 150)
    start = COUNT.format("'data'") + "; subprocess.run(['cat', 'data/7.csv'], check=True)"
    result = simulate(start, "print(len(os.listdir('data')))")
    assert baseline_of(result)[0] == ["7201"]
    (note,) = json.loads(result.stdout)["notes"]
    assert note.startswith(f"{checkout}/data: beyond the limit of 10,000 files and 1 GB")


def start_command(project, *words, **variables):
    command = [sys.executable, "-m", "pyboinc", "simulate", *words]
    environment = os.environ | {"PYTHONPATH": str(project / "src"), **variables}
    return subprocess.Popen(
        command, cwd=project, env=environment, stdout=subprocess.PIPE, text=True
    )


@pytest.mark.linux
def test_large_repository_is_not_copied_where_the_kernel_helps(checkout):
    with open(checkout / "data/huge.bin", "wb") as file:
        file.truncate(10**12)  # a copy would not be sparse
    write_tree(checkout, {"scripts/pyboinc_checkpoint": "of a real run", "old/a": "", "old/b": ""})
    start = "from tides import RESULTS; count = 3; os.rename('results', 'last'); RESULTS.mkdir()"
    end = """
shutil.rmtree("old")
(RESULTS / "sum").write_text(str(squares[0]))
print(subprocess.check_output("stat -c %s data/huge.bin; git describe --tags", shell=True))
"""
    write_master(checkout, start, end)
    with start_command(checkout, "scripts", "--select=baseline,order,portability", "--json") as run:
        report = json.load(run.stdout)
    assert report["answer"] == [r"b'1000000000000\nv1\n'"]
    assert "../last/sum, ../old/a, ../old/b, ../results/sum" in report["checks"][0]["exercised"][1]
    assert [finding["check"] for finding in report["findings"]] == ["order"]
    assert (checkout / "results/sum").read_text() == "of a week"
    assert sorted(os.listdir(checkout / "old")) == ["a", "b"]
    (checkout / "data/huge.bin").unlink()


def test_killed_simulation_leaves_the_originals(checkout, tmp_path):
    disk = write_tree(tmp_path / "disk", {"results/a": "mine", "table": "mine"})
    os.mkfifo(tmp_path / "at work")
    start = f"""
from tides import RESULTS
count = 3
for directory in RESULTS, "{disk}/results": shutil.rmtree(directory)
Path("{disk}/table").write_text("")
"""
    write_master(checkout, start, handler=f"open('{tmp_path}/at work').read()")
    before = read_tree(checkout), read_tree(disk)
    (tmp_path / "tmp").mkdir()
    with start_command(checkout, "scripts", TMPDIR=str(tmp_path / "tmp")) as simulation:
        with open(tmp_path / "at work", "w"):
            simulation.send_signal(signal.SIGKILL)
            simulation.wait()
        simulation.stdout.read()  # until its fork servers have ended too
    assert (read_tree(checkout), read_tree(disk)) == before


POOL = """
import sys
from pyboinc import ProcessPoolExecutor
from . import RESULTS

def square(number):
    return number * number

def main():
    with ProcessPoolExecutor(2) as pool:
        total = sum(pool.map(square, range(int(sys.argv[1]))))
    (RESULTS / "sum").write_text(str(total))
    print(total)

if __name__ == "__main__":
    main()
"""


@pytest.fixture
def installed(checkout, tmp_path, monkeypatch):
    """The checkout's package, with the console script ``tides``, as after ``pip install -e``."""
    script = f"#!{sys.executable}\nimport sys\nfrom tides.fit import main\nsys.exit(main())\n"
    files = {"tides-1.dist-info/METADATA": "Name: tides\nVersion: 1\n"}
    files["tides-1.dist-info/entry_points.txt"] = "[console_scripts]\ntides = tides.fit:main\n"
    site = write_tree(tmp_path / "site-packages", files | {"bin/tides": script})
    (site / "bin/tides").chmod(0o755)
    write_tree(checkout, {"src/tides/fit.py": POOL})
    monkeypatch.setenv("PATH", f"{site / 'bin'}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("PYTHONPATH", f"{site}{os.pathsep}{checkout / 'src'}")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    for directory in (site, checkout / "src"):
        monkeypatch.syspath_prepend(directory)
    monkeypatch.chdir(checkout)
    return checkout


@pytest.mark.parametrize("words", [["-m", "tides.fit"], ["tides"]], ids=" ".join)
def test_module_and_console_script_start_as_for_their_user(
    installed, pyboinc_simulate, pyboinc_project, words
):
    before = read_tree(installed)
    simulated = pyboinc_simulate(*words, 3, select="baseline")
    assert simulated.repeat.startswith(f"pyboinc simulate {' '.join(words)} ")
    assert simulated.files["results/sum"] == simulated.files["../../results/sum"] == b"5"
    emulated = pyboinc_project.run(*words, 3)
    assert (emulated.stdout, emulated.files["../../results/sum"]) == ("5\n", b"5"), emulated.stderr
    assert read_tree(installed) == before


def test_script_of_the_project_fixture_leaves_its_package_alone(installed, pyboinc_project):
    end = "from tides import RESULTS; (RESULTS / 'sum').write_text('5'); print(sum(squares))"
    run = pyboinc_project.run(write_master(installed, "count = 3", end))
    assert (run.exit_code, run.stdout) == (0, "5\n"), run.stderr
    assert (installed / "results/sum").read_text() == "of a week"


def test_master_can_start_a_manager_in_a_long_temporary_directory(simulate, tmp_path, monkeypatch):
    temporary = tmp_path / ("t" * MAX_SOCKET_PATH_BYTES)
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setattr(tempfile, "tempdir", None)
    manages = "count = 3; manager = multiprocessing.get_context('fork').Manager()"
    (address,), _ = baseline_of(simulate(manages, "print(manager.address)"))
    assert not os.path.lexists(os.path.dirname(address))
