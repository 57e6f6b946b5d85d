"""Populations of simulated hosts: their random properties, the presets, and ``--hosts`` values.

A population has an array, or *column*, for each property of its hosts.  A *preset* is a named kind
of host, or of *availability*: the times at which a host is up (switched on).  A ``--hosts`` value
has the form ``PRESET/AVAILABILITY@LONGEST_DOWN_TIME:COUNT``, and ``+`` joins several.
"""

from __future__ import annotations

import math
import pickle
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from pyboinc_simulator.volunteers import draws, presets
from pyboinc_simulator.volunteers.availability import DAY, AlwaysUp, DailyWindow, RandomUpTimes
from pyboinc_simulator.volunteers.hosts_flag import read_file, read_hosts
from pyboinc_simulator.volunteers.population import HostGroup, Population

from pyboinc.config.faults.distributions import constant, exponential, parse
from pyboinc.errors import ConfigurationError

COLUMNS = [
    "flops",
    "cores",
    "joins_at",
    "leaves_at",
    "error_rate",
    "wrong_rate",
    "downstream",
    "upstream",
    "latency",
]


def make_varied_group(count: int) -> HostGroup:
    """A group in which everything differs from host to host."""
    return HostGroup(
        count=count,
        speed_gflops=exponential(5),
        cores=presets.weighted_values({4: 0.5, 8: 0.5}),
        availability=presets.SETI_ALL_IID,
        joining_days=parse("uniform:0,30"),
        lifetime_days=parse("weibull:0.58,135"),
        error_rate=parse("uniform:0,0.1"),
        wrong_rate=parse("uniform:0,0.02"),
        downstream=parse("lognormal:14,1"),
        upstream=parse("lognormal:12,1"),
        latency=parse("uniform:0.01,0.2"),
    )


def test_vectorized_draws_match_single_host_draws(seed: int) -> None:
    """A *stream* has the random numbers of one host for one purpose, here its up-times."""
    hosts = np.array([0, 1, 5, 999_999])
    for n in (0, 1, 77):
        vectorized = draws.uniforms(draws.streams(seed, hosts, draws.UP), n).tolist()
        single = [draws.uniform(draws.stream(seed, host, draws.UP), n) for host in hosts.tolist()]
        assert vectorized == single


def test_a_host_is_the_same_in_every_population(seed: int) -> None:
    """Neither adding hosts nor splitting a group may change the first 50 hosts."""
    small = Population([make_varied_group(50)], seed)
    large = Population([make_varied_group(20), make_varied_group(500)], seed)
    for column in COLUMNS:
        assert getattr(large, column)[:50].tolist() == getattr(small, column).tolist(), column
    in_small, in_large = (population.availability(33) for population in (small, large))
    for host in (in_small, in_large):
        host.advance_to(40 * DAY)
    assert in_small.uptime == in_large.uptime


def test_different_seed_gives_different_hosts(seed: int) -> None:
    first, second = (
        Population([make_varied_group(50)], host_seed) for host_seed in (seed, seed + 1)
    )
    assert not set(first.flops.tolist()) & set(second.flops.tolist())


def test_columns_have_their_types_and_units() -> None:
    population = Population(
        [replace(make_varied_group(1000)), replace(presets.HOSTS["reference"], count=1)], 3
    )

    assert population.size == 1001
    for column in COLUMNS:
        values = getattr(population, column)
        assert values.dtype == (np.int32 if column == "cores" else np.float64)
        assert len(values) == 1001
    assert population.flops[:1000].mean() == pytest.approx(5e9, rel=0.15)
    assert set(population.cores.tolist()) == {1, 4, 8}
    assert population.joins_at.max() <= 30 * DAY
    assert (population.leaves_at > population.joins_at).all()
    assert population.leaves_at[1000] == population.downstream[1000] == math.inf
    assert population.flops[1000] == 5e9


def test_a_host_joins_and_leaves_at_its_times() -> None:
    group = HostGroup(count=2, joining_days=constant(2), lifetime_days=constant(3))
    host = Population([group], 1).availability(1)
    assert host.next_up_time() == 2 * DAY
    host.advance_to(9 * DAY)
    assert host.uptime == 3 * DAY and host.next_up_time() == math.inf


def test_empty_or_huge_population_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="there are no hosts"):
        Population([HostGroup(count=0)], 1)
    with pytest.raises(ConfigurationError, match="there are no hosts"):
        Population([], 1)
    with pytest.raises(ConfigurationError, match="too many"):
        Population([HostGroup(count=10**9)], 1)


# ---------------------------------------------------------------- presets

