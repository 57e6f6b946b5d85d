"""Tests the progress display: a live bar on a terminal, plain lines elsewhere, or nothing.

Most tests use the fake clock and terminal from ``displays``.  Its
``run(display, clock, seconds, rate)`` simulates a master that handles *rate* jobs per second.
``counts(done, total=100)`` makes a backend's job counts.  The library ``rich`` draws the bar.
"""

from __future__ import annotations

import io
import re
import sys

import pytest
from fakes.displays import Clock, Terminal, counts, display, run, settings

from pyboinc.backends import GIVEN_UP
from pyboinc.jobs.backend_api import Counts
from pyboinc.jobs.backend_api.pace import (
    BatchProgress,
    RateEstimator,
    counts_text,
    rate_text,
    time_left,
)
from pyboinc.master.reporting.progress import MAX_CAUSES_SHOWN, SECONDS_BETWEEN_LINES, Display
from pyboinc.utils.messages.formatting import span_text

# Plain lines, when stderr is not a terminal.


def test_progress_lines_are_throttled_by_percent_and_time() -> None:
    """Fast jobs get a line every few seconds, and slow jobs a line for every five percent."""
    stream = io.StringIO()
    clock = Clock()
    run(display(stream, clock), clock, 50, rate=2)
    quick = stream.getvalue().splitlines()
    assert len(quick) == pytest.approx(50 / SECONDS_BETWEEN_LINES, abs=1)
    stream = io.StringIO()
    clock = Clock()
    run(display(stream, clock), clock, 500, rate=0.2)
    slow = stream.getvalue().splitlines()
    assert len(slow) == pytest.approx(20, abs=1)


@pytest.mark.parametrize(
    ("handled", "total", "ending"),
    [(4, 99, "0 retries"), (24, 99, "1.0 calls/s, 1 min 15 s left"), (24, 28, "0 retries")],
    ids=["first results", "steady", "last calls"],
)
def test_pool_counts_calls_and_estimates_only_a_steady_rate(handled, total, ending) -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = Display(settings(), stream, clock, counts_calls=True)
    # The first four results come together, after a long start.
    for seconds, done in ((0, 0), (200, 4), (20, handled)):
        clock.now += seconds
        progress.show(Counts(total=total, done=done, running=4, queued=total - done - 4), done)
    assert stream.getvalue().splitlines()[-1].endswith(ending)


def test_line_shows_counts_rate_and_time_left() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    run(progress, clock, 5.3, rate=10)
    line = stream.getvalue().splitlines()[0]
    assert re.fullmatch(
        r"pyboinc: 5. of 100 handled: 5. done, 0 failed, 0 running, .. queued, 0 retries, "
        r"10\.\d jobs/s, [45]\.\d s left",
        line,
    )


def test_lines_continue_when_jobs_are_added() -> None:
    """The percentage falls when jobs are added.  Lines must not pause until it is back at 90."""
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    for done, total in ((90, 100), (100, 1000), (200, 1000)):
        clock.now += 6.0
        progress.show(counts(done, total), done)
    assert [line.split()[1] for line in stream.getvalue().splitlines()] == ["90", "200"]


def test_stalled_batch_prints_periodic_lines() -> None:
    """The lines show that the master is alive.  They become rarer as the run gets older."""
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    silences = [0]
    for _ in range(3600):
        clock.now += 1
        silences[-1] += 1
        progress.show(counts(0), 0)
        if stream.getvalue().count("\n") == len(silences):
            silences.append(0)
    assert (silences[0], silences[-2]) == (30, 300)
    assert silences[:-1] == sorted(silences[:-1])
    assert stream.getvalue().endswith("100 queued, 0 retries\n")


def test_large_batch_prints_rate_early() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    clock.now += 120
    progress.show_jobs_made(1_000_000, 1_000_000, 0)
    run(progress, clock, 40, rate=100, total=1_000_000)
    assert re.fullmatch(
        r"pyboinc: 3,\d{3} of 1,000,000 handled: 3,\d{3} done, 0 failed, 0 running, "
        r"99\d,\d{3} queued, 0 retries, [\d.]+ jobs/s, 2 h \d+ min left",
        stream.getvalue().splitlines()[-1],
    )


