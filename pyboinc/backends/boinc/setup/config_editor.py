"""Edits config.xml: adds the app's daemons, and the options that PyBOINC needs.

An option is changed only if it is absent or still has the value that BOINC's `make_project` wrote.
Any other value is the administrator's choice and is left alone.
"""

from __future__ import annotations

import textwrap
from pathlib import Path
from typing import NamedTuple

from pyboinc.backends.boinc import daemon_config
from pyboinc.backends.boinc.daemon_config import Daemon
from pyboinc.backends.boinc.project import (
    CONFIG_XML,
    ONE_RESULT_PER_HOST,
    distinct_result_column,
)
from pyboinc.backends.boinc.setup.daemon_processes import host_name
from pyboinc.backends.boinc.setup.xml_text import Edit, insert_element, replace_element
from pyboinc.backends.boinc.xml_elements import Element, parse
from pyboinc.errors import ConfigurationError


class Option(NamedTuple):
    """An option in the `<config>` element of config.xml."""

    name: str
    #: the value that `make_project` writes, or None if it writes no such element
    default: str | None
    #: the value that PyBOINC needs
    wanted: str


OPTIONS = (
    Option(ONE_RESULT_PER_HOST, None, "1"),
    # Results per core per day: enough to keep a host busy even with short jobs.
    Option("daily_result_quota", "500", "10000"),
    # In seconds.  Without it, a host that got no work may wait a day before asking again.
    Option("next_rpc_delay", None, "60"),
    # Without it, 64-bit hosts that also support 32 bits get the 32-bit version half the time.
    Option("prefer_primary_platform", None, "1"),
)


class ConfigEditor:
    """Edits the text of config.xml in memory, and appends each change to *edits*."""

    def __init__(self, data: bytes, edits: list[Edit]) -> None:
        self.data = data
        self._edits = edits

    @property
    def daemons(self) -> list[Daemon]:
        """The daemons in the edited text."""
        return daemon_config.parse_daemons(parse(self.data, CONFIG_XML))

    def set_option(self, option: Option) -> None:
        """Set *option* to its wanted value, unless the administrator chose a different one."""
        config = parse(self.data, CONFIG_XML).find_all("config")[-1]
        current = config.find_text(option.name)
        if current == option.wanted or current not in (None, option.default):
            return
        if option.name == ONE_RESULT_PER_HOST and distinct_result_column(config):
            return  # the stricter per-user option is enabled
        text = f"<{option.name}>{option.wanted}</{option.name}>"
        if current is None:
            self._insert(config, text)
        else:
            self._replace(config.find_all(option.name)[-1], text)

    def add_feeder_flags(self) -> None:
        """Add any missing required flags to the project's feeders."""
        for daemon in reversed(self.daemons):  # an edit shifts the offsets of later elements
            if flags := daemon.missing_feeder_flags:
                self._set_command(daemon, " ".join([daemon.command, *flags]))

    def ensure_daemon(self, kind: str, app: str, validator: str, any_validator: bool) -> None:
        """Add or update the app's daemon of this *kind*.

        Raises if the administrator has configured a daemon of this kind that behaves differently.
        With *any_validator*, any validator of the administrator's is accepted.
        """
        command = daemon_config.daemon_command(kind, app, validator)
        added_text = "".join(edit.after for edit in self._edits)
        existing = daemon_config.find_daemons(self.daemons, app, kind)
        ours = [daemon for daemon in existing if f"<cmd>{daemon.command}</cmd>" in added_text]
        others = [daemon for daemon in existing if daemon not in ours]
        if kind == daemon_config.ASSIMILATOR:
            has_equivalent = any(daemon.delivers_to_pyboinc for daemon in others)
        elif any_validator:
            has_equivalent = bool(others)
        else:
            has_equivalent = any(daemon.validator_name == validator for daemon in others)
        if has_equivalent or any(daemon.command == command for daemon in ours):
            return
        if ours:  # written by an older PyBOINC, or for a different validator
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
    """Return config.xml with `localhost` replaced by this computer's name.

    `make_project` writes `localhost` if the computer's address resolves to that name, and then
    `bin/start` starts nothing.  Every app needs this fix, so it is not recorded for `--remove`.
    """
    editor = ConfigEditor(data, [])
    editor.set_option(Option("host", "localhost", host_name()))
    editor.set_option(
        Option("log_dir", str(root / "log_localhost"), str(root / f"log_{host_name()}"))
    )
    return editor.data
