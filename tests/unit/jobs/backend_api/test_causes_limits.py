"""Tests of the message for a job that exceeds a limit, which suggests a higher limit to set."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.config.limits import Limits, limit_message
from pyboinc.jobs.backend_api.causes import parse_stderr

EXPECTED_MESSAGES = {
    ("memory", 500e6, 612.4e6): ("memory limit 500 MB reached (it used 612 MB); give --memory 1GB"),
    ("memory", 999_900_000, 0): "memory limit 1 GB reached; give --memory 2GB",
    ("memory", 500e6, 500e6 + 4096): "memory limit 500 MB reached; give --memory 1GB",
    ("disk", 900, 0): "disk limit 900 bytes reached; give --disk 2kB",
    ("max_output", 64e6, 0): "output limit 64 MB reached; give --max-output 100MB",
    ("delay_bound", 604_800, 0): "time limit 7 days reached; give --delay-bound 14d",
    ("delay_bound", 90_000, 0): "time limit 25 hours reached; give --delay-bound 50h",
    ("delay_bound", 0.2, 0): "time limit 0.2 s reached; give --delay-bound 1s",
}
"""The message for each (name of the limit, its value, the amount used)."""


@pytest.mark.parametrize("arguments", EXPECTED_MESSAGES)
def test_message_names_limit_usage_and_flag(arguments: tuple[str, float, float]) -> None:
    assert limit_message(*arguments) == EXPECTED_MESSAGES[arguments]


def test_limit_set_in_program_suggests_keyword_not_flag() -> None:
    """A flag can't override a limit that the program sets in its code."""
    assert limit_message("memory", 2e8, 3e8, in_program=True) == (
        'memory limit 200 MB reached (it used 300 MB); give memory="500MB" in the program'
    )


@given(st.sampled_from(["memory", "disk", "delay_bound"]), st.floats(0.001, 3e7), st.floats(0, 3e7))
def test_suggested_limit_exceeds_usage(name: str, limit: float, used: float) -> None:
    line = limit_message(name, limit, used)
    suggested = re.findall(r"give --[a-z-]+ (\S+)$", line)[0]
    assert getattr(Limits().replace(**{name: suggested}), name) > max(limit, used)
    assert parse_stderr(line).reached_limit
