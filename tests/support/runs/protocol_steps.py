"""Reads the tables of ``tests/steps.md``."""

from __future__ import annotations

import re


def steps_in_row(line: str) -> list[list[str]]:
    """The second cell of a line, between semicolons: steps, and behind them what they are about."""
    return [re.findall("`([^`]*)`", some) for some in line.split("|")[2].split(";")]
