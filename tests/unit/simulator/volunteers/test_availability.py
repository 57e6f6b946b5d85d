"""When simulated hosts are up (switched on): random models, daily windows and recorded traces.

Statistical tests allow 4.5 standard errors, so a correct one fails about once in 150,000 runs.

``stream(seed, host, UP)`` returns the integer that selects one host's random up- and down-times.
Tests whose models draw nothing pass the arbitrary value 7 instead.  A *trace* is a CSV file of
measured up-times, and a *record* is the part of it for one host.  A record repeats after its
*period*.
"""

from __future__ import annotations

import math
import sys
from itertools import pairwise
from pathlib import Path
from statistics import fmean, stdev

import pytest
from pyboinc_simulator.volunteers import presets
from pyboinc_simulator.volunteers.availability import (
    DAY,
    HOUR,
    AlwaysUp,
    Availability,
    AvailabilityModel,
    DailyWindow,
    HostTrace,
    RandomUpTimes,
)
from pyboinc_simulator.volunteers.draws import UP, stream
from pyboinc_simulator.volunteers.hosts_flag import parse_availability
from pyboinc_simulator.volunteers.traces import read_traces
from simulations.formulas import mean

from pyboinc.config.faults.distributions import constant, exponential
from pyboinc.errors import ConfigurationError

WEEK = 7 * DAY
MODELS: dict[str, AvailabilityModel] = {
    **presets.AVAILABILITY,
    "trace": HostTrace((10.0, 3600.0), (1800.0, 90000.0), 100_000.0),
    "shifted": HostTrace((0.0, 3600.5), (1800.25, 90000.0), 90_000.0, shifted=True),
}


def up_intervals(model: AvailabilityModel, key: int, until: float) -> list[tuple[float, float]]:
    """Return the (start, end) of each up-time directly from *model*, as a reference.

    *key* selects the host's random numbers, and comes from `stream`.
    """
    up_times = []
    start = 0.0
    n = 0
    while start < until:
        end, next_start = model.cycle(key, n, start)
        up_times.append((start, end))
        start = next_start
        n = n + 1
    return up_times


@pytest.mark.parametrize("name", MODELS)
@pytest.mark.parametrize("step", [300.0, 7 * HOUR, 5 * DAY])
def test_queries_match_model_intervals(name: str, step: float, seed: int) -> None:
    model = MODELS[name]
    key = stream(seed, 1, UP)
    ups = up_intervals(model, key, 60 * DAY)
    host = Availability(model, key)
    for i in range(1, min(100, int(40 * DAY / step))):
        now = i * step
        host.advance_to(now)
        uptime = math.fsum(min(end, now) - start for start, end in ups if start < now)
        assert host.uptime == pytest.approx(uptime, abs=1e-6)
        assert host.is_up == any(start <= now < end for start, end in ups)
        later = [max(start, now) for start, end in ups if end > max(start, now)]
        if later:
            assert host.next_up_time() == later[0]
        else:
            assert host.next_up_time() >= 60 * DAY
        wanted = host.uptime + 3 * HOUR
        time = host.time_of_uptime(wanted)
        if time < 60 * DAY:
            assert math.fsum(min(end, time) - start for start, end in ups if start < time) == (
                pytest.approx(wanted, abs=1e-6)
            )


@pytest.mark.parametrize("name", MODELS)
def test_query_frequency_does_not_affect_state(name: str, seed: int) -> None:
    model = MODELS[name]
    often, once = (Availability(model, stream(seed, 2, UP), joins_at=1234.5) for _ in range(2))
    for i in range(1000):
        often.advance_to(1234.5 + i * 1000)
        often.time_of_uptime(often.uptime + i)
        often.next_up_time()
    once.advance_to(1234.5 + 999_000)
    assert (often.uptime, often.is_up, often.next_up_time()) == (
        once.uptime,
        once.is_up,
        once.next_up_time(),
    )


