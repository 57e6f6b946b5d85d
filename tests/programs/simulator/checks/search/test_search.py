"""The search finds bugs that no fixed scenario shows, and quick runs agree with real ones."""

from __future__ import annotations

import re
import shlex
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from pyboinc_simulator.campaign.masters.local_workers import LocalWorkers
from pyboinc_simulator.campaign.quick_project import NeedsRealRun
from pyboinc_simulator.campaign.scenario import Scenario
from pyboinc_simulator.checks import portability, shared_worker
from pyboinc_simulator.checks.running.options import make_campaign
from pyboinc_simulator.checks.running.read_options import read_options
from pyboinc_simulator.fork_pool import start_in_forks
from simulations.planted_bugs import make_program, simulate, write_program

POOL = """\
import os
from concurrent.futures import wait
from pathlib import Path
from pyboinc import Pool, ProcessPoolExecutor
{functions}
if __name__ == "__main__":
    with {pool}() as pool:
        {body}
"""


def pool_program(functions: str, body: str, pool: str = "ProcessPoolExecutor") -> dict[str, str]:
    text = POOL.format(functions=functions, body=body.replace("\n", "\n        "), pool=pool)
    return {"app_master.py": text}


def only_finding(tmp_path: Path, files: dict[str, str], check: str) -> dict[str, Any]:
    """Return the finding of *check*, once its repeat command has shown it again."""
    (finding,) = simulate(write_program(tmp_path, files), "--select", check)["findings"]
    (again,) = simulate(*shlex.split(finding["repeat"])[2:])["findings"]
    assert (again["title"], again["check"], again["severity"]) == (finding["title"], check, "error")
    return finding


ADAPTIVE_MASTER = make_program(
    before="log = open('log.txt', 'a'); failed = []",
    jobs=4,
    handler="print(job.index, output, file=log, flush=True); results[job.index] = output\n"
    "    if job.input == 2: pyboinc_call('app_slave.py', 10 + len(results))",
    more="failed.append",
    end="print(list(results.items()), [each.index for each in failed])",
)

POOL_WITH_FILES = pool_program(
    "def square(n):\n    Path(f'{n}.txt').write_text(str(n))\n    return 1 / n",
    "futures = [pool.submit(square, n) for n in (1, 2, 0, 4)]\n"
    "print([type(f.exception()).__name__ for f in futures], sorted(Path().glob('*.txt')))",
)


@pytest.mark.parametrize("files", [ADAPTIVE_MASTER, POOL_WITH_FILES], ids=["master", "pool"])
def test_quick_run_has_the_answer_of_a_real_one(tmp_path: Path, files: dict[str, str]) -> None:
    scenarios = (
        "results arrive in shuffled order 3",
        "job 1 fails, then job 0 arrives last",
        "job 3 arrives first, then the master is killed after 2 results",
    )
    with closing(make_campaign(read_options(write_program(tmp_path, files), (), ()))) as campaign:
        campaign.baseline()
        for scenario in map(Scenario.parse, scenarios):
            quick = campaign.run_quickly(scenario).answer
            real = campaign.run_scenario(scenario).answer
            assert (quick.printed, quick.files) == (real.printed, real.files), scenario


def test_fork_of_a_campaign_has_the_results_of_its_pools(tmp_path: Path) -> None:
    master = write_program(tmp_path, pool_program("", "print(*pool.map(abs, [-1, -2]))"))
    with closing(make_campaign(read_options(master, (), ()))) as campaign:
        campaign.baseline()
        tasks = [lambda _: campaign.run_quickly(Scenario()).answer.printed]
        with start_in_forks(tasks, 1, campaign.in_a_fork) as results:
            assert dict(results) == {0: ("1 2",)}


def test_quick_run_of_a_pool_computes_no_new_call(tmp_path: Path) -> None:
    body = "has_failed = pool.submit(abs, 0).exception() is not None\n"
    body += "print(pool.submit(abs, 10 + has_failed).result())"
    master = write_program(tmp_path, pool_program("", body))
    with closing(make_campaign(read_options(master, (), ()))) as campaign:
        assert campaign.run_quickly(Scenario()).answer.printed == ("10",)
        with pytest.raises(NeedsRealRun):
            campaign.run_quickly(Scenario.parse("job 0 fails"))


def test_bug_that_needs_a_certain_last_result_is_found(tmp_path: Path) -> None:
    files = make_program(jobs=8, end="print(sum(results.values()) + (list(results)[-1] == 4))")
    assert only_finding(tmp_path, files, "order")["scenario"] == "job 3 arrives last"


