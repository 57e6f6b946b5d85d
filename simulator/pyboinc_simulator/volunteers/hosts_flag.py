"""Parses the simulator's ``--hosts`` option: a count, presets, or a TOML file of host groups.

::

    200                                          200 hosts of the default preset
    einstein-2016:500                            a preset and a count
    einstein-2016/daily:500                      ... with another availability
    einstein-2016/seti-all-iid@24h:500           ... with no down-time longer than a day
    lhc-2024/0.7:20                              ... up 70 % of the time
    seti-2016-all:900+lhc-2024/always:10         several groups (or repeat the option)
    hosts.toml                                   groups described in a file

A file has one table per group.  Omitted keys default to the preset's values::

    [[hosts]]
    count = 900
    preset = "seti-2016-all"
    availability = "seti-all-iid@7d"
    lifetime_days = "weibull:0.58,135"
    error_rate = "uniform:0,0.1"

A host property may be a distribution, written as a string (:mod:`pyboinc.faults.distributions`).
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.errors import ConfigurationError
from pyboinc.faults.distributions import Distribution, constant, parse
from pyboinc.typed.characters import plain_characters
from pyboinc.typed.files import find_spelling_on_disk, parse_toml
from pyboinc.typed.quantities import (
    BYTES_PER_SECOND,
    COUNT,
    DAYS,
    HOURS,
    SECONDS,
    SHARE,
    Units,
    parse_number,
)
from pyboinc.typed.spelling import suggest_name
from pyboinc_simulator.volunteers import presets
from pyboinc_simulator.volunteers.availability import (
    DAY,
    AvailabilityModel,
    DailyWindow,
    HostTraces,
    RandomUpTimes,
)
from pyboinc_simulator.volunteers.population import MAX_HOSTS, HostGroup
from pyboinc_simulator.volunteers.traces import read_traces

_EXAMPLES = (
    "write for example 200, seti-2016-all:1000, seti-2016-all/daily:50 or the name of a .toml"
)


def read_hosts(texts: Iterable[str]) -> tuple[HostGroup, ...]:
    """Parse ``--hosts`` values into host groups; raise ``ConfigurationError`` if invalid."""
    groups = [group for text in texts for group in _read_groups(text.strip())]
    if all(group.count == 0 for group in groups):
        raise ConfigurationError(f"--hosts: there are no hosts; {_EXAMPLES}")
    return tuple(groups)


def name_default_preset(text: str) -> str:
    """Prefix a bare count with the default preset's name; return other *text* unchanged."""
    return f"{presets.DEFAULT_HOSTS}:{text}" if _is_number(text) else text


def _read_groups(text: str) -> list[HostGroup]:
    if text.lower().endswith((".toml", ".toml.txt")):
        return read_file(Path(text))
    return [_read_group(part.strip()) for part in plain_characters(text).split("+")]


def _read_group(text: str) -> HostGroup:
    """Parse ``PRESET[/AVAILABILITY]:COUNT``, or a bare count."""
    if ":" in text:
        kind, _, count = text.rpartition(":")
    elif _is_number(text):
        kind, count = presets.DEFAULT_HOSTS, text
    else:
        kind, count = text, ""
    name, slash, availability = kind.partition("/")
    group = find_preset(name)
    if slash:
        group = dataclasses.replace(group, availability=read_availability(availability))
    if not count:
        raise ConfigurationError(f"--hosts {text}: how many hosts? Write {text}:1000")
    return dataclasses.replace(group, count=_read_count(f"--hosts {text}", count))


def find_preset(name: str) -> HostGroup:
    """Return the preset called *name*, with a count of zero."""
    if name not in presets.HOSTS:
        raise ConfigurationError(
            f"there is no preset of hosts {name!r}; {suggest_name(name, presets.HOSTS)}"
        )
    return presets.HOSTS[name]()


def read_availability(text: str) -> AvailabilityModel:
    """Parse an availability: a preset or a fraction of time up, with an optional ``@24h`` cap."""
    name, at_sign, max_down = text.partition("@")
    share = _number_or_none(name)
    if share is not None:
        if not 0 < share <= 1:
            raise ConfigurationError(
                f"availability {text}: a share of time up is above 0 and at most 1"
            )
        model: AvailabilityModel = presets.random_up_times(share)
    elif name in presets.AVAILABILITY:
        model = presets.AVAILABILITY[name]()
    else:
        raise ConfigurationError(
            f"there is no availability {name!r}; {suggest_name(name, presets.AVAILABILITY)}"
        )
    if at_sign:
        return _limit_down_times(model, _read_max_down_hours(max_down), text)
    return model


