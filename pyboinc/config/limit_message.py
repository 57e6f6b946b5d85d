"""Formats the messages for a job that hit a limit: which limit, its value, and how to raise it."""

from __future__ import annotations

from math import floor, log10

_UNITS_OF_SIZE = ("bytes", "kB", "MB", "GB", "TB", "PB")

_TITLES = {"memory": "memory", "disk": "disk", "max_output": "output", "delay_bound": "time"}


def format_size(number: float) -> str:
    """Format a number of bytes with a unit: "500 MB" for 500000000."""
    rounded = float(f"{number:.3g}")
    power = min(len(_UNITS_OF_SIZE) - 1, int(log10(max(1.0, rounded)) / 3))
    return f"{rounded / 1000**power:.10g} {_UNITS_OF_SIZE[power]}"


def _format_duration(seconds: float) -> str:
    """Format a duration with a unit: "7 days" for 604800."""
    unit_seconds, unit = _time_unit(seconds)
    rounded = float(f"{seconds / unit_seconds:.4g}")
    return f"{rounded:.10g} {unit}"


def _time_unit(seconds: float) -> tuple[int, str]:
    """Return the length and name of the largest unit that fits at least twice into *seconds*."""
    for unit_seconds, unit in (86_400, "days"), (3_600, "hours"):
        if seconds >= 2 * unit_seconds:
            return unit_seconds, unit
    return 1, "s"


def _larger_size(needed: float) -> str:
    """Suggest a round size of at least 1.5 times *needed*, as a flag value such as "1GB"."""
    minimum = 1.5 * max(1.0, needed)
    power = 10 ** floor(log10(minimum))
    number = next(step * power for step in (1, 2, 5, 10) if step * power >= minimum)
    return format_size(number).replace(" bytes", "").replace(" ", "")


def _longer_time(needed: float) -> str:
    """Suggest about twice the time *needed*, as a flag value such as "14d"."""
    unit_seconds, unit = _time_unit(needed)
    return f"{max(1, round(2 * needed / unit_seconds))}{unit[0]}"  # d, h or s


def _how_to_set(name: str, value: str, in_program: bool) -> str:
    """Return the flag that sets a limit, or the keyword argument if one overrides the flag."""
    if in_program:
        return f'{name}="{value}" in the program'
    return f"--{name.replace('_', '-')} {value}"


def limit_message(name: str, limit: float, used: float = 0.0, in_program: bool = False) -> str:
    """Return a line about the limit *name*: "memory limit 500 MB reached (it used 612 MB); ...".

    *used* is the amount that the job consumed, or 0 if unknown.  *in_program* means that the limit
    was set by a keyword argument in the user's program, so a flag would have no effect.
    """
    is_time = name == "delay_bound"
    format_amount, enlarge = (
        (_format_duration, _longer_time) if is_time else (format_size, _larger_size)
    )
    limit_text, used_text = format_amount(limit), format_amount(used)
    usage = f" (it used {used_text})" if used > limit and used_text != limit_text else ""
    remedy = _how_to_set(name, enlarge(max(limit, used)), in_program)
    return f"{_TITLES[name]} limit {limit_text} reached{usage}; give {remedy}"


def deadline_message(delay_bound: float, host_count: int, in_program: bool = False) -> str:
    """Return a line about a job whose hosts all missed the deadline: "no answer within ..."."""
    hosts_text = "its host" if host_count == 1 else f"any of its {host_count} hosts"
    return (
        f"no answer within {_format_duration(delay_bound)} from {hosts_text}; if it takes that "
        f"long, give {_how_to_set('delay_bound', _longer_time(delay_bound), in_program)}"
    )