def test_bug_that_needs_a_certain_kill_is_found_and_shrunk(tmp_path: Path) -> None:
    handler = """results[job.input] = output
    if len(results) == 7: os.mkdir("busy")
    if len(results) == 8: os.rmdir("busy")"""
    finding = only_finding(tmp_path, make_program(jobs=10, handler=handler), "master-restart")
    assert finding["scenario"] == "the master is killed after 7 results"


def test_failure_of_the_first_job_is_tried(tmp_path: Path) -> None:
    end = "print([output / results[1] for _, output in sorted(results.items())])"
    files = make_program(jobs=6, more="lambda failure: print('lost a job')", end=end)
    assert only_finding(tmp_path, files, "failed-job")["scenario"] == "job 0 fails"


def test_pool_that_overlooks_a_failure_in_its_first_stage_is_found(tmp_path: Path) -> None:
    functions = "def write(n):\n    Path(f'{n}.txt').write_text(str(n))"
    body = "wait([pool.submit(write, n) for n in range(1, 4)])\n"
    body += "total = sum(int(path.read_text()) for path in Path().glob('*.txt'))\n"
    body += "print('total', pool.submit(abs, total).result())"
    finding = only_finding(tmp_path, pool_program(functions, body), "failed-job")
    assert finding["scenario"] == "job 1 fails"


@pytest.mark.parametrize(
    ("trait", "weight"),
    [
        ("another hash seed", "hash('a') % 1000"),
        ("another number of cores", "os.cpu_count() + 100"),
        ("another time zone", "sum(time.localtime(days * 86400).tm_min for days in (10, 200)) + 1"),
        ("another order of files", "len(os.listdir('data')[0])"),
    ],
)
def test_answer_that_depends_on_the_masters_computer_is_found(
    tmp_path: Path, trait: str, weight: str
) -> None:
    # The harmless line must not distract from the bug.
    end = f"print('sum', sum(results.values()) * ({weight}))\nprint(os.cpu_count() - 1, 'workers')"
    files = make_program("output = 1000 * number", jobs=2, end=end) | {"data/a": "", "data/bb": ""}
    finding = only_finding(tmp_path, files, "portability")
    assert finding["scenario"] == f"the master has {trait}"
    assert finding["cause"]


def test_job_that_changes_only_with_a_drawn_hash_seed_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(portability, "_FOREIGN_HOST_DRAWS", 1)
    slave = "output = number * (1 + (int(os.environ['PYTHONHASHSEED']) > 2))"
    finding = only_finding(tmp_path, make_program(slave, jobs=1), "portability")
    assert re.fullmatch(r"job 0 runs on a host with hash seed \d+", finding["scenario"])


def test_program_may_describe_its_computer(tmp_path: Path) -> None:
    end = "print(sum(results.values()), 'by', os.cpu_count() - 1, 'workers', time.ctime(10**9))"
    files = make_program("output = 1000 * number", jobs=2, end=end)
    assert simulate(write_program(tmp_path, files), "--select=portability", "--strict")["passed"]


def test_variable_that_the_master_sets_for_its_slaves_is_found(tmp_path: Path) -> None:
    slave = "output = number * int(os.environ.get('GAIN', 1))"
    files = make_program(slave, before="os.environ['GAIN'] = '3'")
    assert "GAIN" in only_finding(tmp_path, files, "portability")["cause"]


RESERVOIR = """\
saved = pyboinc_load_checkpoint() or {}
level = saved.get("level") or 5
output = saved.get("output", 0)
for step in range(saved.get("step", 0), 30):
    level = 0 if step == 22 else step + 1 + level % 2
    output += level
    pyboinc_save_checkpoint({"step": step + 1, "level": level, "output": output})"""


def test_zero_that_is_taken_for_missing_is_found_at_the_line_that_restores_it(
    tmp_path: Path,
) -> None:
    finding = only_finding(tmp_path, make_program(RESERVOIR), "checkpoint")
    assert finding["location"] == "app_slave.py:6"
    assert finding["fix"] == (
        "Let app_slave.py:6 give `level` the value that it had at the checkpoint"
    )


@pytest.mark.parametrize(("seed", "locations"), [("7", ["app_master.py:7"]), ("n", [])])
def test_pool_whose_calls_share_a_seed_is_found(
    tmp_path: Path, seed: str, locations: list[str]
) -> None:
    functions = (
        f"import random\ndef draw(n):\n    dice = random.Random({seed})\n    return dice.random()"
    )
    files = pool_program(functions, "print(pool.map(draw, range(4)))", "Pool")
    findings = simulate(write_program(tmp_path, files), "--select=baseline")["findings"]
    assert [finding["location"] for finding in findings] == locations


