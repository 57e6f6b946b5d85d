"""Makes variants of a job's output, in which only the lines that depend on the clock are changed.

A comparison leaves out what differs between the output and its repeats, so a variant that is given
as a repeat masks these lines.  Each function finds them by comparing two runs of the job.
"""

from __future__ import annotations

from collections.abc import Callable

from pyboinc_simulator.answers.lines import is_scaled
from pyboinc_simulator.probes.clocks import FASTER_CLOCK_RATIO

TwoOutputs = tuple[list[str], list[str]]
"""The lines of a job's output in each of two runs."""


def vary_timestamps(lines: list[str], with_real_clock: TwoOutputs) -> list[str]:
    """Change the *lines* that vary under the real clock, which a fast clock makes steady."""
    return _vary(lines, with_real_clock, lambda line, first, second: True)


def vary_durations(lines: list[str], with_fast_clocks: TwoOutputs) -> list[str]:
    """Change the *lines* whose numbers grow in proportion to the clock's speed."""
    return _vary(
        lines, with_fast_clocks, lambda _, fast, faster: is_scaled(fast, faster, FASTER_CLOCK_RATIO)
    )


def vary_clock_dependent(lines: list[str], with_fast_clocks: TwoOutputs) -> list[str]:
    """Change the *lines* that depend on the clock's speed in any way."""
    is_from_fast_clock = lines == with_fast_clocks[0]
    return _vary(lines, with_fast_clocks, lambda line, fast, _: is_from_fast_clock or line != fast)


def _vary(
    lines: list[str], outputs: TwoOutputs, is_wanted: Callable[[str, str, str], bool]
) -> list[str]:
    """Where the *outputs* differ and *is_wanted* holds, replace a line with that of the second."""
    if any(len(output) != len(lines) for output in outputs):
        return lines
    return [
        second if first != second and is_wanted(line, first, second) else line
        for line, first, second in zip(lines, *outputs, strict=True)
    ]
