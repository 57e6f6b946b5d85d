"""Changes the local time that a simulated master sees, as happens in a batch that takes days.

The process moves to another time zone; unlike a patch, that reaches C code.
"""

from __future__ import annotations

import os
import time

from pyboinc_simulator.campaign.scenario import Kind

_MAX_OFFSET_MINUTES = 24 * 60 - 1
"""``datetime`` allows a time zone less than a day from UTC."""

_SHIFT_MINUTES = 77
"""It changes both the hours and the minutes of a time or a duration."""

_LATEST_MINUTE = 24 * 60 - 2
"""Leaves a short run the time to end before midnight."""


def change_local_time(change: Kind) -> None:
    """Change the date, or set the clock back or forward within the day."""
    now = time.localtime()
    if change is Kind.NEW_DAY:
        _set_time_zone(_MAX_OFFSET_MINUTES)
        if time.localtime()[:3] == now[:3]:
            _set_time_zone(-_MAX_OFFSET_MINUTES)
        return
    minute = 60 * now.tm_hour + now.tm_min
    shift = _SHIFT_MINUTES if change is Kind.CLOCK_FORWARD else -_SHIFT_MINUTES
    new_minute = min(max(minute + shift, 0), _LATEST_MINUTE)
    _set_time_zone(now.tm_gmtoff // 60 + new_minute - minute)


def _set_time_zone(minutes_east: int) -> None:
    sign = "-" if minutes_east > 0 else "+"  # POSIX counts westwards
    hours, minutes = divmod(abs(minutes_east), 60)
    # Not through `os.environ`, from which a pool takes the time zone of its jobs.
    os.putenv("TZ", f"AAA{sign}{hours}:{minutes:02d}")
    time.tzset()