def test_final_line_is_always_printed() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    clock.now += 0.2
    progress.show(counts(98, failed=2, retries=7), 100)
    progress.close()
    expected = "pyboinc: 100 of 100 handled: 98 done, 2 failed, 7 retries, in 0.2 s\n"
    assert stream.getvalue() == expected


def test_final_counts_are_printed_once_although_a_line_is_due() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    clock.now += SECONDS_BETWEEN_LINES + 1
    progress.show(counts(100), 100)
    progress.close()
    assert stream.getvalue().count("100 of 100 handled") == 1


def test_final_line_counts_the_cached_results() -> None:
    stream = io.StringIO()
    progress = display(stream, Clock())
    progress.show(counts(6, 6), 6, cached=6)
    progress.close()
    assert "6 of 6 handled: 6 done, 0 failed, 0 retries, 6 from the cache, in " in stream.getvalue()


def test_an_interrupted_batch_has_no_last_line() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    progress.show(counts(40), 40)
    progress.close()
    assert stream.getvalue() == ""


def test_each_phase_is_timed_separately() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    clock.now += 2
    progress.show(counts(10, 10), 10)
    progress.close()
    clock.now += 3
    progress.show(counts(20, 20), 20)
    progress.close()
    assert [line.rpartition(" in ")[2] for line in stream.getvalue().splitlines()] == [
        "2.0 s",
        "3.0 s",
    ]


def test_end_of_a_transfer_is_shown_only_if_its_progress_was() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    clock.now += 10
    progress.show_transfer("sending a", 1000, 2000)
    progress.show_transfer("sending a", 2000, 2000)
    progress.show_transfer("sending b", 2000, 2000)
    assert stream.getvalue().splitlines()[1:] == ["pyboinc: sending a: 2 kB of 2 kB"]


def test_long_replay_shows_progress() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    for done in range(0, 10_000, 64):
        clock.now += 0.1
        progress.show_replay(done, 10_000)
    lines = stream.getvalue().splitlines()
    assert len(lines) == 3
    assert re.fullmatch(r"pyboinc: [\d,]+ of 10,000 earlier results handled again", lines[0])


def test_submitting_many_calls_shows_progress() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    for made in range(0, 1_000_000, 10_000):
        clock.now += 0.1
        progress.show_calls_made(made)
    lines = stream.getvalue().splitlines()
    assert lines[0] == "pyboinc: 490,000 calls made so far"
    assert len(lines) == 2
    clock.now += 5
    progress.show_jobs_made(5_000, 1_000_000, 12)
    assert stream.getvalue().endswith("pyboinc: 5,000 of 1,000,000 jobs made, 12 of them done\n")


@pytest.mark.parametrize(
    ("flags", "notes"), [(("--quiet",), ""), (("--no-progress",), "pyboinc: attention\n")]
)
def test_quiet_and_no_progress_suppress_output(flags: tuple[str, ...], notes: str) -> None:
    for stream in (io.StringIO(), Terminal()):
        clock = Clock()
        progress = display(stream, clock, *flags)
        run(progress, clock, 60, rate=5)
        progress.show_replay(5, 10)
        progress.note("attention")
        progress.close()
        assert stream.getvalue() == notes


# First errors: the display shows an instance's error only the first time that its cause occurs.


def test_each_error_cause_is_reported_once() -> None:
    stream = io.StringIO()
    clock = Clock()
    progress = display(stream, clock)
    errors = ["1_3_0: ValueError: no root of 3", "1_4_0: ValueError: no root of 4"]
    progress.show_first_errors(errors)
    assert errors == []
    progress.show_first_errors([f"1_9_0: \x1b[2J{chr(97 + n)}" for n in range(10)])
    lines = stream.getvalue().splitlines()
    assert lines[0] == "pyboinc: first error: ValueError: no root of 3"
    assert lines[1] == "pyboinc: first error: \\x1b[2Ja"
    assert len(lines) == MAX_CAUSES_SHOWN


def test_last_attempt_is_reported_as_given_up() -> None:
    stream = io.StringIO()
    display(stream, Clock()).show_first_errors([f"1_4_8{GIVEN_UP}: KeyError: 7"])
    assert stream.getvalue().endswith("KeyError: 7 (its job is given up)\n")


def test_note_of_a_backend_is_not_shown_as_an_error() -> None:
    stream = io.StringIO()
    display(stream, Clock()).show_first_errors(["note: some computers get no jobs: no wheel"])
    assert stream.getvalue() == "pyboinc: some computers get no jobs: no wheel\n"


