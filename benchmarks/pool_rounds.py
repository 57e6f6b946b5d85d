"""``pyboinc.ProcessPoolExecutor`` beside Python's own pool of processes, with the same program.

    python benchmarks/pool_rounds.py [--rounds 5] [--work 10] [--calls 20000]

Rounds of 40 calls that take no time, as a sampler makes thousands of them, show what a pool costs
by itself; calls of 10 ms, 100 ms and 1 s what it adds to work, and calls that each write a file
what it costs to log their writes.  Both pools start from nothing, in a fresh directory; the
results of PyBOINC's are durable.  The last rows show the cost of a new ``Pool`` in a running
program, and of one ``Pool.map`` over many tiny calls.
"""

from __future__ import annotations

import argparse
import sys
from functools import partial

from measuring import cores, in_turns, median, run

_TIME_LIMIT = 300.0
_OURS = "pyboinc"
_PYTHONS = "python"
_FIRST = 0
_LATER = 1
_MEGABYTES = 2


def seconds_of(
    pool: str, which: int, rounds: int, calls: int, seconds: float, writes: bool
) -> float:
    """Return how long the first round of *calls* takes, or a later one."""
    numbers = map(str, (cores(), rounds, calls, seconds, int(writes)))
    found = run(["calls_of_a_pool.py", pool, *numbers], _TIME_LIMIT)
    return float(found[which])


def measure_maps(pool: str, which: int, pools: int, calls: int) -> float:
    """Return one of the figures that ``maps_of_pools.py`` prints."""
    found = run(["maps_of_pools.py", pool, *map(str, (cores(), pools, calls))], _TIME_LIMIT)
    return float(found[which])


def main() -> int:
    """Measure in turns; print medians and ratios."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=5, help="turns for each (5)")
    parser.add_argument("--work", type=float, default=10, help="processor seconds of calls (10)")
    parser.add_argument("--calls", type=int, default=20_000, help="calls of one Pool.map (20000)")
    given = parser.parse_args()
    kinds: dict[str, tuple[int, int, int, float, bool]] = {
        "first round of 40 tiny calls": (_FIRST, 1, 40, 0.0, False),
        "later round of 40 tiny calls": (_LATER, 12, 40, 0.0, False),
    }
    for name, seconds in (("10 ms", 0.01), ("100 ms", 0.1), ("1 s", 1.0)):
        calls = max(1, round(given.work / seconds))
        kinds[f"calls of {name}"] = (_FIRST, 1, calls, seconds, False)
    kinds["calls of 10 ms, each a file"] = (*kinds["calls of 10 ms"][:4], True)
    rows = {name: (seconds_of, kind) for name, kind in kinds.items()} | {
        "each further pool": (measure_maps, (_LATER, 6, 10)),
        "map of many tiny calls": (measure_maps, (_FIRST, 1, given.calls)),
        "the same, peak memory in MB": (measure_maps, (_MEGABYTES, 1, given.calls)),
    }
    print(f"medians of {given.rounds} interleaved rounds, {cores()} workers; in seconds")
    print(f"{'':28} {'PyBOINC':>8} {'Python':>8}")
    for name, (measure, kind) in rows.items():
        pools = {pool: partial(measure, pool, *kind) for pool in (_OURS, _PYTHONS)}
        found, gone = in_turns(pools, given.rounds)
        if gone:
            print("\n".join(gone.values()))
            return 1
        ours = median(found[_OURS])
        pythons = median(found[_PYTHONS])
        print(f"{name:28} {ours:8.3f} {pythons:8.3f}  {ours / pythons:.2f} x", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
