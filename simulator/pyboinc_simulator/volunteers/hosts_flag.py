"""Parses the simulator's ``--hosts`` option: a count, presets, or a TOML file of host groups.

::

    200                                          200 hosts of the default preset
    einstein-2016:500                            a preset and a count
    einstein-2016/daily:500                      ... with another availability
    einstein-2016/seti-all-iid@24h:500           ... with no down-time longer than a day
    lhc-2024/0.7:20                              ... up 70 % of the time
    seti-2016-all:900+lhc-2024/always:10         several groups (or repeat the option)
    hosts.toml                                   groups described in a file (``hosts_file.py``)
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from pathlib import Path

from pyboinc.errors import ConfigurationError
from pyboinc.typed.characters import plain_characters
from pyboinc.typed.quantities import parse_number
from pyboinc_simulator.volunteers import presets
from pyboinc_simulator.volunteers.host_values import find_preset, parse_availability, parse_count
from pyboinc_simulator.volunteers.hosts_file import read_file
from pyboinc_simulator.volunteers.population import HostGroup

_EXAMPLES = (
    "write for example 200, seti-2016-all:1000, seti-2016-all/daily:50 or the name of a .toml"
)


def read_hosts(texts: Iterable[str]) -> tuple[HostGroup, ...]:
    """Parse ``--hosts`` values into host groups; raise ``ConfigurationError`` if invalid."""
    groups = [group for text in texts for group in _read_groups(text.strip())]
    if all(group.count == 0 for group in groups):
        raise ConfigurationError(f"--hosts: there are no hosts; {_EXAMPLES}")
    return tuple(groups)


def with_preset_name(text: str) -> str:
    """Prefix a bare count with the default preset's name; return other *text* unchanged."""
    return f"{presets.DEFAULT_HOSTS}:{text}" if _is_bare_count(text) else text


def _read_groups(text: str) -> list[HostGroup]:
    if text.lower().endswith((".toml", ".toml.txt")):
        return read_file(Path(text))
    text = plain_characters(text)  # undo a word processor's dashes, quotes and spaces
    return [_parse_group(part.strip()) for part in text.split("+")]


def _parse_group(text: str) -> HostGroup:
    """Parse ``PRESET[/AVAILABILITY]:COUNT``, or a bare count."""
    if ":" in text:
        kind, _, count = text.rpartition(":")
    elif _is_bare_count(text):
        kind, count = presets.DEFAULT_HOSTS, text
    else:
        kind, count = text, ""
    name, slash, availability = kind.partition("/")
    group = find_preset(name)
    if slash:
        group = dataclasses.replace(group, availability=parse_availability(availability))
    if not count:
        raise ConfigurationError(f"--hosts {text}: how many hosts? Write {text}:1000")
    return dataclasses.replace(group, count=parse_count(f"--hosts {text}", count))


def _is_bare_count(text: str) -> bool:
    try:
        return parse_number(text) is not None
    except ValueError:
        return True  # an ambiguous number; parse_count() will say so
