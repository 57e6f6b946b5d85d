"""Shows a batch's progress on stderr: as a bar on a terminal or in a notebook, otherwise as lines.

The master calls :meth:`Display.show` after each group of results; most of those calls return
without drawing.  No background thread is used.  If stderr becomes unwritable, the display stops
writing and the master continues.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, TextIO

from pyboinc.config import Settings
from pyboinc.jobs.backend_api import GIVEN_UP, NOTE, Counts
from pyboinc.jobs.backend_api.causes import ErrorKinds
from pyboinc.jobs.backend_api.pace import (
    BatchProgress,
    RateEstimator,
    counts_text,
    percent_text,
    rate_text,
)
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports
from pyboinc.slave.remedies import without_advice
from pyboinc.utils.credentials import redact
from pyboinc.utils.introspection.ipython import is_notebook
from pyboinc.utils.messages.formatting import (
    Alert,
    Detail,
    excerpt_line,
    format_size,
    pluralize,
    printable,
    span_text,
)
from pyboinc.utils.messages.log import log, silence_stderr

if TYPE_CHECKING:
    from pyboinc.master.reporting.terminal_bar import TerminalBar

SECONDS_BEFORE_DRAWING = 1.0
"""The delay before a bar appears, so that short runs need not import the library ``rich``."""

REFRESH_SECONDS = 0.25

# Without a bar, a new line is printed when this many seconds have passed and this fraction of the
# batch has been done since the last line.
SECONDS_BETWEEN_LINES = 5.0
MIN_PROGRESS_BETWEEN_LINES = 0.05

# Even without progress, a line is printed after some seconds of silence.  That interval grows from
# the first value to the second as the run gets older.
MAX_SILENCE_AT_FIRST = 30.0
MAX_SILENCE_LATER = 300.0

MAX_CAUSES_SHOWN = 5
"""The number of error causes shown while the batch runs; ``pyboinc errors`` shows all."""

_NOTEBOOK_BAR_WIDTH = 30


class Display:
    """Shows progress and notes in the way that suits *stream* (stderr) and *settings*.

    For example::

        display = Display(settings)
        display.show(backend.counts(), handled=17)  # call this as often as you like
        display.note("a line that stays on the screen")
        display.close()
    """

    def __init__(
        self,
        settings: Settings,
        stream: TextIO | None = None,
        clock: Callable[[], float] = time.monotonic,
        counts_calls: bool = False,
    ) -> None:
        self._counts_calls = counts_calls
        self._stream = stream or sys.stderr
        self._clock = clock
        self._color = settings.color
        self._quiet = settings.quiet or self._stream is None
        self._shows_progress = settings.progress and not self._quiet
        self._uses_bar = self._shows_progress and settings.live and _can_redraw(self._stream)
        self._bar: TerminalBar | NotebookBar | None = None
        self._causes_shown = ErrorKinds()
        self._reset()

    def _reset(self) -> None:
        self._started_at = self._clock()
        self._meter = _CallMeter() if self._counts_calls else _WorkMeter()
        self._lines = _LinePacer()
        self._latest = Counts(), 0, 0
        # These times are seconds since the start.
        self._next_draw_at = 0.0
        self._shown_transfer: str | None = None
        self._next_step_at = SECONDS_BEFORE_DRAWING if self._uses_bar else SECONDS_BETWEEN_LINES

    def _elapsed(self) -> float:
        return self._clock() - self._started_at

    def show(self, counts: Counts, handled: int, cached: int = 0) -> None:
        """Show the project's *counts* and how many results are *handled*, if it is time to draw.

        The final line also says how many of these results were *cached*.
        """
        self._latest = counts, handled, cached
        if self._shows_progress and self._elapsed() >= self._next_draw_at:
            self._draw(counts, handled)

    def _draw(self, counts: Counts, handled: int) -> None:
        elapsed = self._elapsed()
        self._next_draw_at = elapsed + REFRESH_SECONDS
        state = self._meter.measure(counts, handled, elapsed)
        fraction = state.work / max(1, counts.total)
        self._lines.observe(fraction)
        with self._silent_after_errors():
            if bar := self._open_bar():
                bar.draw(fraction, _bar_text(state), _bar_details(state, self._meter.noun))
            # The line for a complete phase is left to close().
            elif not _is_complete(counts, handled) and self._lines.is_due(elapsed, fraction):
                self._lines.note_line(elapsed, fraction)
                self._write_line(_line_text(state, self._meter.noun))

    def show_calls_made(self, made: int) -> None:
        self._show_step(f"{made:,} calls made so far", 0)

    def show_jobs_made(self, made: int, total: int, done: int) -> None:
        text = f"{min(made, total):,} of {total:,} jobs made, {done:,} of them done"
        self._show_step(text, made / total)

    def show_transfer(self, description: str, done: int, total: int) -> None:
        text = f"{description}: {format_size(done)} of {format_size(total)}"
        if done >= total and description == self._shown_transfer:
            self._next_step_at = 0.0  # otherwise a log would end in the middle of the transfer
        if self._elapsed() >= self._next_step_at:
            self._shown_transfer = description if done < total else None
        self._show_step(text, done / max(1, total))

    def show_replay(self, done: int, total: int) -> None:
        text = f"{done:,} of {total:,} earlier results handled again"
        self._show_step(text, done / max(1, total))

    def _show_step(self, text: str, fraction: float) -> None:
        """Show the progress of a preparatory step, such as creating jobs or replaying results."""
        if not self._shows_progress or self._elapsed() < self._next_step_at:
            return
        with self._silent_after_errors():
            if bar := self._open_bar():
                bar.draw(fraction, text)
            else:
                self._write_line(text)
            pause = REFRESH_SECONDS if bar else SECONDS_BETWEEN_LINES
            self._next_step_at = self._elapsed() + pause

    def note(self, text: str) -> None:
        """Write a permanent line, unless it is a ``Detail``, or no ``Alert`` in a quiet run."""
        # --verbose prints the log on stderr.  It skips entries marked as "said", so that this line
        # does not appear twice.
        is_shown = isinstance(text, Alert) or not (self._quiet or isinstance(text, Detail))
        log.info("says: %s", text, extra={"said": is_shown})
        if is_shown:
            with self._silent_after_errors():
                self._write_line(printable(text))

    def show_first_errors(self, errors: list[str]) -> None:
        """Show the first error of each cause, and then clear the list *errors*.

        Each error has the form ``"<instance>: <last line of stderr>"``.  ``GIVEN_UP`` follows the
        instance's name if its whole job has failed.
        """
        for text in errors:
            name, _, cause = text.partition(": ")
            if name == NOTE:
                self.note(cause)
            elif len(self._causes_shown) < MAX_CAUSES_SHOWN and self._causes_shown.is_new(cause):
                consequence = " (its job is given up)" if name.endswith(GIVEN_UP) else ""
                message = excerpt_line(redact(cause))
                short = without_advice(message)
                hint = "" if short == message else "; for advice: pyboinc errors"
                self.note(f"first error: {short}{consequence}{hint}")
                log.info("that error is from instance %s", name.removesuffix(GIVEN_UP))
        errors.clear()

    def close(self) -> None:
        """End a phase: remove the bar and, if every result was handled, write the final counts."""
        with self._silent_after_errors():
            self._close_bar()
        counts, handled, cached = self._latest
        if self._shows_progress and _is_complete(counts, handled):
            reuse = f", {cached:,} from the cache" if cached else ""
            self.note(f"{counts_text(counts, handled)}{reuse}, in {span_text(self._elapsed())}")
        self._reset()

    def _open_bar(self) -> TerminalBar | NotebookBar | None:
        if self._bar is None and self._uses_bar and self._elapsed() >= SECONDS_BEFORE_DRAWING:
            if is_notebook():
                self._bar = NotebookBar(self._stream)
            else:
                with suppress(ImportError):  # rich is not installed
                    from pyboinc.master.reporting.terminal_bar import TerminalBar

                    self._bar = TerminalBar(self._stream, self._color)
            self._uses_bar = self._bar is not None
        return self._bar

    def _close_bar(self) -> None:
        bar = self._bar
        self._bar = None
        if bar is not None:
            bar.close()

    def _write_line(self, text: str) -> None:
        if self._bar is not None:
            self._bar.write_line(f"pyboinc: {text}")
        else:
            self._stream.write(f"pyboinc: {text}\n")
            self._stream.flush()

    @contextmanager
    def _silent_after_errors(self) -> Iterator[None]:
        """Swallow any error from writing to the stream, and turn the display off after it."""
        try:
            yield
        except OSError, ValueError:
            self._quiet = True
            self._shows_progress = False
            with suppress(OSError, ValueError):
                # The bar may have redirected sys.stdout, and closing it undoes that.
                self._close_bar()
            if self._stream is sys.stderr:
                silence_stderr()


class _WorkMeter:
    """Follows how much work a phase has done, and how fast."""

    noun = "jobs"

    def __init__(self) -> None:
        self._rate = RateEstimator()
        self._work_done = 0.0

    def measure(self, counts: Counts, handled: int, elapsed: float) -> BatchProgress:
        # Work done is the handled jobs plus the reported progress of running ones.  It dips
        # while a finished job waits for its handler, but the bar must never move backwards.
        self._work_done = max(self._work_done, min(handled + counts.partial, counts.total))
        rate = self._measure_rate(counts, handled, elapsed)
        return BatchProgress(counts, handled, rate, elapsed, self._work_done)

    def _measure_rate(self, counts: Counts, handled: int, elapsed: float) -> float | None:
        self._rate.observe(elapsed, handled)
        # Until results have arrived, use the rate at which running jobs report progress.
        return self._rate.value or counts.pace or None


class _CallMeter(_WorkMeter):
    """Follows a pool, whose first results come late and together, after the downloads."""

    noun = "calls"
    _first_handled = 0

    def _measure_rate(self, counts: Counts, handled: int, elapsed: float) -> float | None:
        self._first_handled = self._first_handled or handled
        if handled:
            self._rate.observe(elapsed, handled)
        # A rate says nothing until each core has delivered again, nor about the last calls.
        is_steady = counts.queued and handled - self._first_handled >= counts.running
        return (self._rate.value if is_steady else None) or counts.pace or None


class _LinePacer:
    """Decides when a display without a bar prints its next line of progress."""

    def __init__(self) -> None:
        self._last_line_at = 0.0  # in seconds since the start
        self._fraction_at_last_line = 0.0

    def observe(self, fraction: float) -> None:
        # The fraction can shrink, because handlers may add jobs.
        self._fraction_at_last_line = min(self._fraction_at_last_line, fraction)

    def note_line(self, elapsed: float, fraction: float) -> None:
        self._last_line_at = elapsed
        self._fraction_at_last_line = fraction

    def is_due(self, elapsed: float, fraction: float) -> bool:
        silence = elapsed - self._last_line_at
        progress = fraction - self._fraction_at_last_line
        if progress >= MIN_PROGRESS_BETWEEN_LINES - 1e-9:  # allow for rounding errors
            return silence >= SECONDS_BETWEEN_LINES
        return silence >= max_silence(self._last_line_at)


def max_silence(elapsed: float) -> float:
    """Return for how many seconds a log may get no line, in a run that is *elapsed* seconds old."""
    return min(max(MAX_SILENCE_AT_FIRST, elapsed / 4), MAX_SILENCE_LATER)


class NotebookBar:
    """A bar with a line of numbers, which IPython shows as HTML if it can, otherwise as text."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._handle: Any = None  # IPython's DisplayHandle, set by the first draw

    def draw(self, fraction: float, text: str, details: Iterable[tuple[str, str]] = ()) -> None:
        with unshadowed_imports():  # only notebooks need it
            from html import escape

        text = ", ".join([text, *(detail for detail, _style in details)])
        filled = round(min(1.0, fraction) * _NOTEBOOK_BAR_WIDTH)
        data = {
            "text/plain": f"[{('#' * filled).ljust(_NOTEBOOK_BAR_WIDTH, '.')}] {text}",
            "text/html": f'<progress max="1" value="{fraction:.4f}"></progress> {escape(text)}',
        }
        if self._handle is None:
            self._handle = sys.modules["IPython"].display.display(data, raw=True, display_id=True)
        else:
            self._handle.update(data, raw=True)

    def write_line(self, line: str) -> None:
        print(line, file=self._stream, flush=True)

    def close(self) -> None:
        if self._handle is not None:
            self._handle.update({"text/plain": "", "text/html": ""}, raw=True)


