"""Messages about an instance that has reached a limit: which one, its value, how to raise it."""

from __future__ import annotations

from math import floor, log10

_UNITS_OF_SIZE = ("bytes", "kB", "MB", "GB", "TB", "PB")

_TITLES = {"memory": "memory", "disk": "disk", "max_output": "output", "delay_bound": "time"}


def size_text(number: float) -> str:
    """Return a number of bytes with a unit: "500 MB" for 500000000."""
    rounded = float(f"{number:.3g}")
    power = min(len(_UNITS_OF_SIZE) - 1, int(log10(max(1.0, rounded)) / 3))
    return f"{rounded / 1000**power:.10g} {_UNITS_OF_SIZE[power]}"


def _time_text(seconds: float) -> str:
    """Return a time with a unit: "7 days" for 604800."""
    length, name = _time_unit(seconds)
    rounded = float(f"{seconds / length:.4g}")
    return f"{rounded:.10g} {name}"


def _time_unit(seconds: float) -> tuple[int, str]:
    """Return length and name of the largest unit that fits twice into a time."""
    for length, name in (86_400, "days"), (3_600, "hours"):
        if seconds >= 2 * length:
            return length, name
    return 1, "s"


def _larger_size(needed: float) -> str:
    """Return a round size with some room above what was needed, as it is typed."""
    minimum = 1.5 * max(1.0, needed)
    power = 10 ** floor(log10(minimum))
    number = next(step * power for step in (1, 2, 5, 10) if step * power >= minimum)
    return size_text(number).replace(" bytes", "").replace(" ", "")


def _longer_time(needed: float) -> str:
    """Return about twice the time that was needed, as it is typed."""
    length, name = _time_unit(needed)
    return f"{max(1, round(2 * needed / length))}{name[0]}"


def _how_to_set(name: str, value: str, in_program: bool) -> str:
    """Return the flag that sets a limit; or the keyword, if the program has it: it beats flags."""
    if in_program:
        return f'{name}="{value}" in the program'
    return f"--{name.replace('_', '-')} {value}"


def limit_message(name: str, limit: float, used: float = 0.0, in_program: bool = False) -> str:
    """Return a line about the limit *name*: "memory limit 500 MB reached (it used 612 MB); ...".

    *used* is what the instance took, 0 if that is not known.  With *in_program* the limit is a
    keyword of the call or of the master, so no flag changes it.
    """
    is_time = name == "delay_bound"
    as_text, enlarge = (_time_text, _longer_time) if is_time else (size_text, _larger_size)
    limit_text, used_text = as_text(limit), as_text(used)
    usage = f" (it used {used_text})" if used > limit and used_text != limit_text else ""
    remedy = _how_to_set(name, enlarge(max(limit, used)), in_program)
    return f"{_TITLES[name]} limit {limit_text} reached{usage}; give {remedy}"


def deadline_message(delay_bound: float, hosts: int, in_program: bool = False) -> str:
    """Return a line about a job whose *hosts* all missed the deadline: "no answer within ..."."""
    hosts_text = "from the host" if hosts == 1 else f"from any of {hosts} hosts"
    return (
        f"no answer within {_time_text(delay_bound)} {hosts_text} that had it; if it takes that "
        f"long, give {_how_to_set('delay_bound', _longer_time(delay_bound), in_program)}"
    )