def test_state_that_leaks_only_if_calls_share_a_worker_is_found(tmp_path: Path) -> None:
    functions = "import time\nseen = []\ndef call(n):\n    seen.append(n)\n    time.sleep(0.5)\n"
    functions += "    return sum(seen)"
    files = pool_program(functions, "print(pool.map(call, [1, 2], 1))", "Pool")
    (finding,) = simulate(write_program(tmp_path, files), "--select=baseline")["findings"]
    assert "seen" in finding["cause"]


SETS_A_PRECISION = """\
import decimal
def call(n):
    if n == 4:
        {change}
    return float(decimal.Decimal(1) / {divisor}) if n == 1 else n"""


@pytest.mark.parametrize(
    ("change", "divisor", "cause"),
    [
        ("global DIVISOR; DIVISOR = 7", "DIVISOR", "in the same process, which change DIVISOR"),
        ("decimal.getcontext().prec = 2", "3", "in the same process"),
    ],
    ids=["variable", "state of a library"],
)
def test_state_that_leaks_only_to_an_earlier_call_is_found_and_shrunk(
    tmp_path: Path, change: str, divisor: str, cause: str
) -> None:
    functions = "DIVISOR = 3\n" + SETS_A_PRECISION.format(change=change, divisor=divisor)
    files = pool_program(functions, "print(list(pool.map(call, range(6))))")
    finding = only_finding(tmp_path, files, "baseline")
    assert finding["scenario"] == "calls 4, 1 share a worker"
    assert finding["cause"].endswith(cause)


def test_calls_of_two_functions_share_a_worker_in_the_given_order(tmp_path: Path) -> None:
    functions = "seen = []\ndef first(n):\n    seen.append(n)\n    return len(seen)\n"
    functions += "def second(n):\n    return first(n)"
    body = "futures = [pool.submit(call, 0) for call in (first, first, second, first)]\n"
    body += "print(*(future.result() for future in futures))"
    master = write_program(tmp_path, pool_program(functions, body))
    scenario = Scenario.parse("calls 3, 2, 0 share a worker")
    with closing(make_campaign(read_options(master, (), ()))) as campaign:
        quick = campaign.run_quickly(scenario)
        real = campaign.run_locally(LocalWorkers.ONE, scenario.shared_calls)
    assert quick.answer.printed == real.answer.printed == ("3 1 2 1",)


def test_harmless_cache_and_durations_need_no_further_local_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_worker, "run_serially", None)
    functions = "import random, time\ncache = {}\ndef call(n):\n    began = time.perf_counter()\n"
    functions += (
        "    return cache.setdefault(n % 2, n % 2), random.random(), time.perf_counter() - began"
    )
    files = pool_program(functions, "print(*pool.map(call, range(3)), sep='\\n')")
    report = simulate(write_program(tmp_path, files), "--select=baseline", "--strict")
    assert (report["findings"], report["passed"]) == ([], True)
    assert report["scenarios"] > 2


def test_state_that_leaks_through_a_partial_is_found(tmp_path: Path) -> None:
    functions = "from functools import partial\ndef call(n, seen):\n    seen.append(n)\n"
    functions += "    return sum(seen)"
    files = pool_program(functions, "print(pool.map(partial(call, seen=[]), range(20)))", "Pool")
    (finding,) = simulate(write_program(tmp_path, files), "--select=baseline")["findings"]
    assert "a bound list" in finding["cause"]


def test_variable_that_is_changed_after_its_restoring_gets_no_advice_to_restore_it(
    tmp_path: Path,
) -> None:
    slave = """\
saved = pyboinc_load_checkpoint() or {"step": 0, "items": [1, 2, 3]}
items = saved["items"][:]
items.reverse()
for step in range(saved["step"], 4):
    items.append(items[0] + step)
    pyboinc_save_checkpoint({"step": step + 1, "items": items})
output = items"""
    finding = only_finding(tmp_path, make_program(slave), "checkpoint")
    assert ("`items`" in finding["cause"], finding["fix"]) == (True, "")


def test_second_core_finds_the_same_as_one(tmp_path: Path) -> None:
    files = make_program(jobs=8, end="print(sum(results.values()) + (list(results)[-1] == 4))")
    master = write_program(tmp_path, files)
    one, two = (simulate(master, f"--processes={count}")["findings"] for count in (1, 2))
    assert one == two != []


def test_pass_counts_its_scenarios_and_a_time_budget_buys_more(tmp_path: Path) -> None:
    master = write_program(tmp_path, make_program(jobs=2))
    usual, more = (
        simulate(master, "--select=order", *flags)["scenarios"]
        for flags in ((), ["--time-budget=10"])
    )
    assert 10 < usual <= 22 < more