def test_first_errors_are_silent_when_quiet() -> None:
    stream = io.StringIO()
    display(stream, Clock(), "--quiet").show_first_errors(["1_1_0: KeyError: 1"])
    assert stream.getvalue() == ""


# Robustness and speed.


class BrokenStream(io.StringIO):
    """A stream that raises *error* on every write after the first *good_writes*."""

    def __init__(self, error: Exception, terminal: bool, good_writes: int) -> None:
        super().__init__()
        self.error = error
        self.terminal = terminal
        self.good_writes = good_writes
        self.writes = 0

    def isatty(self) -> bool:
        return self.terminal

    def write(self, text: str) -> int:
        self.writes += 1
        if self.writes > self.good_writes:
            raise self.error
        return len(text)


@pytest.mark.parametrize("good_writes", [0, 2])
@pytest.mark.parametrize("terminal", [False, True])
@pytest.mark.parametrize("error", [BrokenPipeError(), OSError(5, "EIO"), ValueError("closed")])
def test_broken_stream_does_not_stop_master(
    error: Exception, terminal: bool, good_writes: int
) -> None:
    """The display stops writing, and restores sys.stdout and sys.stderr."""
    stream = BrokenStream(error, terminal, good_writes)
    clock = Clock()
    stdout = sys.stdout
    stderr = sys.stderr
    progress = display(stream, clock)
    run(progress, clock, 20, rate=5)
    writes_so_far = stream.writes
    assert writes_so_far >= 1
    run(progress, clock, 20, rate=5)
    progress.note("attention")
    progress.close()
    assert stream.writes == writes_so_far
    assert sys.stdout is stdout
    assert sys.stderr is stderr


def test_failed_terminal_is_not_retried() -> None:

    class FailsOnce(BrokenStream):
        def write(self, text: str) -> int:
            self.writes += 1
            if self.writes == 2:
                raise self.error
            return len(text)

    stream = FailsOnce(OSError(5, "EIO"), True, 0)
    clock = Clock()
    stdout = sys.stdout
    run(display(stream, clock), clock, 20, rate=5)
    assert sys.stdout is stdout
    assert stream.writes < 20


def test_display_on_a_closed_stream_prints_nowhere_else(capfd: pytest.CaptureFixture) -> None:
    stream = io.StringIO()
    stream.close()
    progress = display(stream, Clock())
    progress.note("attention")
    progress.close()
    assert capfd.readouterr() == ("", "")