def _read_max_down_hours(text: str) -> float:
    lacks_unit = _is_number(text, {})
    number = None if lacks_unit else _number_or_none(text, HOURS)
    if number is None or not 0 < number < math.inf:
        raise ConfigurationError(
            f"@{text}: this is not the longest down-time; write for example @24h or @7d"
        )
    return number


def _limit_down_times(
    model: AvailabilityModel | HostTraces, hours: float, text: str
) -> AvailabilityModel:
    if not isinstance(model, RandomUpTimes):
        raise ConfigurationError(
            f"availability {text}: only random down-times can be cut short"
            "; leave the longest one out"
        )
    return presets.limit_down_times(model, hours)


def _number_or_none(value: object, units: Units = COUNT) -> float | None:
    """Return *value* as a float, or None if it is not a number (True and NaN are not)."""
    try:
        number = parse_number(value, units)
        return None if number is None else float(number)
    except ValueError as error:
        raise ConfigurationError(f"{value!r} {error}") from None
    except OverflowError:
        return None


def _is_number(text: str, units: Units = COUNT) -> bool:
    """Return whether *text* looks like a number, even an ambiguous one."""
    try:
        return parse_number(text, units) is not None
    except ValueError:
        return True


def _read_count(place: str, value: object) -> int:
    try:
        number = parse_number(value, whole=True)
    except ValueError as error:
        raise ConfigurationError(f"{place}: {value!r} {error}") from None
    if not isinstance(number, int) or not 0 <= number <= MAX_HOSTS:
        raise ConfigurationError(
            f"{place}: {value!r} is not a number of hosts; give a whole number up to {MAX_HOSTS}"
        )
    return number


# ---------------------------------------------------------------- the file


class _Property(NamedTuple):
    """The valid range of a host property, its unit for messages, and the accepted suffixes."""

    min_value: float
    max_value: float
    unit_name: str
    units: Units


_MAX_CORES = 4096

_PROPERTIES = {
    "speed_gflops": _Property(1e-6, 1e6, "GFLOPS of one core", {}),
    "cores": _Property(1, _MAX_CORES, "cores", {}),
    "joining_days": _Property(0, 36_500, "days", DAYS),
    "lifetime_days": _Property(0, math.inf, "days", DAYS),
    "error_rate": _Property(0, 1, "a probability", SHARE),
    "wrong_rate": _Property(0, 1, "a probability", SHARE),
    "downstream": _Property(1, math.inf, "bytes per second", BYTES_PER_SECOND),
    "upstream": _Property(1, math.inf, "bytes per second", BYTES_PER_SECOND),
    "latency": _Property(0, 3_600, "seconds", SECONDS),
}

_AVAILABILITY_KEYS = {
    "availability": {"longest_down_hours"},
    "up_hours": {"down_hours", "longest_down_hours"},
    "daily_hours": {"days_a_week"},
    "trace": {"trace_period_days"},
}
"""The mutually exclusive keys that define availability, each with its allowed companion keys."""
_COMPANION_KEYS = sorted(set().union(*_AVAILABILITY_KEYS.values()))
_KEYS = ("count", "preset", *_PROPERTIES, *_AVAILABILITY_KEYS, *_COMPANION_KEYS)


def read_file(path: Path) -> list[HostGroup]:
    """Read host groups from a TOML file.  Errors name the file, the table and the key."""
    try:
        path = find_spelling_on_disk(path)
        data = parse_toml(path.read_bytes(), path)
    except OSError as error:
        raise ConfigurationError(
            f"--hosts {path}: this file can not be read: {error.strerror}"
        ) from None
    tables = data.pop("hosts", None)
    if data or not isinstance(tables, list):
        what = f"there is no key {next(iter(data))!r}" if data else "there are no hosts in it"
        raise ConfigurationError(f"{path}: {what}; write tables [[hosts]]")
    return [_read_table(path, number, table) for number, table in enumerate(tables, 1)]


def _read_table(path: Path, number: int, table: object) -> HostGroup:
    """Parse one ``[[hosts]]`` table, prefixing errors with its position in the file."""
    place = f"{path}, [[hosts]] number {number}"
    try:
        if not isinstance(table, dict):
            raise ConfigurationError("this is not a table")
        group = _HostTable(path.parent, table).read_group()
    except ConfigurationError as error:
        raise ConfigurationError(f"{place}: {error}") from None
    return dataclasses.replace(group, count=_read_count(f"{place}, count", table["count"]))


