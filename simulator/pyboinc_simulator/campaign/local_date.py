"""Changes the local time that a simulated master sees, as happens in a batch that takes days.

The process moves to another time zone; unlike a patch, that reaches C code.
"""

from __future__ import annotations

import os
import time

_MAX_OFFSET_MINUTES = 24 * 60 - 1
"""``datetime`` allows a time zone less than a day from UTC."""

_SHIFT_MINUTES = 77
"""It changes both the hours and the minutes of a time or a duration."""


def change_local_time(keeps_date: bool) -> None:
    """Change the time of day, and the date too unless it *keeps_date*."""
    now = time.localtime()
    today = now[:3]
    own_offset = now.tm_gmtoff // 60
    if keeps_date:
        # Backwards if possible, because a negative duration is printed with "day", like a long one.
        back = min(_SHIFT_MINUTES, 60 * now.tm_hour + now.tm_min) or _SHIFT_MINUTES
        offsets = own_offset - back, own_offset + _SHIFT_MINUTES
    else:
        offsets = _MAX_OFFSET_MINUTES, -_MAX_OFFSET_MINUTES
    for offset in offsets:
        _set_time_zone(offset)
        if (time.localtime()[:3] == today) == keeps_date:
            return


def _set_time_zone(minutes_east: int) -> None:
    sign = "-" if minutes_east > 0 else "+"  # POSIX counts westwards
    hours, minutes = divmod(abs(minutes_east), 60)
    # Not through `os.environ`, from which a pool takes the time zone of its jobs.
    os.putenv("TZ", f"AAA{sign}{hours}:{minutes:02d}")
    time.tzset()
