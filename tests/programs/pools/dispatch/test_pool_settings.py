"""Tests that a pool may have other settings than the program's pools that have ended.

Each call returns its input and the number of the run that has computed it.  The pool cannot see
that number, because ``os.access`` is not observed.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from runs.masters import Workdir

from pyboinc import Pool, ProcessPoolExecutor
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.jobdir import JobDirectory

HEADER = """
import os, signal, sys
from pyboinc import ProcessPoolExecutor

def run_number():
    return sum(os.access(f"../run{n}", os.F_OK) for n in range(9))

def stamp(letter):
    return f"{letter}{run_number()}"

def run(letters, **settings):
    with ProcessPoolExecutor(1, **settings) as pool:
        print(*pool.map(stamp, letters, chunksize=2), end=" ", flush=True)

for step in sys.argv[1:]:
    exec(step)
"""


class Program:
    def __init__(self, path: Path, is_notebook: bool = False) -> None:
        self.workdir = Workdir(path / "job", {"fit.py": HEADER})
        as_notebook = ["-c", f"import sys; sys.ps1 = '>>> '{HEADER}"]
        self._command = [sys.executable, *(as_notebook if is_notebook else ["fit.py"])]
        self._runs = 0

    def run(self, *steps: str) -> str:
        self._runs += 1
        (self.workdir.path.parent / f"run{self._runs}").touch()
        ran = self.workdir.run(command=[*self._command, *steps])
        assert ran.code == 0 or ran.killed, ran
        return ran.stdout.strip()


def test_each_pool_has_its_own_rule_of_reuse_and_a_killed_run_resumes(tmp_path: Path) -> None:
    program = Program(tmp_path)
    kill = "run_number() == 1 and os.kill(os.getpid(), signal.SIGKILL)"
    steps = "run('ab', reuse='trust')", "run('cd', reuse='resume')", kill, "run('e')"
    assert program.run(*steps) == "a1 b1 c1 d1"
    assert program.run(*steps) == "a1 b1 c1 d1 e2"
    assert program.run(*steps) == "a1 b1 c3 d3 e3"
    directory = JobDirectory(program.workdir.path, read_only=True)
    assert len(directory.program) == 3
    directory.close()


def test_fresh_pool_of_a_script_spares_the_earlier_pools(tmp_path: Path) -> None:
    program = Program(tmp_path)
    steps = "run('ab', reuse='trust')", "run('cd', reuse='trust', fresh=run_number() == 2)"
    assert program.run(*steps) == "a1 b1 c1 d1"
    assert program.run(*steps) == "a1 b1 c2 d2"
    assert program.run(*steps) == "a1 b1 c2 d2"


def test_fresh_pool_of_a_notebook_replaces_results_that_were_just_reused(tmp_path: Path) -> None:
    program = Program(tmp_path, is_notebook=True)
    steps = "run('ab', reuse='trust')", "run_number() == 2 and run('ab', fresh=True)"
    assert program.run(*steps) == "a1 b1"
    assert program.run(*steps) == "a1 b1 a2 b2"
    assert program.run(*steps) == "a2 b2"


def test_other_backend_needs_its_own_directory(tmp_path: Path) -> None:
    steps = "run('a')", "run('b', backend='simulated')"
    ran = Program(tmp_path).workdir.run(command=[sys.executable, "fit.py", *steps])
    assert (ran.code, ran.stdout) == (2, "a0 ")
    assert "belong to the backend 'local'; give this pool that backend, or a dir" in ran.stderr


@pytest.mark.filterwarnings("ignore:unclosed running multiprocessing pool")
@pytest.mark.parametrize("pool_class", [Pool, ProcessPoolExecutor])
def test_other_settings_are_refused_only_while_a_pool_is_open(tmp_path: Path, pool_class) -> None:
    with pool_class(directory=tmp_path), pytest.raises(ConfigurationError, match="is still open"):
        pool_class(directory=tmp_path, quorum=2)
    pool_class(directory=tmp_path, quorum=2)  # it ends by being garbage collected
    with pool_class(directory=tmp_path, quorum=3):
        pass


SERVED = {"serve": "127.0.0.1:0"}


@pytest.mark.parametrize(
    ("earlier", "later", "notes"),
    [
        (SERVED, {}, 1),
        (SERVED, {"max_workers": 2}, 1),
        ({"lab": True}, {}, 1),
        (SERVED, SERVED, 0),
        (SERVED, {"quorum": 2}, 0),
        ({"lab": False, "quorum": 2}, {}, 0),
        ({"backend": "local"}, {}, 0),
    ],
)
def test_script_is_told_once_that_pools_keep_earlier_hosts(tmp_path, capsys, earlier, later, notes):
    for settings in (earlier, later, later):
        ProcessPoolExecutor(directory=tmp_path, **settings).shutdown()
    name, value = next(iter(earlier.items()))
    assert capsys.readouterr().err.count(f"keeps {name}={value!r} from") == notes