class _HostTable:
    """The parser for one ``[[hosts]]`` table.  Trace files are found relative to *folder*."""

    def __init__(self, folder: Path, table: dict[str, Any]) -> None:
        self.folder = folder
        self.table = table

    def read_group(self) -> HostGroup:
        """Return the group that the table describes; the caller sets its count."""
        for key in self.table:
            if key not in _KEYS:
                raise ConfigurationError(f"there is no key {key!r}; {suggest_name(key, _KEYS)}")
        if "count" not in self.table:
            raise ConfigurationError("how many hosts? Add count = 100")
        group = find_preset(str(self.table.get("preset", presets.DEFAULT_HOSTS)))
        changes: dict[str, Any] = {
            key: self._read_distribution(key) for key in _PROPERTIES if key in self.table
        }
        availability = self._read_availability(group.availability)
        return dataclasses.replace(group, **changes, availability=availability)

    def _read_distribution(self, key: str) -> Distribution:
        value = self.table[key]
        min_value, max_value, unit_name, units = _PROPERTIES[key]
        if key == "cores" and isinstance(value, dict):
            return self._read_core_counts(value)
        number = _number_or_none(value, units)
        if number is None and not isinstance(value, str):
            raise ConfigurationError(
                f"{key} is {value!r}, neither a number nor a distribution as a text"
            )
        distribution = constant(number) if number is not None else parse(str(value), units)
        # Check the 1st and 99th percentiles only, because a normal distribution is unbounded.
        extremes = distribution.quantile(0.01), distribution.quantile(0.99)
        if not all(min_value <= extreme <= max_value for extreme in extremes):
            raise ConfigurationError(
                f"{key} = {value!r} can not be; give {min_value:g} to {max_value:g}, {unit_name}"
            )
        return distribution if number is not None else distribution.clipped(min_value, max_value)

    def _read_core_counts(self, value: dict[str, Any]) -> Distribution:
        shares = {}
        for cores_text, share_text in value.items():
            cores, share = _number_or_none(cores_text), _number_or_none(share_text)
            if cores is None or share is None:
                continue
            if 1 <= cores <= _MAX_CORES and share > 0:
                shares[int(cores)] = share
        if not shares or len(shares) < len(value):
            raise ConfigurationError(
                f"cores = {value!r} can not be; write for example {{4 = 0.6, 8 = 0.4}}"
            )
        return presets.weighted_values(shares)

    def _read_availability(
        self, preset_model: AvailabilityModel | HostTraces
    ) -> AvailabilityModel | HostTraces:
        given = [key for key in _AVAILABILITY_KEYS if key in self.table]
        if len(given) > 1:
            raise ConfigurationError(f"there are {' and '.join(given)}; give one of them")
        key = given[0] if given else "availability"
        for companion in _COMPANION_KEYS:
            if companion in self.table and companion not in _AVAILABILITY_KEYS[key]:
                needed = [name for name, keys in _AVAILABILITY_KEYS.items() if companion in keys]
                raise ConfigurationError(f"{companion} goes with {' or '.join(needed)} alone")
        model = self._read_model(key, preset_model)
        max_down_hours = self._read_number("longest_down_hours", 0, math.inf, HOURS)
        return model if max_down_hours is None else _limit_down_times(model, max_down_hours, key)

    def _read_model(
        self, key: str, preset_model: AvailabilityModel | HostTraces
    ) -> AvailabilityModel | HostTraces:
        """Build the model that *key* and its companions describe, or return *preset_model*."""
        value = self.table.get(key)
        if key == "up_hours":
            if "down_hours" not in self.table:
                raise ConfigurationError("up_hours needs down_hours beside it")
            up = parse(str(value), HOURS)
            down = parse(str(self.table["down_hours"]), HOURS)
            if up.quantile(0.99) <= 0:
                raise ConfigurationError(f"up_hours = {value!r} can not be; give more than 0 hours")
            return RandomUpTimes(up.clipped(0, math.inf), down.clipped(0, math.inf))
        if key == "daily_hours":
            hours = self._read_number(key, 0, 24, HOURS)
            days = self._read_number("days_a_week", 1, 7, {})
            return DailyWindow(hours or 0.0, 7 if days is None else int(days))
        if key == "trace":
            period = self._read_number("trace_period_days", 0, 36_500, DAYS)
            return read_traces(self.folder / str(value), None if period is None else period * DAY)
        return preset_model if value is None else read_availability(str(value))

    def _read_number(self, key: str, low: float, high: float, units: Units) -> float | None:
        if key not in self.table:
            return None
        number = _number_or_none(self.table[key], units)
        if number is None or not low <= number <= high:
            raise ConfigurationError(
                f"{key} = {self.table[key]!r} can not be; give a number from {low:g} to {high:g}"
            )
        return number