# The known mean share of time that a SETI@home host is up, if it is up when it joins.  The columns
# are the longest down-time in hours, the hours since joining, the share, and its rounding error.
SETI_MEAN_SHARES = [
    (math.inf, 24, 0.616, 0.0005),
    (math.inf, 100, 0.548, 0.0005),
    (math.inf, 168, 0.520, 0.0005),
    (math.inf, 720, 0.434, 0.0005),
    (math.inf, 8760, 0.315, 0.0005),
    (24, 24, 0.62, 0.005),
    (24, 100, 0.65, 0.005),
    (24, 720, 0.70, 0.005),
    (24, 8760, 0.71, 0.005),
    (168, 720, 0.50, 0.01),
    (168, 8760, 0.50, 0.01),
]


@pytest.mark.parametrize(("cap", "hours", "share", "rounding"), SETI_MEAN_SHARES)
def test_seti_uptime_matches_measured_share(
    cap: float, hours: float, share: float, rounding: float, seed: int
) -> None:
    """The tolerance includes 0.01 for the sampling error of the known shares."""
    model = presets.SETI_ALL_IID
    if cap < math.inf:
        model = presets.limit_down_times(model, cap)
    shares = []
    for host in range(50 if hours > 8000 else 300):
        availability = Availability(model, stream(seed, host, UP))
        availability.advance_to(hours * HOUR)
        shares.append(availability.uptime / (hours * HOUR))
    error = stdev(shares) / math.sqrt(len(shares))
    assert fmean(shares) == pytest.approx(share, abs=4.5 * error + rounding + 0.01)


def long_run_share(model: AvailabilityModel) -> float:
    """Return the share of time that a host of this model is up, computed from its parameters."""
    if isinstance(model, DailyWindow):
        return model.hours * model.days / (24 * 7)
    if isinstance(model, RandomUpTimes):
        return mean(model.up) / (mean(model.up) + mean(model.down))
    return 1.0


@pytest.mark.parametrize(
    ("name", "share"),
    [
        ("always", 1.0),
        ("seti-all-iid", 0.246),
        ("seti-cluster-x", 0.567),
        ("atlas-2018", 0.484),
        ("bce-onoff", 0.7),
        ("on-fractions-2006", 0.612),
        ("einstein-2010", 0.35),
        ("daily", 1 / 3),
        ("office", 45 / 168),
    ],
)
def test_preset_uptime_matches_published_share(name: str, share: float) -> None:
    assert long_run_share(presets.AVAILABILITY[name]) == pytest.approx(share, abs=6e-4)


@pytest.mark.parametrize("name", ["seti-cluster-x", "bce-onoff", "einstein-2010", "0.9", "office"])
def test_uptime_converges_to_model_share(name: str, seed: int) -> None:
    model = parse_availability(name)
    shares = []
    has_short_cycles = name == "bce-onoff"  # so that less time suffices, and more would be slow
    for host in range(20 if has_short_cycles else 60):
        availability = Availability(model, stream(seed, host, UP))
        first, last = (WEEK, 2 * WEEK) if has_short_cycles else (10 * WEEK, 30 * WEEK)
        availability.advance_to(first)
        before = availability.uptime
        availability.advance_to(last)
        shares.append((availability.uptime - before) / (last - first))
    error = stdev(shares) / math.sqrt(len(shares))
    assert fmean(shares) == pytest.approx(long_run_share(model), abs=4.5 * error + 1e-3)


def test_a_host_is_up_when_it_joins_and_never_after_it_left() -> None:
    model = RandomUpTimes(constant(2), constant(1))
    host = Availability(model, 7, joins_at=HOUR, leaves_at=5 * HOUR)

    host.advance_to(HOUR)
    assert host.is_up and host.uptime == 0
    assert host.time_of_uptime(2.5 * HOUR) == pytest.approx(4.5 * HOUR, abs=1e-5)
    assert host.time_of_uptime(3.5 * HOUR) == math.inf
    host.advance_to(6 * HOUR)
    assert not host.is_up and host.next_up_time() == math.inf
    assert host.uptime == pytest.approx(3 * HOUR, abs=1e-5)


