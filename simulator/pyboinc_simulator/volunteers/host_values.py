"""Parses the values that describe hosts, both in the ``--hosts`` option and in its TOML files.

Every function raises ``ConfigurationError`` for an invalid value.
"""

from __future__ import annotations

import math

from pyboinc.errors import ConfigurationError
from pyboinc.typed.quantities import COUNT, HOURS, Units, parse_number
from pyboinc.typed.spelling import suggest_name
from pyboinc_simulator.volunteers import presets
from pyboinc_simulator.volunteers.availability import AvailabilityModel, RandomUpTimes
from pyboinc_simulator.volunteers.population import MAX_HOSTS, HostGroup


def find_preset(name: str) -> HostGroup:
    """Return the preset called *name*, with a count of zero."""
    if name not in presets.HOSTS:
        raise ConfigurationError(
            f"there is no preset of hosts {name!r}; {suggest_name(name, presets.HOSTS)}"
        )
    return presets.HOSTS[name]


def parse_count(where: str, value: object) -> int:
    """Parse a number of hosts.  *where* begins an error message."""
    try:
        number = parse_number(value, whole=True)
    except ValueError as error:
        raise ConfigurationError(f"{where}: {value!r} {error}") from None
    if not isinstance(number, int) or not 0 <= number <= MAX_HOSTS:
        raise ConfigurationError(
            f"{where}: {value!r} is not a number of hosts; give a whole number up to {MAX_HOSTS}"
        )
    return number


def parse_float(value: object, units: Units = COUNT) -> float | None:
    """Return *value* as a float, or None if it is no number at all.  Ambiguous ones are invalid."""
    try:
        number = parse_number(value, units)
        return None if number is None else float(number)
    except ValueError as error:
        raise ConfigurationError(f"{value!r} {error}") from None
    except OverflowError:
        return None


def parse_availability(text: str) -> AvailabilityModel:
    """Parse a preset or a fraction of time up, with an optional longest down-time (``@24h``)."""
    name, at_sign, max_down = text.partition("@")
    share = parse_float(name)
    if share is not None:
        if not 0 < share <= 1:
            raise ConfigurationError(
                f"availability {text}: the share of time up must be above 0 and at most 1"
            )
        model: AvailabilityModel = presets.random_up_times(share)
    elif name in presets.AVAILABILITY:
        model = presets.AVAILABILITY[name]
    else:
        raise ConfigurationError(
            f"there is no availability {name!r}; {suggest_name(name, presets.AVAILABILITY)}"
        )
    if not at_sign:
        return model
    has_unit = max_down.rstrip(" .")[-1:].isalpha()
    hours = parse_float(max_down, HOURS) if has_unit else None
    if hours is None or not 0 < hours < math.inf:
        raise ConfigurationError(
            f"@{max_down}: give the longest down-time with a unit, as in @24h or @7d"
        )
    return limit_down_times(model, hours, text)


def limit_down_times(model: object, hours: float, name: str) -> RandomUpTimes:
    """Return the availability *model* called *name*, with its down-times capped at *hours*."""
    if not isinstance(model, RandomUpTimes):
        raise ConfigurationError(
            f"availability {name}: only random down-times can be limited; remove the limit"
        )
    return presets.limit_down_times(model, hours)
