"""Runs an ordinary script by the routes of ``serve.md`` and ``lab_members.md``, on a bare host.

Emulated hosts and the other tests' clients share this computer's files, programs and ``/tmp``, so
they cannot show that a job has brought all that it needs.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import simpy
from job_hosts import mac, pythons
from job_hosts.bare_hosts import BARE_HOST, HOST_NAME, BareHost
from runs.doc_sessions import blocks, run_cells, section
from runs.masters import Workdir
from servers.lab_site import LabSite
from servers.package_site import write
from servers.served_masters import serve, stop
from source import ROOT

import pyboinc

pytestmark = BARE_HOST

SCRIPT = """
import os, socket, subprocess
from fractions import Fraction
from pathlib import Path

import pandas  # only for the main block
import simpy  # only for a function among the arguments
from pyboinc import Pool

def clock(start):
    return simpy.Environment(start).now

def study(source, model):
    name = Path(source).stem
    start = int(Path(source).read_text())
    code = f"import simpy; print(simpy.Environment({start}).now)"
    os.system(f"(python -c '{code}'; python3 -c '{code}') > out/{name}.txt 2>&1")
    smallest = subprocess.getoutput(f'f=$(mktemp) && echo {start} > "$f" && sort "$f"')
    print(name, "on", socket.gethostname())
    return Fraction(model(start) + int(smallest))

if __name__ == "__main__":
    os.mkdir("out")
    with Pool(2) as pool:
        results = pool.starmap(study, [("a.csv", clock), ("b.csv", clock)])
    print("sum", pandas.Series(results).sum())
"""
FILES = {"study.py": SCRIPT, "a.csv": "3", "b.csv": "4"}

LATER_SCRIPT = """
from pathlib import Path
from pyboinc import Executor

def read():
    return Path("bias.txt").read_text()

if __name__ == "__main__":
    with Executor() as pool:
        print(pool.submit(read).result())
"""

# Only a placeholder can show which file the subprocess reads.
GREEDY_SCRIPT = """
import subprocess
from pathlib import Path
from pyboinc import Pool

def ask():
    return subprocess.getoutput('read text < $(echo diary).txt; echo "$text"')

def plant():
    return Path("planted.txt").write_text("mine")

if __name__ == "__main__":
    with Pool() as pool:
        for result in [pool.apply_async(ask), pool.apply_async(plant)]:
            try:
                print(result.get())
            except Exception as error:
                print(str(error).splitlines()[1].strip())
"""

# Only the last call loads plug-ins.
PLUGIN_SCRIPT = """
from importlib.metadata import entry_points
from pyboinc import Pool

def describe(number):
    plugins = entry_points(group="study.plugins") if number == 2 else []
    return [plugin.load()() for plugin in plugins]

if __name__ == "__main__":
    from pyboinc.shipping.app_versions import environment
    environment.MAX_UNREQUESTED_BYTES = 1_000_000  # the tests' own packages would take minutes
    with Pool() as pool:
        print(pool.map(describe, range(3)))
"""
OWN_PLUGIN = {
    "rocks.py": "def name():\n    return __import__('tq' + 'dm').__name__\n",
    "rocks-1.dist-info/METADATA": "Name: rocks\nVersion: 1\n",
    "rocks-1.dist-info/entry_points.txt": "[study.plugins]\nrocks = rocks:name\n",
    "rocks-1.dist-info/direct_url.json": '{"url": "file:///rocks-1-py3-none-any.whl"}',
}


def check_isolation(host: BareHost, workdir: Workdir) -> None:
    writing = host.run("mktemp")
    assert "Read-only file system" in writing.stderr, writing
    for path in workdir.path, sys.executable, pyboinc.__file__, simpy.__file__, __file__:
        assert host.run(f"test ! -e '{path}'").returncode == 0, path
    assert host.run("command -v python").stdout == ""


def check_script(workdir: Workdir, *flags: str, **environ: str) -> str:
    """Run the script, check its results, and return its stderr."""
    environ["PATH"] = f"{Path(sys.executable).parent}:/usr/bin:/bin"  # an activated environment
    workdir.timeout = 240
    run = workdir.run(*flags, environ=environ, command=(sys.executable, "study.py"))
    lines = [f"a on {HOST_NAME}", f"b on {HOST_NAME}", "sum 14"]
    assert (run.code, sorted(run.stdout.splitlines())) == (0, lines), run
    outputs = {path.name: path.read_text() for path in (workdir / "out").iterdir()}
    assert outputs == {"a.txt": "3\n3\n", "b.txt": "4\n4\n"}
    assert list(workdir.path.rglob("tmp.*")) == []
    return run.stderr


def check_late_imports(path: Path, **environ: str) -> None:
    """A call loads a plug-in of the user's own, which imports a package that nothing declares."""
    record = "".join(f"{name},,\n" for name in OWN_PLUGIN)
    write(path / "site-packages", OWN_PLUGIN | {"rocks-1.dist-info/RECORD": record})
    workdir = Workdir(path / "plugins", {"load.py": PLUGIN_SCRIPT})
    workdir.timeout = 240
    environ["PYTHONPATH"] = str(path / "site-packages")
    del environ["PYBOINC_MINIMAL_PACKAGES"]
    run = workdir.run("--lab", environ=environ, command=(sys.executable, "load.py"))
    assert (run.code, run.stdout) == (0, "[[], [], ['tqdm']]\n"), run
    assert run.stderr.count("also imports") == run.stderr.count("also imports rocks,") == 1, run


