"""Named presets for simulated hosts and their availability, each with its source.

Tags rate the evidence: **[V]** verified in source code or published data, or computed from them;
**[A]** taken from an abstract or excerpt; **[M]** unverified: from memory, or our own
assumption.  No test relies on an [M] value.  ComBoS and BoSS are other BOINC simulators.

``HOSTS["seti-2016-all"]()`` returns a host group (without a count) and ``AVAILABILITY["daily"]()``
an availability model.  A preset's name is its function's name with hyphens.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from pyboinc.faults.distributions import Distribution, constant, exponential, parse
from pyboinc_simulator.volunteers.availability import (
    AlwaysUp,
    AvailabilityModel,
    DailyWindow,
    RandomUpTimes,
)
from pyboinc_simulator.volunteers.population import ONE_CORE, HostGroup

WEEK_HOURS = 168.0

MEAN_CYCLE_HOURS = 24.0
"""The mean length of an up/down cycle, assumed where only the fraction up is known [M]."""


# ---------------------------------------------------------------- availability


def always() -> AlwaysUp:
    """Always up, like a cluster node; the baseline for analytic checks."""
    return AlwaysUp()


def seti_all_iid() -> RandomUpTimes:
    """SETI@home's hosts with random availability: Weibull up, log-normal down (hours) [V].

    Parameters as ComBoS (parameters.xml @1078912) and BoSS (CLIENT_AVAILABILITY_ALL_RANDOM_HOSTS)
    use them [V]; originally Javadi, Kondo, Vincent, Anderson, "Discovering statistical models of
    availability in large distributed systems", TPDS 22(11), 2011, row "all iid hosts" [M].

    Mean up 10.35 h (median 1.17), mean down 31.8 h (median 0.56), so the long-run fraction up is
    0.246.  Hosts are up at first, so it averages 0.616 over the first day, 0.520 over a week,
    0.434 over 30 days and 0.315 over a year.  For long simulations, cap the down-times
    (``seti-all-iid@7d`` gives about 0.50 at any horizon) and model longer absences as a lifetime.
    """
    return RandomUpTimes(parse("weibull:0.393,2.964"), parse("lognormal:-0.586,2.844"))


def seti_cluster_x() -> RandomUpTimes:
    """The well-behaved hosts of SETI@home: up 0.567 of the time [V].

    Gamma up (mean 15.58 h), hyper-exponential down with three phases (mean 11.92 h), as in
    rolan018/combos, parameters.xml [V]; one of Javadi's clusters, x as we don't know which [M].
    """
    down = parse("hyperexponential:0.338,0.029,0.390,30.121,0.272,1.069")
    return RandomUpTimes(parse("gamma:0.357,43.652"), down)


def atlas_2018() -> RandomUpTimes:
    """As seti-all-iid with shorter down-times (sigma 2.444), in ComBoS's later parameters.xml [V].

    Probably a typing error or tuning there [M].
    """
    return RandomUpTimes(parse("weibull:0.393,2.964"), parse("lognormal:-0.586,2.444"))


def bce_onoff() -> RandomUpTimes:
    """BOINC's client emulator: exponential up (mean 1,000 s) and down, up 0.7 of the time [V].

    client/sim_util.cpp RANDOM_PROCESS::init; 0.7 and 1,000 s are from its sample files.
    """
    up = 1000 / 3600
    return RandomUpTimes(exponential(up), exponential(up / 0.7 - up))


def on_fractions_2006() -> AvailabilityModel:
    """SETI@home, 4 to 10 February 2006, more than 330,000 hosts: up 0.612 of the time [A].

    BOINC runs 0.81 of the time and computes for 0.84 of that, at a CPU efficiency of 0.90 (Anderson
    and Fedak, "The computational and storage potential of volunteer computing", CCGrid 2006,
    slides).  Interval lengths are not published; we assume a one-day cycle [M].
    """
    return random_up_times(0.81 * 0.84 * 0.90)


def einstein_2010() -> AvailabilityModel:
    """Einstein@Home's fact sheet of 2010: hosts are active about 0.35 of the time [A].

    108,000 hosts a week gave more than 6 million CPU hours.  We assume a one-day cycle [M].
    """
    return random_up_times(0.35)


def daily() -> DailyWindow:
    """Up for 8 hours a day, at a time that depends on the host and varies by an hour [M].

    Only 21 % (TPDS 2011) to 34 % (MASCOTS 2009) of SETI@home's hosts have random availability [A].
    No parameters are published for the rest; this is the simplest periodic model.
    """
    return DailyWindow(8.0)


def office() -> DailyWindow:
    """Like :func:`daily`, but up for 9 hours on 5 days of the week [M]."""
    return DailyWindow(9.0, days=5)


def random_up_times(up_fraction: float) -> AvailabilityModel:
    """Exponential up- and down-times with the given fraction up and a one-day mean cycle [M]."""
    if up_fraction >= 1:
        return AlwaysUp()
    cycle = MEAN_CYCLE_HOURS
    return RandomUpTimes(exponential(cycle * up_fraction), exponential(cycle * (1 - up_fraction)))


def limit_down_times(model: RandomUpTimes, hours: float) -> RandomUpTimes:
    """Return *model* with its down-times capped at *hours*."""
    return RandomUpTimes(model.up, model.down.clipped(0.0, hours))


# ---------------------------------------------------------------- hosts

# The published speed tables have no failure rates.  Errors: "roughly 5 % of jobs fail or time out"
# (BOINC's wiki, GSoC_13 [V]).  Wrong outputs: our assumption [M].
_ERROR_RATE, _WRONG_RATE = constant(0.05), constant(0.01)


def _volunteers(speed: Distribution, cores: Distribution = ONE_CORE) -> HostGroup:
    """Return hosts of this speed, with seti-all-iid availability capped at a week down."""
    return HostGroup(
        speed_gflops=speed,
        cores=cores,
        availability=limit_down_times(seti_all_iid(), WEEK_HOURS),
        error_rate=_ERROR_RATE,
        wrong_rate=_WRONG_RATE,
    )


def seti_2016_all() -> HostGroup:
    """SETI@home, 29 March 2016, all 3,502,444 hosts: 5.9 GFLOPS, all cores together [V].

    Log-normal fit of the table "count gflops" (ComBoS, Traces/seti/src), within its extremes.
    """
    return _volunteers(parse("lognormal:1.2666,0.9861").clipped(0.07, 158.4))


def einstein_2016() -> HostGroup:
    """Einstein@Home, March 2016, 62,813 hosts: 15.3 GFLOPS, all cores together [V].

    Log-normal fit of ComBoS's Traces/einstein/src; its mean is 2 % above the table's.
    """
    return _volunteers(parse("lognormal:2.3717,0.8699"))


def lhc_2016() -> HostGroup:
    """LHC@home, March 2016, 8,882 hosts: 19.1 GFLOPS, all cores together [V].

    Log-normal fit of ComBoS's Traces/lhc/src; its mean is 3 % above the table's.
    """
    return _volunteers(parse("lognormal:2.7646,0.6537"))


def seti_boss() -> HostGroup:
    """SETI@home, processors of about 2020, 12,316 hosts: 9.55 cores of 4.21 GFLOPS [V].

    BoSS, traces/seti/cpu_list.csv: the speed of a core has a standard deviation of 0.79; its
    correlation with the number of cores (0.16) is left out.  The 6.5 % of hosts whose number
    of cores is not listed here get 18, so that the mean is the table's.
    """
    core_shares = {4: 0.235, 6: 0.053, 8: 0.344, 9: 0.028, 12: 0.149, 16: 0.094, 18: 0.065}
    core_shares |= {23: 0.02, 31: 0.012}
    speed = parse("normal:4.21,0.79").clipped(0.5, 10.0)
    return _volunteers(speed, weighted_values(core_shares))


def lhc_2024() -> HostGroup:
    """LHC@home, 2024, 2,272 hosts: 38.4 cores of 4.48 GFLOPS [V].

    From BoSS, traces/lhc/cpu_list.csv: quantiles of the core count, with the maximum chosen to
    match the table's mean.  The correlation with speed (-0.26) is ignored.
    """
    cores = parse("empirical:0=1,0.05=4,0.25=8,0.5=18,0.75=48,0.95=128,1=192")
    return _volunteers(parse("normal:4.48,1.41").clipped(0.5, 12.0), cores)


def rakesearch() -> HostGroup:
    """RakeSearch, 209 hosts: exponential, 18.7 GFLOPS, all cores together [V].

    The fallback in ComBoS's Traces/boom_host_cpu: rate 0.0534.
    """
    return _volunteers(exponential(1 / 0.0534))


def combos_2016() -> HostGroup:
    """ComBoS's own volunteers, for comparisons with it: as its parameters.xml @1078912 [V].

    Exponential speeds (rate 0.1734) within [0.07, 117.71] GFLOPS, one core; seti-all-iid without
    a cap; 95 % of the results succeed, and 95 % of those are right.
    """
    return HostGroup(
        speed_gflops=exponential(1 / 0.1734).clipped(0.07, 117.71),
        availability=seti_all_iid(),
        error_rate=constant(0.05),
        wrong_rate=constant(0.05),
    )


def reference() -> HostGroup:
    """An ideal host for checks: one core of 5 GFLOPS, always up, never wrong [M]."""
    return HostGroup(speed_gflops=constant(5.0))


def weighted_values(values: dict[int, float]) -> Distribution:
    """Return a discrete distribution from ``{value: weight}``.  Weights need not sum to 1."""
    total = sum(values.values())
    points: list[float] = []
    below = 0.0
    for value in sorted(values):
        upto = below + values[value] / total
        # Quantiles must strictly increase, so leave a gap too small to be drawn in practice.
        points += [below, value, upto - 1e-12, value]
        below = upto
    points[-2] = 1.0
    return Distribution("empirical", tuple(points))


# ---------------------------------------------------------------- by name

_Preset = TypeVar("_Preset")


def _by_name(*functions: Callable[[], _Preset]) -> dict[str, Callable[[], _Preset]]:
    return {function.__name__.replace("_", "-"): function for function in functions}


AVAILABILITY: dict[str, Callable[[], AvailabilityModel]] = _by_name(
    always,
    seti_all_iid,
    seti_cluster_x,
    atlas_2018,
    bce_onoff,
    on_fractions_2006,
    einstein_2010,
    daily,
    office,
)

HOSTS = _by_name(
    seti_2016_all,
    einstein_2016,
    lhc_2016,
    seti_boss,
    lhc_2024,
    rakesearch,
    combos_2016,
    reference,
)

DEFAULT_HOSTS = "seti-2016-all"
