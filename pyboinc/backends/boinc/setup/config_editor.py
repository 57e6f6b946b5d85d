"""Edits config.xml: adds the app's daemons, and the options that PyBOINC needs.

An option is changed only if it still has the value from `make_project`.  Any other value was chosen
by somebody, and stays.
"""

from __future__ import annotations

import textwrap
from pathlib import Path
from typing import NamedTuple

from pyboinc.backends.boinc import daemon_config
from pyboinc.backends.boinc.daemon_config import Daemon
from pyboinc.backends.boinc.project_config import (
    CONFIG_XML,
    ONE_RESULT_PER_HOST,
    distinct_result_column,
)
from pyboinc.backends.boinc.setup.daemon_processes import host_name
from pyboinc.backends.boinc.setup.xml_text import Edit, insert_element, replace_element
from pyboinc.backends.boinc.xml_elements import Element, parse
from pyboinc.errors import ConfigurationError


class Option(NamedTuple):
    """An element of `<config>`."""

    name: str
    #: the value that `make_project` writes, or None if it writes no such element
    default: str | None
    #: the value that jobs of PyBOINC need
    wanted: str


OPTIONS = (
    Option(ONE_RESULT_PER_HOST, None, "1"),
    # Results for each core and day: enough to keep a host busy even with short jobs.
    Option("daily_result_quota", "500", "10000"),
    # Seconds.  Without a limit, a host that got no work may wait for a day before it asks again.
    Option("next_rpc_delay", None, "60"),
    # Without it, 64-bit clients that can run 32-bit programs get these half of the time.
    Option("prefer_primary_platform", None, "1"),
)


class ConfigEditor:
    """Changes the text of config.xml in memory, and appends each change to *edits*."""

    def __init__(self, data: bytes, edits: list[Edit]) -> None:
        self.data = data
        self._edits = edits

    @property
    def daemons(self) -> list[Daemon]:
        """The daemons in the present text."""
        return daemon_config.parse_daemons(parse(self.data, CONFIG_XML))

    def set_option(self, option: Option) -> None:
        """Give *option* the wanted value, unless somebody has chosen another one."""
        config = parse(self.data, CONFIG_XML).find_all("config")[-1]
        current = config.find_text(option.name)
        if current == option.wanted or current not in (None, option.default):
            return
        if option.name == ONE_RESULT_PER_HOST and distinct_result_column(config):
            return
        text = f"<{option.name}>{option.wanted}</{option.name}>"
        if current is None:
            self._insert(config, text)
        else:
            self._replace(config.find_all(option.name)[-1], text)

    def add_feeder_flags(self) -> None:
        """Give the project's feeders the flags that they need."""
        for daemon in reversed(self.daemons):  # because an edit moves the elements after it
            if flags := daemon.missing_feeder_flags:
                self._set_command(daemon, " ".join([daemon.command, *flags]))

    def ensure_daemon(self, kind: str, app: str, validator: str, any_validator: bool) -> None:
        """Add or update the app's daemon of this *kind*.

        Raises if somebody else has added one that does something else.  With *any_validator*,
        somebody else's validator is accepted whatever it does.
        """
        command = daemon_config.daemon_command(kind, app, validator)
        written = "".join(edit.after for edit in self._edits)
        present = daemon_config.find_daemons(self.daemons, app, kind)
        ours = [daemon for daemon in present if f"<cmd>{daemon.command}</cmd>" in written]
        others = [daemon for daemon in present if daemon not in ours]
        if kind == daemon_config.ASSIMILATOR:
            has_equivalent = any(daemon.delivers_to_pyboinc for daemon in others)
        else:
            has_equivalent = any(any_validator or d.validator_name == validator for d in others)
        if has_equivalent or any(daemon.command == command for daemon in ours):
            return
        if ours:  # an earlier PyBOINC has written it, or the validator is another one now
            self._set_command(ours[0], command)
        elif others:
            raise ConfigurationError(
                f"config.xml has another {kind} for the app {app}: "
                f"{others[0].command!r}; take it out, or choose another --app"
            )
        else:
            self._add_daemon(daemon_config.daemon_xml(kind, app, validator))

    def _add_daemon(self, text: str) -> None:
        root = parse(self.data, CONFIG_XML)
        if parents := root.find_all("daemons"):
            self._insert(parents[0], text)
        else:
            self._insert(root, f"<daemons>\n{textwrap.indent(text, '    ')}\n</daemons>")

    def _set_command(self, daemon: Daemon, command: str) -> None:
        self._replace(daemon.element.find_all("cmd")[-1], f"<cmd>{command}</cmd>")

    def _insert(self, parent: Element, text: str) -> None:
        self.data, edit = insert_element(self.data, parent, text)
        self._edits.append(edit)

    def _replace(self, element: Element, text: str) -> None:
        self.data, edit = replace_element(self.data, element, text)
        self._edits.append(edit)


def with_host_name(data: bytes, root: Path) -> bytes:
    """Return config.xml with the name of this computer in place of `localhost`.

    `make_project` writes `localhost` if the computer's address has that name, and then `bin/start`
    starts nothing.  The edits are not recorded, so `--remove` leaves them: all apps need them.
    """
    editor = ConfigEditor(data, [])
    editor.set_option(Option("host", "localhost", host_name()))
    editor.set_option(
        Option("log_dir", str(root / "log_localhost"), str(root / f"log_{host_name()}"))
    )
    return editor.data
