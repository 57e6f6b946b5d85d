"""Our simulator gives the same figures as ComBoS, an independent simulator of BOINC.

``benchmarks/combos.py`` imitates ComBoS's client, and lists the measured cases by letter, such as
"a" and "b'".  ``benchmarks/README.md`` has the results at full size; the tests here use fewer
hosts.

A case holds ComBoS's figures, such as ``sent``, the number of instances sent.  Throughput is
divided by the hosts' total speed, so that sets of hosts of different sizes can be compared.  A
*message* is a request to the scheduler, and a *result* is an instance.
"""

from __future__ import annotations

import importlib.util
import statistics
import sys
from dataclasses import replace
from typing import Any

import pytest
from pyboinc_simulator.world.world import World
from source import ROOT


def load_benchmark() -> Any:
    """Import ``benchmarks/combos.py``, which is not in a package."""
    spec = importlib.util.spec_from_file_location("combos", ROOT / "benchmarks/combos.py")
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules["combos"] = module  # its dataclasses need to find their module
    spec.loader.exec_module(module)
    return module


combos = load_benchmark()


# The seeds are fixed, because the figures vary a lot by chance with so few hosts.


def test_hundred_host_throughput_matches_combos() -> None:
    case = combos.CASES["a"]
    runs = [combos.run(case, seed)[1] for seed in (1, 2)]
    mean = statistics.mean(figures["sent for each GFLOPS"] for figures in runs)
    assert mean == pytest.approx(case.sent / 100 / combos.MEAN_SPEED, rel=0.10)


def test_small_file_figures_match_combos() -> None:
    case = combos.CASES["b'"]
    world, figures = combos.run(replace(case, hosts=250), 1)
    expected_per_gflops = case.sent / case.hosts / combos.MEAN_SPEED
    assert figures["sent for each GFLOPS"] == pytest.approx(expected_per_gflops, rel=0.13)
    assert figures["messages a result"] == pytest.approx(case.messages / case.sent, rel=0.01)
    assert figures["success"] == pytest.approx(0.95, abs=0.005)
    assert figures["availability"] == pytest.approx(combos.AVAILABILITY, rel=0.06)
    # A result is valid if it is neither an error nor wrong: 0.95 * 0.95 in the long run.
    assert 0.9025 * 0.96 < figures["valid"] < 0.9025
    assert isinstance(world, World) and world.counters.jobs_wrong == 0


def test_saturated_data_server_matches_combos() -> None:
    """Both the number of hosts and the disk's bandwidth are a fiftieth of the measured case."""
    case = combos.CASES["c"]
    _, figures = combos.run(replace(case, hosts=200), 1, disk=combos.DISK / 50)
    assert figures["busy"] > 0.995  # the share of the time in which the data server is busy
    assert figures["sent"] / 200 == pytest.approx(case.sent / case.hosts, rel=0.05)
    assert figures["messages a result"] == pytest.approx(1.940, rel=0.01)
