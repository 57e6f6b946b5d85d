"""Tests that the progress which slaves report shows in the progress bar and in ``pyboinc status``.

A slave writes two numbers into a file in its slot: its fraction done, and how much that grows per
second.  ``Counts`` has the sums of these over the running jobs, as ``partial`` and ``pace``.

``SentInstance(job ID, time sent, slot)`` describes an instance, and ``Counts(10, 6, 4)`` is a batch
of 10 jobs, with 6 queued and 4 running.  The fake ``Clock`` starts at 1000 seconds.
"""

from __future__ import annotations

import io
import os
import re
from pathlib import Path

import pytest
from fakes.displays import Clock, Terminal, counts, display

from pyboinc.backends import Counts
from pyboinc.server.batch_database.records import Tally
from pyboinc.server.batch_database.running_progress import SentInstance, counts_of, read_progress


def make_slot(path: Path, input_time: float, report: str | None) -> str:
    """Create a slot whose input was written at *input_time*, with this progress *report*."""
    path.mkdir()
    (path / "in").write_bytes(b"input")
    os.utime(path / "in", (input_time, input_time))
    if report is not None:
        (path / "fraction_done").write_text(report)
    return str(path)


def progress_of(instances: list[SentInstance]) -> tuple[int, float, float]:
    """Return the number of running jobs, their summed fractions done, and its growth rate."""
    result = counts_of(Tally(total=10), instances)
    return result.running, result.partial, result.pace


def test_only_started_instances_count_as_running(tmp_path: Path) -> None:
    """An instance has started if its slot's input file is dated to the time when it was sent.

    A queued instance's slot still has the older files of the instance before it.  An instance
    without a slot is at a BOINC client, and is assumed to run at the average rate of the others.
    """
    running = SentInstance(1, 100.0, make_slot(tmp_path / "0", 100.0, "0.500000 0.010000000\n"))
    waiting = SentInstance(2, 100.0, make_slot(tmp_path / "1", 90.0, "0.900000 0.010000000\n"))
    elsewhere = SentInstance(3, 100.0, None)
    unused = SentInstance(4, 100.0, str(tmp_path / "2"))

    assert progress_of([running, waiting, unused]) == (1, 0.5, 0.01)
    assert progress_of([running, waiting, elsewhere]) == (2, 0.5, 0.02)
    assert progress_of([waiting]) == (0, 0.0, 0.0)


def test_instance_counts_as_fraction_of_replicated_job(tmp_path: Path) -> None:
    sent = [
        SentInstance(
            1, 100.0, make_slot(tmp_path / str(n), 100.0, "0.500000 0.010000000\n"), quorum=2
        )
        for n in range(2)
    ]
    assert progress_of(sent) == (1, 0.5, 0.01)


@pytest.mark.parametrize("text", ["", "much", "nan 1", "2 0", "0.5 inf", "0.5 -1", "0.5 0 " * 99])
def test_invalid_progress_report_is_ignored(tmp_path: Path, text: str) -> None:
    assert read_progress(make_slot(tmp_path / "0", 0.0, text)) is None


def test_fifo_as_progress_file_does_not_block(tmp_path: Path) -> None:
    workdir = make_slot(tmp_path / "0", 0.0, None)
    os.mkfifo(f"{workdir}/fraction_done")
    assert read_progress(workdir) is None


def test_long_jobs_move_the_bar_from_the_start() -> None:
    """Four of ten one-hour jobs have run for 15 minutes, which is 10 % of the batch."""
    stream = Terminal()
    clock = Clock()
    progress_display = display(stream, clock)
    progress_display.show(Counts(10, 6, 4), 0)
    clock.now += 900
    progress_display.show(Counts(10, 6, 4, partial=1.0, pace=4 / 3600), 0)
    text = stream.getvalue()
    assert "10 %  0 of 10 handled  15 min 0 s so far, 2 h 15 min left" in text
    assert "4 running" in text and "4.0 jobs/h" in text


def test_progress_does_not_drop_when_job_ends() -> None:
    """A job that has ended but is not handled yet counts neither as running nor as handled."""
    stream = Terminal()
    clock = Clock()
    progress_display = display(stream, clock)
    for partial, handled in ((3.9, 0), (0.0, 0), (0.0, 4)):
        clock.now += 900
        progress_display.show(Counts(10, 6, 4, partial=partial), handled)
    assert re.findall(r"(\d+) %  ", stream.getvalue()) == ["39", "39", "40"]


def test_progress_lines_include_running_jobs() -> None:
    """Without a terminal, a line is printed for every 5 %, even if no job has finished."""
    stream = io.StringIO()
    clock = Clock()
    progress_display = display(stream, clock)
    for _ in range(30):
        clock.now += 6
        progress_display.show(Counts(10, 6, 4, partial=(clock.now - 1000) / 60, pace=1 / 60), 0)
    lines = stream.getvalue().splitlines()
    assert lines[0].startswith("pyboinc: 5 %: 0 of 10 handled")
    assert 5 <= len(lines) <= 6
    assert counts(0).partial == 0.0