def _is_complete(counts: Counts, handled: int) -> bool:
    return 0 < counts.total <= handled


def _can_redraw(stream: TextIO) -> bool:
    try:
        return is_notebook() or (stream.isatty() and os.environ.get("TERM") != "dumb")
    except ValueError:  # the stream is closed
        return False


def _line_text(state: BatchProgress, noun: str) -> str:
    percent = f"{percent_text(state.work, state.counts.total)}: " if state.counts.partial else ""
    pace = ""
    if state.rate:
        pace = f", {rate_text(state.rate, noun)}, {span_text(state.time_left)} left"
    return f"{percent}{counts_text(state.counts, state.handled)}{pace}"


def _bar_text(state: BatchProgress) -> str:
    total = state.counts.total
    left = f", {span_text(state.time_left)} left" if state.rate else ""
    times = f"{span_text(state.elapsed)} so far{left}"
    return f"{percent_text(state.work, total)}  {state.handled:,} of {total:,} handled  {times}"


def _bar_details(state: BatchProgress, noun: str) -> list[tuple[str, str]]:
    """Return the counts and the rate, each with its style in rich's notation."""
    counts = state.counts
    return [
        (f"{counts.done:,} done", "green"),
        (f"{counts.failed:,} failed", "bold red" if counts.failed else ""),
        (f"{counts.running:,} running", "cyan"),
        *((f"{count:,} {state}", "") for state, count in counts.not_running().items()),
        (pluralize(counts.retries, "retry", "retries"), "yellow" if counts.retries else ""),
        *([(pluralize(counts.backups, "backup"), "")] if counts.backups else []),
        *([(rate_text(state.rate, noun), "")] if state.rate else []),
    ]