def test_display_without_stderr_does_not_print_to_stdout(
    capfd: pytest.CaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stderr", None)
    progress = Display(settings())
    progress.note("attention")
    progress.show(counts(1), 1)
    progress.close()
    assert capfd.readouterr().out == ""


def test_show_computes_nothing_between_updates(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    progress = display(io.StringIO(), clock)
    progress.show(counts(1), 1)
    monkeypatch.setattr(Display, "_draw", lambda *_: pytest.fail("drawn too early"))
    for handled in range(1000):
        clock.now += 0.0001
        progress.show(counts(1), handled)


# A terminal.


def test_short_run_does_not_wait_for_rich(monkeypatch: pytest.MonkeyPatch) -> None:
    bar = "pyboinc.master.reporting.terminal_bar.TerminalBar"
    monkeypatch.setattr(bar, lambda *_: pytest.fail("rich was imported"))
    stream = Terminal()
    clock = Clock()
    progress = display(stream, clock)
    progress.note("attention")
    run(progress, clock, 0.8, rate=200)
    progress.close()
    assert stream.getvalue().splitlines() == [
        "pyboinc: attention",
        "pyboinc: 100 of 100 handled: 100 done, 0 failed, 0 retries, in 0.8 s",
    ]


def test_on_a_terminal_the_display_is_live() -> None:
    stream = Terminal()
    clock = Clock()
    progress = display(stream, clock)
    run(progress, clock, 5, rate=10)
    progress.note("attention")
    progress.show(counts(40, failed=1, running=2, retries=3), 41)
    clock.now += 0.5
    progress.show(counts(40, failed=1, running=2, retries=3), 41)
    text = stream.getvalue()
    assert "\x1b[" in text
    plain = re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", text)
    assert "attention" in plain
    assert re.search(r"40 done  1 failed  2 running  59 queued  3 retries  \S+ jobs/s", plain)
    assert "41 of 100 handled" in plain
    progress.show(counts(100), 100)
    progress.close()
    last = stream.getvalue().rsplit("\x1b[2K", 1)[1]
    assert last.startswith("pyboinc: 100 of 100 handled")


def test_no_color_keeps_live_display() -> None:
    stream = Terminal()
    clock = Clock()
    run(display(stream, clock, NO_COLOR="1"), clock, 3, rate=10)
    text = stream.getvalue()
    assert "\x1b[2K" in text
    assert re.findall(r"\x1b\[(?:3[0-9]|9[0-7]|38;)[0-9;]*m", text) == []


@pytest.mark.parametrize(
    "environ", [{"CI": "true"}, {"TERM": "dumb"}, {}], ids=["CI", "dumb terminal", "no rich"]
)
def test_plain_lines_are_used_without_live_display(
    environ: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TERM", environ.get("TERM", "xterm"))
    if not environ:
        monkeypatch.setitem(sys.modules, "pyboinc.master.reporting.terminal_bar", None)
    stream = Terminal()
    clock = Clock()
    progress = display(stream, clock, **environ)
    run(progress, clock, 20, rate=5)
    progress.close()
    assert "\x1b" not in stream.getvalue()
    assert stream.getvalue().count("\n") == pytest.approx(5, abs=1)


def test_a_replay_on_a_terminal_is_live_too() -> None:
    stream = Terminal()
    clock = Clock()
    progress = display(stream, clock)
    for done in range(0, 2000, 64):
        clock.now += 0.1
        progress.show_replay(done, 2000)
    progress.close()
    assert re.search(r"\d+ of 2,000 earlier results handled again", stream.getvalue())


# Numbers.


def test_rate_is_unknown_without_enough_data() -> None:
    rate = RateEstimator()
    assert rate.value is None
    rate.observe(0.0, 0)
    rate.observe(0.5, 100)
    assert rate.value is None
    rate.observe(2.0, 100)
    assert rate.value == pytest.approx(50, rel=0.1)
    assert BatchProgress(counts(1), 1, None, 3.0).time_left is None


def test_rate_weights_recent_jobs_more() -> None:
    rate = RateEstimator()
    for second in range(600):
        rate.observe(second, second * 10)
    assert rate.value == pytest.approx(10, rel=0.01)
    for second in range(120):
        rate.observe(600 + second, 6000 + second)
    assert rate.value == pytest.approx(1, rel=0.3)


def test_rate_of_long_jobs_is_stable() -> None:
    """One job finishes every five minutes, and the rate is sampled every ten seconds."""
    rate = RateEstimator()
    rates = []
    for second in range(0, 40_000, 10):
        rate.observe(second, second // 300)
        if second > 20_000 and rate.value is not None:
            rates.append(rate.value * 60)
    assert min(rates) > 0.18
    assert max(rates) < 0.22


def test_a_resumed_run_does_not_count_what_was_handled_before() -> None:
    rate = RateEstimator()
    rate.observe(0.0, 5000)
    for second in range(1, 11):
        rate.observe(second, 5000 + second)
    assert rate.value == pytest.approx(1.0, rel=0.01)


@pytest.mark.parametrize(
    ("rate", "text"),
    [
        (None, "- jobs/s"),
        (1234.5, "1234 jobs/s"),
        (12.34, "12.3 jobs/s"),
        (0.5, "30.0 jobs/min"),
        (0.001, "3.6 jobs/h"),
        (0.00001, "0.0 jobs/h"),
    ],
)
def test_rate_is_formatted_in_suitable_unit(rate: float | None, text: str) -> None:
    assert rate_text(rate) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (None, "-"),
        (0.0, "0.0 s"),
        (9.94, "9.9 s"),
        (42, "42 s"),
        (59.6, "1 min 0 s"),
        (3661, "1 h 1 min"),
        (200_000, "2 d 7 h"),
    ],
)
def test_duration_is_formatted_in_suitable_unit(seconds: float | None, text: str) -> None:
    assert span_text(seconds) == text


def test_time_left_and_counts_are_formatted() -> None:
    assert time_left(0, None) == 0.0
    assert time_left(10, 0.0) is None
    assert time_left(10, 2.0) == 5.0
    assert counts_text(counts(3, 3, retries=1), 3) == ("3 of 3 handled: 3 done, 0 failed, 1 retry")