def test_a_host_that_leaves_while_down_does_not_come_back() -> None:
    host = Availability(RandomUpTimes(constant(2), constant(1)), 7, leaves_at=2.5 * HOUR)
    host.advance_to(2.75 * HOUR)
    assert host.next_up_time() == math.inf
    assert host.uptime == pytest.approx(2 * HOUR, abs=1e-5)


def test_always_up_host_has_full_uptime() -> None:
    host = Availability(AlwaysUp(), 7, joins_at=5)
    host.advance_to(105)
    assert (host.uptime, host.is_up, host.next_up_time()) == (100, True, 105)
    assert host.time_of_uptime(1e7) == 1e7 + 5
    assert host.time_of_uptime(3) == 105, "what is reached already is reached now"


def test_completion_beyond_horizon_is_never() -> None:
    """A time later than ``availability.FOREVER``, which is 34 years, is returned as infinity."""
    host = Availability(RandomUpTimes(constant(1), constant(1)), 7)
    assert host.time_of_uptime(10 * HOUR) == pytest.approx(19 * HOUR, abs=1e-3)
    assert (
        Availability(RandomUpTimes(constant(500), constant(100)), 7).time_of_uptime(1e12)
        == math.inf
    )


def test_duration_of_work_that_pauses_while_down_matches_formula(seed: int) -> None:
    """With exponential up-times, W hours of work take W * (1 + mean down / mean up) on average."""
    model = RandomUpTimes(exponential(2), exponential(3))
    times = [
        Availability(model, stream(seed, host, UP)).time_of_uptime(5 * HOUR) for host in range(4000)
    ]
    error = stdev(times) / math.sqrt(len(times))
    assert fmean(times) == pytest.approx(5 * HOUR * (1 + 3 / 2), abs=4.5 * error)


def test_daily_hosts_have_different_windows(seed: int) -> None:
    opening_times = []
    for number in range(200):
        ups = up_intervals(DailyWindow(8.0), stream(seed, number, UP), 10 * DAY)
        full_windows = [(start, end) for start, end in ups[1:] if end < 10 * DAY]
        assert {end - start for start, end in full_windows} == {8 * HOUR}
        gaps = [after[0] - before[1] for before, after in pairwise(full_windows)]
        assert all(15 * HOUR <= gap <= 17 * HOUR for gap in gaps)
        opening_times.append(full_windows[0][0] % DAY)
    quarters = [sum(q <= time / DAY * 4 < q + 1 for time in opening_times) for q in range(4)]
    assert min(quarters) > 20, "50 are expected in each quarter of the day"


def test_office_hosts_are_up_five_days_a_week(seed: int) -> None:
    ups = up_intervals(DailyWindow(9.0, days=5), stream(seed, 1, UP), 70 * DAY)
    assert 48 <= len([up for up in ups if up[1] > up[0]]) <= 51


@pytest.mark.parametrize(("hours", "days"), [(0, 7), (24, 7), (8, 0), (8, 8)])
def test_invalid_window_is_rejected(hours: float, days: int) -> None:
    with pytest.raises(ConfigurationError, match="give hours above 0 and below 24"):
        DailyWindow(hours, days)


def test_host_state_is_small() -> None:
    host = Availability(presets.SETI_ALL_IID, stream(1, 5, UP))
    host.advance_to(123456.7)
    times = ["up_until", "down_until", "uptime_offset", "_now", "_leaves_at"]
    parts = [*times, "_cycle_number", "_stream"]
    assert sys.getsizeof(host) + sum(sys.getsizeof(getattr(host, part)) for part in parts) <= 300


# ---------------------------------------------------------------- traces


def write_file(path: Path, text: str) -> Path:
    path.write_text(text)
    return path


def test_trace_determines_host_uptime(tmp_path: Path) -> None:
    file = write_file(tmp_path / "t.csv", "host,start,stop\na,10,20\nb,0,50\na,40,60\n\nb,70,100\n")
    traces = read_traces(file)
    host = Availability(traces.of_host(0), 7)
    assert host.next_up_time() == 10
    assert host.time_of_uptime(15) == 45
    assert host.time_of_uptime(30 + 5) == 115, "the record of 100 s begins again"
    host.advance_to(50)
    assert (host.uptime, host.is_up) == (20, True)
    assert Availability(traces.of_host(1), 7).is_up
    assert [record.period for record in traces.traces] == [100, 100]


