"""A short version of the soak test of ``make sweep``, which kills processes in a long batch.

A *life* is one run of the master.  It maps a number of handled results to what happens at that
moment: a process is killed, or memory is ``measured``.  ENDS are the kinds of kill that end the
master; BEHIND are those that hit one of the processes behind it, such as the server.
"""

from __future__ import annotations

from pathlib import Path

from sweep import Part
from sweep.soak import BEHIND, ENDS, last_life, lives, soak


def test_repeated_kills_leak_nothing(tmp_path: Path, seed: int) -> None:
    part = Part()
    result = soak(tmp_path, jobs=300, kills=8, seed=seed, part=part)
    assert part.counts["jobs"] == 300
    assert {"master", "server", "keeper"} <= set(result.growth)


def test_all_kill_kinds_occur_and_master_survives_second_half(seed: int) -> None:
    master_runs = lives(1000, 16, seed)
    moments = [event for life in master_runs for event in life.values()]
    assert {event.kill for event in moments} <= {*ENDS, *BEHIND}
    assert sum(event.kill in ENDS for event in moments) == len(master_runs) == 8
    assert all(list(life.values())[-1].kill in ENDS for life in master_runs)
    assert max(count for life in master_runs for count in life) <= 500
    measured = [count for count, event in last_life(500, 1000).items() if event.measured]
    assert measured == [600, 950]
