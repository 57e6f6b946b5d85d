"""Sets options in `<config>` of config.xml that `make_project` leaves out or sets wrongly.

`pyboinc setup` changes an option only if it still has the value from `make_project`.  Any other
value was chosen by somebody, and stays.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from pyboinc.backends.boinc.project_config import ONE_RESULT_PER_HOST, distinct_result_column
from pyboinc.backends.boinc.setup.daemon_processes import host_name
from pyboinc.backends.boinc.setup.xml_text import Edit, insert_element, replace_element
from pyboinc.backends.boinc.xml_elements import parse

DAILY_QUOTA = "daily_result_quota"

MIN_DAILY_QUOTA = 10_000
"""How many results a host must get each day for each core, to be busy even with short jobs."""

NEXT_REQUEST_DELAY = "next_rpc_delay"

PREFER_PRIMARY_PLATFORM = "prefer_primary_platform"
"""Without it, 64-bit clients that can run 32-bit programs get these half of the time."""

MAX_REQUEST_DELAY_SECONDS = 60
"""How long a host may wait until it contacts the project again.

Without a limit, a host that got no work may wait for a day, so batches would begin late.
"""


class Option(NamedTuple):
    """An element of `<config>`."""

    name: str
    #: the value that `make_project` writes, or None if it writes no such element
    default: str | None
    #: the value that jobs of PyBOINC need
    wanted: str


OPTIONS = (
    Option(ONE_RESULT_PER_HOST, None, "1"),
    Option(DAILY_QUOTA, "500", str(MIN_DAILY_QUOTA)),
    Option(NEXT_REQUEST_DELAY, None, str(MAX_REQUEST_DELAY_SECONDS)),
    Option(PREFER_PRIMARY_PLATFORM, None, "1"),
)


def host_options(root: Path) -> tuple[Option, ...]:
    """Return the options that must contain the name of this computer.

    `make_project` writes `localhost` if the computer's address has that name.  `bin/start` compares
    the option with the computer's own name, and then would start nothing.
    """
    default_host, host = "localhost", host_name()
    logs = (str(root / f"log_{name}") for name in (default_host, host))
    return Option("host", default_host, host), Option("log_dir", *logs)


def set_option(data: bytes, option: Option) -> tuple[bytes, list[Edit]]:
    """Return config.xml with the wanted value of *option*, and a list of the edits."""
    config = parse(data, "config.xml").find_all("config")[-1]
    current = config.find_text(option.name)
    if current == option.wanted or current not in (None, option.default):
        return data, []
    if option.name == ONE_RESULT_PER_HOST and distinct_result_column(config):
        return data, []
    element = f"<{option.name}>{option.wanted}</{option.name}>"
    if current is None:
        data, edit = insert_element(data, config, element)
    else:
        data, edit = replace_element(data, config.find_all(option.name)[-1], element)
    return data, [edit]
