"""Tests that ``load_results``, ``status`` and ``clean`` know the runs of a job directory."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
from pools import served_pools
from runs.masters import Workdir

import pyboinc

POOL = """
import os, sys, time
from dataclasses import dataclass
from pyboinc import Executor, Pool, ProcessPoolExecutor

@dataclass
class Point:
    x: int

def work(x, factor=1):
    {body}

if __name__ == "__main__":
    numbers = [int(word) for word in sys.argv[1:] if word.isdecimal()]
    with {pool} as pool:
        print({calls})
"""

MASTER = """
import sys
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for word in filter(str.isdecimal, sys.argv[1:]):
        pyboinc_call("app_slave.py", int(word))

outputs = []
pyboinc_master(make_calls, outputs.append)
print(sorted(outputs))
"""

SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output

pyboinc_return_output(pyboinc_get_input() * 10)
"""

LOCAL = "Pool(1)"
ON_HOSTS = "Executor()"


class Study(Workdir):
    """A directory with a master, and with the pool's script ``fit.py``."""

    def write_pool(self, body, pool=LOCAL, calls="list(pool.map(work, numbers))"):
        (self / "fit.py").write_text(POOL.format(body=body, pool=pool, calls=calls))
        self.uses_hosts = pool == ON_HOSTS

    def python(self, *words, code=0, **environ):
        if self.uses_hosts and words[0] == "fit.py":
            return served_pools.run(self, *map(str, words))
        run = self.run(command=[sys.executable, *map(str, words)], environ=environ)
        assert run.code == code, run.stderr
        return run

    def cli(self, *words, code=0):
        return self.python("-m", "pyboinc", *words, code=code)

    def results(self, run=None):
        results = pyboinc.load_results(self.path, run)
        return [(each.input, each.output, each.run and each.run.number) for each in results]