def test_hosts_sharing_a_record_are_offset(tmp_path: Path) -> None:
    """Nine hosts replay the only record, but they start at different points in it."""
    traces = read_traces(
        write_file(tmp_path / "t.csv", "host,start_hours,stop_hours\na,1,2\na,3,7\n")
    )
    up = {
        Availability(traces.of_host(number), stream(1, number, UP)).next_up_time()
        for number in range(9)
    }
    assert len(up) > 3
    assert max(up) < 7 * HOUR


def test_trace_accepts_extra_columns_and_period(tmp_path: Path) -> None:
    file = write_file(tmp_path / "t.csv", "who,Host,start_days,stop_days\nx,a,0,1\n")
    trace = read_traces(file, period=4 * DAY).of_host(0)
    assert trace.period == 4 * DAY
    assert Availability(trace, 7).time_of_uptime(1.5 * DAY) == 4.5 * DAY


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "there is no up-time in it"),
        ("host,from,to\na,1,2\n", "line 1: 'host,from,to' is not the header"),
        ("Our lab\nhost,start,stop\na,1,2\n", "line 1: 'Our lab' is not the header; begin"),
        ("host;start;stop\na;1;2\n", "line 1: .* separate the columns with commas"),
        ("host,start,stop\n", "there is no up-time in it"),
        ("host,start,stop\na,1,2\na,x,4\n", "line 3: 'x' is neither a number nor a date"),
        ("host,start,stop\na,1\n", "line 2: it has 2 columns, fewer than the header"),
        ("host,start,stop\na\n", "line 2: it has 1 column, fewer than the header"),
        ("host,start,stop\na,5,2\n", "line 2: an up-time from 5 to 2 is impossible"),
        ("host,start,stop\na,-5,2\n", "line 2: an up-time from -5 to 2"),
        ("host,start,stop\na,nan,2\n", "line 2: 'nan' is neither a number"),
        ("host,start,stop\na,1,1e300\n", "line 2: an up-time from 1 to 1e300"),
        ("host,start,stop\na,1,9\nb,1,2\na,8,12\n", "line 4: host a was up until 9 s"),
        ('host,start,stop\na,"1,2\n', "line 2: unexpected end of data; save it as a CSV file"),
        ("host,start,stop\na,0,1,10,5\n", "line 2: it has 5 columns, .* without commas"),
        ("host,start,stop\na,0,1\n,2,3\n", "line 3: it names no host"),
        ("host,start,stop\na,0,1\na\0,2,3\n", "line 3: .* has a control character"),
        ('host,start,stop\na,0,"36,000"\n', "line 2: '36,000' can be 36 or 36000; write"),
        ("host,start,stop\na,01/02/2024,02/02/2024\n", "nor a date of the form 2024-01-31"),
        ("host,start,stop\na,1 Foo 2024,2 Foo 2024\n", "is neither a number nor a date"),
        ("host,start,stop\na,1,2\nb,3,4\nTotal,4,6\n", "line 4: 'Total' looks like a summary"),
        ("host,start,stop\na,1,2\na,3,4\na Total,,6\n", "line 4: 'a Total' looks like a summary"),
        ("host,start,stop\na,1,2\nb,3,9\nTotal,0,7\n", "line 4: 'Total' looks like a summary"),
        ("host,start,stop\na,1,2\nb,3,9\nMean,2,5.5\n", "line 4: 'Mean' looks like a summary"),
        (
            (
                "host,start,stop\na,1700000000,1700030000\nb,1700001000,1700040001\n"
                "Mean,1700000500,1700035001\n"
            ),
            "line 4: 'Mean' looks like a summary",
        ),
        ("host,start,stop\na,45322.625,45323.39\n", "may be the dates of a spreadsheet"),
        ("host,start,stop\na,2024-13-01,2025-01-01\n", "'2024-13-01' is neither a number nor"),
    ],
)
def test_bad_trace_line_is_reported_with_location(tmp_path: Path, text: str, message: str) -> None:
    file = write_file(tmp_path / "trace.csv", text)
    with pytest.raises(ConfigurationError, match=f"trace.csv.*{message}"):
        read_traces(file)