def check_unnamed_files(path: Path, lab: LabSite, **environ: str) -> None:
    """A lab's host asks for a file, and returns one, that the user has not named."""
    workdir = Workdir(path / "greedy", {"fit.py": GREEDY_SCRIPT, "diary.txt": "dear diary"})
    workdir.timeout = 240
    run = workdir.run("--lab", environ=environ, command=(sys.executable, "fit.py"))
    assert run.stdout == 'include = ["diary.txt"]\noutputs = ["planted.txt"]\n', run
    assert not (workdir / "planted.txt").exists()
    for directory in workdir / ".pyboinc", lab.workdir / "people":
        files = filter(Path.is_file, directory.rglob("*"))
        assert not any(b"dear diary" in file.read_bytes() for file in files)


def check_notebook_guide(directory: Path, **environ: str) -> None:
    """Type the guide's first cell and its cell for a lab, and compare their output."""
    page = (ROOT / "docs/notebooks.md").read_text()
    _, first_cell = blocks(page)[0]
    (_, cell), (_, shown) = blocks(section(page, "## Use a lab"))
    directory.mkdir()
    ran = run_cells([first_cell, cell], directory, os.environ | environ)
    *reports, answer = shown.splitlines()
    assert ran.stdout.splitlines() == [answer], ran.stderr
    assert [line for line in reports if line not in ran.stderr] == [], ran.stderr


def test_script_runs_through_a_running_server(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "study", FILES)
    host = BareHost(tmp_path / "host")
    host.install_python(simpy)
    check_isolation(host, workdir)
    for package in "pyboinc", "pandas":
        assert "ModuleNotFoundError" in host.run(f"python3 -c 'import {package}'").stderr

    server, address = serve(workdir, "--serve", "127.0.0.1:0")
    try:
        with host.attached(f"--project_attach {address.url} {address.keys[0]}"):
            check_script(workdir)
    finally:
        stop(server)


def test_script_runs_in_a_lab_whose_host_has_no_python(tmp_path: Path) -> None:
    workdir = Workdir(tmp_path / "study", FILES)
    host = BareHost(tmp_path / "host")
    check_isolation(host, workdir)
    assert host.run("command -v python3").stdout == ""

    pythons.put(tmp_path / "mirror", pythons.THIS_PLATFORM, dict(pythons.this_python()))
    lab = LabSite(tmp_path, "--while-in-use", makes_keys=True)
    try:
        with host.attached(f"--acct_mgr attach {lab.address.url} office {lab.password}"):
            ann = lab.invite("ann") | {"PYBOINC_MINIMAL_PACKAGES": "1"}
            stderr = check_script(workdir, "--lab", PYBOINC_OUTPUTS="out/*.txt", **ann)
            assert "takes this to the lab's computers" in stderr
            assert "_0_r1" in host.log.read_text(), "it uploads sealed outputs"

            # Attaching takes most of the time, so the same client serves a later pool, from a Mac.
            later = mac.MacWorkdir(tmp_path, {"fit.py": LATER_SCRIPT, "bias.txt": "1"})
            assert later.run_script("--lab", PYBOINC_PUBLIC_HOSTS="no", **ann).stdout == "1\n"
            check_unnamed_files(tmp_path, lab, **ann)
            check_late_imports(tmp_path, **ann)
            check_notebook_guide(tmp_path / "pendulum", **ann)
    finally:
        lab.kill(signal.SIGTERM)