@pytest.fixture
def study(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    study = Study(tmp_path, {"app_master.py": MASTER, "app_slave.py": SLAVE})
    study.write_pool("return x + 1")
    return study


@pytest.mark.parametrize("pool", [LOCAL, ON_HOSTS])
def test_results_of_a_pool_keep_their_origin(study, pool):
    study.write_pool("return x + 1", pool)
    study.python("fit.py", 1, 2)
    study.write_pool("return x + 2", pool)
    study.python("fit.py", 1, 2, 3, "--trust-old-results")
    assert study.results() == [(1, 2, 1), (2, 3, 1), (3, 5, 2)]
    status = study.cli("status").stdout
    assert "trusted" in status and "in run 1: fit.py changed since" in status

    study.python("fit.py", 1, "--fresh")
    assert study.results() == [(1, 3, 3)]
    assert study.results(run=1) == [(1, 2, 1), (2, 3, 1)]
    run = next(pyboinc.load_results(study.path, run=1)).run
    assert run.command == "fit.py 1 2" and "python" in run.packages
    assert "x + 1" in (run.code / "fit.py").read_text()
    with pytest.raises(pyboinc.ConfigurationError, match="there is no run 9"):
        study.results(run=9)


def test_table_has_each_calls_host_and_duration(study):
    pandas = pytest.importorskip("pandas")
    study.write_pool("time.sleep(x / 10)")
    study.python("app_master.py", 1)
    study.python("fit.py", 0, 3)
    table = pandas.DataFrame(result.as_row() for result in pyboinc.load_results(study.path))
    assert list(table.input) == [0, 3] and list(table.run) == [2, 2]
    assert table.duration[0] < 0.3 <= table.duration[1] and all(table.host)
    (of_master,) = pyboinc.load_results(study.path, run=1)
    assert of_master.host and of_master.duration > 0


@pytest.mark.parametrize("pool", ["ProcessPoolExecutor()", ON_HOSTS])
def test_input_has_the_arguments(study, pool):
    pytest.importorskip("numpy")
    calls = "[pool.submit(work, *args, **kwargs).result() for args, kwargs in {}]".format(
        "[((1, 2), {}), ((1,), {'factor': 3}), ((__import__('numpy').ones(10**5),), {})]"
    )
    study.write_pool("return factor", pool, calls)
    study.python("fit.py")
    pair, with_keyword, array = (job_input for job_input, _, _ in study.results())
    assert (pair, with_keyword, array.sum()) == ((1, 2), {0: 1, "factor": 3}, 10**5)


@pytest.mark.parametrize("pool", [LOCAL, ON_HOSTS])
def test_class_of_the_script_loads_once_it_is_imported(study, pool):
    study.write_pool("return Point(x.x + 1)", pool, "list(pool.map(work, [Point(1)]))")
    study.python("fit.py")
    read = "import pyboinc; print([(r.input.x, r.output.x) for r in pyboinc.load_results()])"
    assert "from fit import NAME" in study.python("-c", read, code=1).stderr
    assert study.python("-c", f"from fit import Point; {read}").stdout == "[(1, 2)]\n"


def test_killed_pool_has_the_calls_that_it_finished(study, capfd):
    body = "x == 150 and (os.killpg(int(os.environ['GROUP']), 9), os._exit(1)); return x"
    calls = "pool.map(work, range(200), chunksize=100)"
    study.write_pool(body, calls=calls)
    script = study / "fit.py"
    script.write_text("import os; os.environ['GROUP'] = str(os.getpid())" + script.read_text())
    assert study.run(command=[sys.executable, "fit.py"]).killed
    assert [job_input for job_input, _, _ in study.results()] == list(range(150))
    assert "unfinished" in capfd.readouterr().err
    study.write_pool("return x", calls="pool.map(work, [1])")
    study.python("fit.py")  # this run cancels the open jobs
    assert len(study.results(1)) == 150
    assert "failed" not in capfd.readouterr().err


def test_last_run_is_read_whichever_program_it_is_of(study, capfd):
    study.python("app_master.py", 1)
    study.python("fit.py", 5)
    assert study.results() == [(5, 6, 2)]
    assert "pass run='app_master.py'" in capfd.readouterr().err
    assert study.results("app_master.py") == [(1, 10, 1)]
    assert "no outdated results" in study.cli("clean", "--outdated").stdout


def test_results_of_an_edited_slave_stay_with_their_run(study):
    study.python("app_master.py", 1, 2)
    (study / "app_slave.py").write_text(SLAVE.replace("10", "20"))
    study.python("app_master.py", 1, 2, "--fresh")
    assert study.results() == [(1, 20, 2), (2, 40, 2)]
    assert study.results(run=1) == [(1, 10, 1), (2, 20, 1)]
    assert "results of 2 jobs" in study.cli("clean", "--outdated", "--yes").stdout
    assert study.results(run=1) == []
    assert study.results() == [(1, 20, 2), (2, 40, 2)]


def test_status_lists_the_last_runs_and_their_differences(study):
    (study / "data.csv").write_text("1")
    for _ in range(3):
        study.python("fit.py", 1)
    (study / "data.csv").write_text("2")
    study.write_pool("return x + 2")
    study.python("fit.py", 2, COLOUR="red")

    status = study.cli("status").stdout
    assert "to list 1 earlier run" in status and "run 1 " not in status
    assert "fit.py 2  (finished, 1 job made)" in status
    assert "the present code made the last run's results" in status
    assert "run 1 " in study.cli("status", "--runs").stdout
    last = json.loads(study.cli("status", "--json").stdout)["runs"][-1]
    assert {kind: names for kind, names in last["differences"].items() if names} == {
        "code": ["fit.py"],
        "arguments": ["fit.py 1 -> fit.py 2"],
        "variables": ["COLOUR"],
        "data": ["data.csv"],
    }
    assert "do not differ" in study.cli("status", "--diff", 1, 2).stdout
    assert "diff -r .pyboinc/runs/1/code" in study.cli("status", "--diff", 1, 4).stdout


@pytest.mark.parametrize("flags", [["--outdated"], ["--run", 1]])
def test_master_computes_a_removed_result_again(study, flags):
    study.python("app_master.py", 1, 2)
    study.python("app_master.py", 2, 3)
    assert "results of 1 job," in study.cli("clean", *flags, "--yes").stdout
    assert [output for _, output, _ in study.results()] == [20, 30]
    assert "2 of 2 handled: 2 done" in study.cli("status").stdout

    run = study.python("app_master.py", 1, 2, 3)
    assert run.stdout == "[10, 20, 30]\n" and "damaged" not in run.stderr
    assert study.results()[0] == (1, 10, 3)


def test_removed_result_is_computed_only_when_a_handler_calls_for_it(study):
    handler = "lambda y: outputs.append(y) or y > 10 or pyboinc_call('app_slave.py', y))"
    (study / "app_master.py").write_text(MASTER.replace("outputs.append)", handler))
    study.python("app_master.py", 1, 2)
    study.python("app_master.py", 2)
    assert "results of 2 jobs" in study.cli("clean", "--outdated", "--yes").stdout
    assert "0 retries" in study.python("app_master.py", 2, 3).stderr
    assert "no outdated results" in study.cli("clean", "--outdated").stdout
    assert study.python("app_master.py", 1, 2).stdout == "[10, 20, 100]\n"
    assert study.results() == [(1, 10, 4), (2, 20, 1), (10, 100, 4)]


def test_clean_removes_the_parts_that_only_outdated_results_need(study):
    """The arrays are so large that they are stored as parts, both as arguments and as results."""
    pytest.importorskip("numpy")
    calls = "len(pool.map(work, [__import__('numpy').full(10**5, x) for x in numbers]))"
    study.write_pool("return x + 10", "Pool(1, max_output='100kB')", calls)
    study.python("fit.py", 1, 2)
    study.write_pool("return x + 20", "Pool(1, max_output='100kB')", calls)
    study.python("fit.py", 1, "--fresh")
    assert "to remove 2.4 MB of outdated results" in study.cli("status").stdout
    study.cli("clean", "--outdated", "--yes")
    assert "outdated" not in study.cli("status").stdout
    assert [(x[0], y[0]) for x, y, _ in study.results()] == [(1, 21)]


def test_pool_computes_a_removed_result_again(study):
    study.python("fit.py", 1)
    study.python("fit.py", 2)
    study.cli("clean", "--outdated", "--yes")
    assert study.python("fit.py", 1, 2, "--trust-old-results").stdout == "[2, 3]\n"
    assert sorted(study.results()) == [(1, 2, 3), (2, 3, 2)]


def test_clean_removes_one_run_but_not_the_last(study, capfd):
    for number in (1, 2):
        study.python("fit.py", number)
    study.python("fit.py", 3, "--fresh")
    assert "is the last one" in study.cli("clean", "--run", 3, "--yes", code=2).stderr
    study.cli("clean", "--run", 2, "--yes")
    runs = json.loads(study.cli("status", "--json").stdout)["runs"]
    assert [run["number"] for run in runs] == [1, 3]
    assert study.results(run=1) == [(1, 2, 1)]

    study.cli("clean", "--outdated", "--yes")
    assert study.results(run=1) == []
    assert "1 removed by pyboinc clean" in capfd.readouterr().err
    assert study.results() == [(3, 4, 3)]


@pytest.mark.parametrize("program", ["app_master.py", "fit.py"])
def test_run_mentions_many_outdated_results(study, program):
    limit = "from pyboinc.master import outdated_results; outdated_results._MANY_BYTES = 1"
    (study / program).write_text(limit + (study / program).read_text())
    assert "outdated" not in study.python(program, 1).stderr
    assert "to remove them: pyboinc clean --outdated" in study.python(program, 2, "--fresh").stderr


def test_status_names_the_other_data_of_trusted_results(study):
    study.write_pool("return x")
    (study / "data.csv").write_text("1")
    study.python("fit.py", 1)
    (study / "data.csv").write_text("2")
    study.python("fit.py", 1, "--trust-old-results")
    status = study.cli("status").stdout
    assert "run 1 made the results of 1 job with other data: data.csv" in status
    assert "the present code" not in status
    assert "origin will then be unknown" in study.cli("clean", "--run", 1, "--yes").stdout


def test_commit_is_marked_if_a_tracked_file_was_edited(study):
    study.write_pool("return x")
    git = ["git", "-C", study.path, "-c", "user.name=A", "-c", "user.email=a@example.org"]
    for words in ("init -q", "add fit.py", "commit -q -m First"):
        subprocess.run([*git, *words.split()], check=True)
    commit = subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()
    study.python("fit.py", 1)
    study.write_pool("return -x")
    study.python("fit.py", 1)
    commits = [next(iter(pyboinc.load_results(study.path, run))).run.commit for run in (1, 2)]
    assert commits == [commit, f"{commit}-dirty"]
    assert f"commit {commit[:8]}-dirty)" in study.cli("status").stdout


def test_module_that_only_a_call_imports_is_the_runs_code(study):
    study.write_pool("import helper; return helper.VALUE")
    (study / "helper.py").write_text("VALUE = 1")
    study.python("fit.py", 1)
    (study / "helper.py").write_text("VALUE = 2")
    assert "in run 1: helper.py changed since" in study.cli("status").stdout


def test_script_that_is_edited_before_its_first_call_is_other_code(study):
    edit = "time.sleep(0.02); os.system('echo pass >> fit.py'); numbers = ["
    script = study / "fit.py"
    script.write_text(script.read_text().replace("numbers = [", edit))
    study.python("fit.py", 1)
    assert "in run 1: fit.py changed since" in study.cli("status").stdout