# For each preset: the measured mean GFLOPS of a host (all cores), and the relative error allowed
# for the fitted distribution.
SPEEDS = [
    ("seti-2016-all", 5.92, 0.05),
    ("einstein-2016", 15.32, 0.04),
    ("lhc-2016", 19.14, 0.05),
    ("seti-boss", 40.9, 0.04),
    ("rakesearch", 1 / 0.0534, 0.02),
    ("combos-2016", 5.767, 0.02),
]


@pytest.mark.parametrize(("name", "gflops", "tolerance"), SPEEDS)
def test_preset_speeds_match_measurements(name: str, gflops: float, tolerance: float) -> None:
    population = Population(read_hosts([f"{name}:40000"]), 1)
    assert (population.flops * population.cores).mean() / 1e9 == pytest.approx(gflops, tolerance)


@pytest.mark.parametrize("name", sorted({*presets.HOSTS, *presets.AVAILABILITY} - {"always"}))
def test_presets_cite_source_and_are_serializable(name: str) -> None:
    """The comment above each preset must rate its evidence.

    [V] means verified, [A] taken from an abstract, and [M] from memory or assumed.
    """
    comment = re.search(rf'((?:    #.*\n)+)    "{name}":', Path(presets.__file__).read_text())
    assert comment and re.search(r"\[[VAM]\]", comment[1])
    preset = {**presets.HOSTS, **presets.AVAILABILITY}[name]
    assert pickle.loads(pickle.dumps(preset)) == preset


def test_combos_preset_matches_published_parameters() -> None:
    """ComBoS is another BOINC simulator, whose volunteers this preset reproduces."""
    groups = read_hosts(["combos-2016:20000"])
    population = Population(groups, 1)
    assert population.flops.min() == 0.07e9
    assert population.flops.max() <= 117.71e9
    assert set(population.cores.tolist()) == {1}
    assert groups[0].availability == presets.SETI_ALL_IID


def test_core_counts_follow_preset_distribution() -> None:
    cores = Population(read_hosts(["seti-boss:40000"]), 1).cores
    assert cores.mean() == pytest.approx(9.55, rel=0.01)
    assert (cores == 8).mean() == pytest.approx(0.344, abs=0.012)


# ---------------------------------------------------------------- --hosts values


def test_bare_number_uses_default_preset() -> None:
    assert read_hosts(["200"]) == read_hosts([f"{presets.DEFAULT_HOSTS}:200"])
    assert read_hosts(["1e3"])[0].count == 1000


def test_speed_and_availability_combine() -> None:
    joined = read_hosts(["lhc-2024/always:10+seti-boss/0.5:5", "einstein-2016/daily:7"])

    assert [group.count for group in joined] == [10, 5, 7]
    assert joined[0] == replace(presets.HOSTS["lhc-2024"], count=10, availability=AlwaysUp())
    assert joined[1].availability == RandomUpTimes(exponential(12), exponential(12))
    assert joined[2].availability == DailyWindow(8)
    assert read_hosts(["lhc-2024/always:10", "seti-boss/0.5:5"]) == joined[:2]