@pytest.mark.parametrize(
    ("rows", "message"),
    [
        ("aB3x,1,5\nAb3x,3,4\nAB3X,3,4", "line 3: the host names 'Ab3x' and 'aB3x' differ only"),
        ("alpha,1,5\nalpha.,6,9\nb,0,9", "line 3: the host names 'alpha.' and 'alpha' differ only"),
        ("a,1,5\na\u200b,6,9\nb,0,9", "line 3: the host names 'a\\u200b' and 'a' differ only"),
        ("a,0,9\nb,0,9\nmean,0,9", "line 4: 'mean' is taken for a host"),
        (
            "a,1700000000,1700030000\nb,1700001000,1700040000\nmean,1700002000,1700050000",
            "line 4: 'mean' is taken for a host",
        ),
        (
            "a,2024-01-13,2024-01-14\nb,2024-01-13,2024-01-15\nsum,2024-01-14,2024-01-16",
            "line 4: 'sum' is taken for a host",
        ),
        ("total,0,5\nsum,1,7\nb,0,12", "line 2: 'total' is taken for a host"),
    ],
)
def test_doubtful_host_name_gets_one_warning(
    tmp_path: Path, rows: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = write_file(tmp_path / "trace.csv", f"host,start,stop\n{rows}\n")
    assert [len(read_traces(file).traces) for _ in range(2)] == [3, 3]
    (warning,) = capsys.readouterr().err.splitlines()
    assert message in warning


@pytest.mark.parametrize(
    "data",
    [
        b"\xef\xbb\xbfhost,start,stop\r\na,0,36000\r\na,40000.5,86400\r\n",
        b"\n Host , Start , Stop ,\na,0,36000,\na,40000.5,86400,\n,,,\n",
        b'host,start,stop\ra,0,36000\ra,"40000,5",86400\r',
        b"host,start,stop\na,1700000000,1700036000\na,1700040000.5,1700086400\n",
        b"host,start,stop\na,1700000000000,1700036000000\na,1700040000500,1700086400000\n",
        b"host,start,stop\na,2024-01-31 08,2024-01-31T18Z\na,2024-01-31 19:06:40.5,2024-02-01 08",
        b"host,start,stop\na,31 Jan 2024,31 Jan 2024 10:00\na,2024-01-31T12:06:40.5+01,1 Feb 2024",
        "host,start,stop\ncaf\u00e9 1,0,36000\ncafe\u0301\u00a01,40000.5,86400\n".encode(),
        b"host,start_hours,stop_hours\na,0,10\na,11.11125,24\n",
        b"Host,Start (hours),Stop (hours)\na,0,10\na,11.11125,24\n",
    ],
)
def test_trace_accepts_spreadsheet_formats(tmp_path: Path, data: bytes) -> None:
    file = tmp_path / "t.csv"
    file.write_bytes(data)

    trace = read_traces(file).of_host(0)

    assert isinstance(trace, HostTrace)
    assert trace.starts == pytest.approx((0, 40_000.5))
    assert (trace.stops, trace.period) == ((36_000, 86_400), 86_400)


def test_binary_or_missing_trace_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "trace.csv"
    file.write_bytes(b"PK\x03\x04\x14\x00\x06\x00\xff\xfe" + 200 * b"\xe9")
    with pytest.raises(ConfigurationError, match="trace.csv, line 1: it is not in UTF-8"):
        read_traces(file)
    with pytest.raises(ConfigurationError, match="none.csv cannot be read: No such file"):
        read_traces(tmp_path / "none.csv")


def test_period_shorter_than_record_is_rejected(tmp_path: Path) -> None:
    file = write_file(tmp_path / "t.csv", "host,start,stop\na,1,200\n")
    with pytest.raises(ConfigurationError, match="period of 100 s ends before the last stop"):
        read_traces(file, period=100)