def test_down_times_can_be_capped() -> None:
    """``1 - 2**-53`` is the largest float below 1, so that quantile is the longest down-time."""
    for text, hours in [("@24h", 24), ("@2d", 48)]:
        (group,) = read_hosts([f"seti-boss/seti-all-iid{text}:5"])
        assert isinstance(group.availability, RandomUpTimes)
        assert group.availability.down.quantile(1 - 2**-53) == hours
    assert read_hosts(["seti-boss/seti-all-iid@7d:5"]) == read_hosts(["seti-boss:5"])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("0", "there are no hosts; write for example 200"),
        ("seti-boss:0", "there are no hosts"),
        ("-5", "'-5' is not a number of hosts"),
        ("2.5", "'2.5' is not a number of hosts"),
        ("1.000", "--hosts 1.000: '1.000' can be 1 or 1000; write the one that is meant"),
        ("1,000", "'1,000' can be 1 or 1000"),
        ("seti-2016-all:1.000", "'1.000' can be 1 or 1000"),
        ("nan", "no preset of hosts 'nan'"),
        ("1e99", "'1e99' is not a number of hosts; give a whole number up to 10000000"),
        ("seti-boss:many", "'many' is not a number"),
        ("seti-boss", "how many hosts\\? Write seti-boss:1000"),
        ("seti-bos:5", "no preset of hosts 'seti-bos'; did you mean seti-boss\\?"),
        ("xyz:5", "no preset of hosts 'xyz'; choose from seti-2016-all, einstein"),
        ("", "no preset of hosts ''"),
        ("seti-boss:5+", "no preset of hosts ''"),
        ("seti-boss/seti-all-idd:5", "no availability 'seti-all-idd'; did you mean seti-all-iid"),
        ("seti-boss/1.5:5", "availability 1.5: the share of time up must be above 0 and at most 1"),
        ("seti-boss/0:5", "the share of time up must be above 0"),
        ("seti-boss/seti-all-iid@24:5", "@24: give the longest down-time with a unit"),
        ("seti-boss/seti-all-iid@-1h:5", "@-1h: give the longest down-time"),
        ("seti-boss/daily@24h:5", "only random down-times can be limited"),
        ("nowhere.toml", "nowhere.toml: this file cannot be read: No such file"),
    ],
)
def test_invalid_hosts_spec_is_rejected(text: str, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        read_hosts([text])


# ---------------------------------------------------------------- files

FILE_WITH_EVERY_KEY = """
[[hosts]]
count = 900
preset = "seti-2016-all"
availability = "seti-all-iid"
longest_down_hours = 24
lifetime_days = "weibull:0.58,135"
joining_days = "uniform:0,30"
error_rate = "uniform:0,0.2"
wrong_rate = 0.001

[[hosts]]
count = 20
speed_gflops = 4
cores = {8 = 0.75, 16 = 0.25}
up_hours = "exponential:10"
down_hours = 2
downstream = 1e6
upstream = "lognormal:11,1"
latency = 0.05

[[hosts]]
count = 3
daily_hours = 9
days_a_week = 5

[[hosts]]
count = 4
trace = "lab.csv"
trace_period_days = 7
"""


def test_a_file_describes_groups_of_hosts(tmp_path: Path) -> None:
    (tmp_path / "hosts.toml").write_text(FILE_WITH_EVERY_KEY)
    (tmp_path / "lab.csv").write_text("host,start_days,stop_days\na,0,3.5\n")
    groups = read_hosts([str(tmp_path / "hosts.toml")])
    volunteers, cluster, office, lab = groups

    population = Population(groups, 5)
    assert population.size == 927
    assert volunteers.availability == presets.limit_down_times(presets.SETI_ALL_IID, 24)
    assert volunteers.speed_gflops == presets.HOSTS["seti-2016-all"].speed_gflops
    assert population.error_rate[:900].mean() == pytest.approx(0.1, abs=0.01)
    assert set(population.wrong_rate[:900].tolist()) == {0.001}
    assert population.joins_at[:900].max() > 28 * DAY
    assert set(population.cores[900:920].tolist()) == {8, 16}
    assert set(population.flops[900:920].tolist()) == {4e9}
    assert set(population.downstream[900:920].tolist()) == {1e6}
    assert isinstance(cluster.availability, RandomUpTimes)
    assert str(cluster.availability.up) == "exponential:10"
    assert str(cluster.availability.down) == "2"
    assert office.availability == DailyWindow(9, 5)
    assert lab.count == 4
    lab_host = population.availability(925)
    lab_host.advance_to(70 * DAY)
    assert lab_host.uptime == pytest.approx(35 * DAY)


def test_hosts_file_accepts_bom_crlf_and_units(tmp_path: Path) -> None:
    text = (
        '\ufeff[[hosts]]\r\ncount = "1 000"\r\nerror_rate = "5 %"\r\nlifetime_days = "2 weeks"\r\n'
        'downstream = "8 Mbit/s"\r\nlongest_down_hours = "1d"\r\n'
    )
    for name in ("hosts.TOML", "hosts.toml.txt"):
        (tmp_path / name).write_bytes(text.encode())
        (group,) = read_hosts([str(tmp_path / name)])
        assert (group.count, group.error_rate, group.lifetime_days) == (
            1000,
            constant(0.05),
            constant(14),
        )
        assert group.downstream == constant(1e6)
        assert isinstance(group.availability, RandomUpTimes)
        assert group.availability.down.quantile(1 - 2**-53) == 24


def test_longest_down_hours_applies_to_preset(tmp_path: Path) -> None:
    file = tmp_path / "h.toml"
    file.write_text("[[hosts]]\ncount = 3\nlongest_down_hours = 12\n")
    (group,) = read_file(file)
    assert isinstance(group.availability, RandomUpTimes)
    assert group.availability.down.quantile(1 - 2**-53) == 12


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ("preset = 'seti-boss'", "how many hosts\\? Add count = 100"),
        ("count = true", "count: True is not a number of hosts"),
        ("count = -1", "count: -1 is not a number of hosts"),
        ("count = 1.000", "count: 1.0 can be 1 or 1000"),
        ("count = 5\nsped_gflops = 3", "no key 'sped_gflops'; did you mean speed_gflops"),
        ("count = 5\npreset = 'seti-bos'", "no preset of hosts 'seti-bos'; did you mean"),
        ("count = 5\npreset = ['a']", "no preset of hosts"),
        ("count = 5\nspeed_gflops = -1", "speed_gflops = -1 is out of range; give 1e-06 to"),
        ("count = 5\nspeed_gflops = 'normal:1,9'", "speed_gflops = 'normal:1,9' is out of range"),
        ("count = 5\nspeed_gflops = 'fast'", "'fast' is not a number"),
        ("count = 5\nspeed_gflops = [1]", "must be a number, or a distribution"),
        (
            "count = 5\nerror_rate = 1.5",
            "error_rate = 1.5 is out of range; give 0 to 1, a probability",
        ),
        ("count = 5\nlifetime_days = nan", "must be a number"),
        ("count = 5\ncores = {}", "cores = {} is invalid; write for example"),
        ("count = 5\ncores = {four = 1}", "is invalid; write for example"),
        ("count = 5\ncores = {4 = '1,000'}", "'1,000' can be 1 or 1000"),
        ("count = 5\ncores = 0.2", "cores = 0.2 is out of range; give 1 to 4096"),
        ("count = 5\nup_hours = 3", "up_hours requires down_hours"),
        (
            "count = 5\nup_hours = 0\ndown_hours = 0",
            "up_hours = 0 is out of range; give more than 0",
        ),
        ("count = 5\ndown_hours = 3", "down_hours requires up_hours"),
        (
            "count = 5\nup_hours = 3\ndown_hours = 2\ntrace = 'a'",
            "up_hours and trace exclude each other",
        ),
        ("count = 5\navailability = 'never'", "no availability 'never'"),
        ("count = 5\navailability = true", "no availability 'True'"),
        ("count = 5\ndaily_hours = 25", "daily_hours = 25 is out of range"),
        ("count = 5\ndaily_hours = 8\ndays_a_week = 'x'", "days_a_week = 'x' is out of range"),
        ("count = 5\ntrace = 'none.csv'", "none.csv cannot be read"),
        ("count = 5\ntrace_period_days = 1", "trace_period_days requires trace"),
        ("count = 5\nlongest_down_hours = -1", "longest_down_hours = -1 is out of range"),
        ("count = 5\navailability='daily'\nlongest_down_hours = 1", "only random down-times"),
    ],
)
def test_invalid_table_error_names_file_and_key(tmp_path: Path, table: str, message: str) -> None:
    file = tmp_path / "hosts.toml"
    file.write_text(f"[[hosts]]\ncount = 1\n[[hosts]]\n{table}\n")
    with pytest.raises(ConfigurationError, match=r"hosts.toml, \[\[hosts\]\] number 2.*" + message):
        read_file(file)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("count = 5", "no key 'count'; write tables"),
        ("", "there are no hosts in it; write tables"),
        ("hosts = 5", "there are no hosts in it"),
        ("hosts = [5]", "number 1: this is not a table"),
        ("[[hosts", "hosts.toml is not TOML"),
    ],
)
def test_a_file_without_tables_is_refused(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "hosts.toml"
    file.write_text(text)
    with pytest.raises(ConfigurationError, match=message):
        read_file(file)


@pytest.mark.parametrize(
    ("name", "cores", "gflops"),
    [("seti-2016-all", 2.59, 5.92), ("einstein-2016", 4.67, 15.32), ("lhc-2016", 5.67, 19.14)],
)
def test_preset_has_the_cores_and_the_speed_of_its_table(name, cores, gflops):
    population = Population([replace(presets.HOSTS[name], count=20_000)], seed=1)
    assert population.cores.mean() == pytest.approx(cores, rel=0.03)
    assert (population.cores * population.flops).mean() == pytest.approx(gflops * 1e9, rel=0.04)
    assert (population.resource_share < 1).mean() == pytest.approx(0.17, abs=0.01)


@pytest.mark.parametrize("line", ["starts_up = true", "joining_days = 1"])
def test_hosts_that_start_up_or_join_later_are_on_at_first(line, tmp_path):
    (tmp_path / "hosts.toml").write_text(f"[[hosts]]\ncount = 50\n{line}")
    population = Population(read_hosts([str(tmp_path / "hosts.toml")]), seed=1)
    assert all(computer.availability.is_up for computer in population.computers())


@pytest.mark.parametrize(
    "line",
    [
        "starts_up = 1",
        "shared = 2",
        "resource_share = 0",
        "resource_share = 0.5\ncores = 4",
        "other_job_hours = 2\nshared = 0",
        "opening_hour = 8",
        "starts_up = true\ndaily_hours = 8",
    ],
)
def test_invalid_start_or_sharing_is_refused(line, tmp_path):
    (tmp_path / "hosts.toml").write_text(f"[[hosts]]\ncount = 5\n{line}")
    with pytest.raises(ConfigurationError, match=line.split()[0]):
        read_hosts([str(tmp_path / "hosts.toml")])
