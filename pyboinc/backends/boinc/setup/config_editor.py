"""Edits config.xml: adds the app's daemons, and the options that PyBOINC needs.

An option is changed only if it is absent or still has the value that BOINC's `make_project` wrote.
Any other value is the administrator's choice and is left alone.
"""

from __future__ import annotations

import textwrap
from html import escape
from pathlib import Path

from pyboinc.backends.boinc import daemon_config, scripts
from pyboinc.backends.boinc.daemon_config import Daemon, DaemonKind
from pyboinc.backends.boinc.project import (
    CONFIG_XML,
    ONE_RESULT_PER_HOST,
    requires_distinct_hosts,
)
from pyboinc.backends.boinc.setup.daemon_processes import host_name
from pyboinc.backends.boinc.xml_elements import (
    Element,
    TextReplacement,
    insert_element,
    parse,
    replace_element,
)
from pyboinc.errors import ConfigurationError

_DAEMON_XML = """\
<daemon>
    <cmd>{command}</cmd>
    <output>{name}.log</output>
    <pid_file>{name}.pid</pid_file>
</daemon>"""


class ConfigEditor:
    """Edits the text of config.xml in memory.

    *history* lists PyBOINC's earlier edits, which tell its daemons from the administrator's.  New
    edits are appended to it.
    """

    def __init__(self, data: bytes, history: list[TextReplacement]) -> None:
        self.data = data
        self._history = history

    @property
    def daemons(self) -> list[Daemon]:
        return daemon_config.parse_daemons(parse(self.data, CONFIG_XML))

    @property
    def options(self) -> Element:
        return parse(self.data, CONFIG_XML).find_all("config")[-1]

    def set_recommended_options(self) -> None:
        """Set the options that quorums and short jobs need."""
        if not requires_distinct_hosts(self.options):
            self.set_option(ONE_RESULT_PER_HOST, "1")
        # Results per core per day: enough to keep a host busy even with short jobs.
        self.set_option("daily_result_quota", "10000", initial="500")
        # In seconds.  Without it, a host that got no work may wait a day before asking again.
        self.set_option("next_rpc_delay", "60")
        # Hosts drop the jobs that were cancelled, or that a backup has finished before they start.
        self.set_option("send_result_abort", "1")
        # How long a host stays away if it asks while the feeder restarts; by default an hour.
        self.set_option("maintenance_delay", "60")
        # Without it, 64-bit hosts that also support 32 bits get the 32-bit version half the time.
        self.set_option("prefer_primary_platform", "1")

    def set_option(self, name: str, wanted: str, initial: str | None = None) -> None:
        """Set an option if it is absent, or has the *initial* value from `make_project`."""
        options = self.options
        current = options.find_text(name)
        if current is None:
            self._insert(options, _element_xml(name, wanted))
        elif current == initial and current != wanted:
            self._set_text(options.find_all(name)[-1], wanted)

    def add_feeder_flags(self) -> None:
        for daemon in reversed(self.daemons):  # an edit shifts the offsets of later elements
            if flags := daemon_config.missing_feeder_flags(daemon):
                self._set_command(daemon, " ".join([daemon.command, *flags]))
            elif self._overrides_feeder_order(daemon):
                self._set_command(daemon, daemon.command.removesuffix(" --random_order"))

    def _overrides_feeder_order(self, daemon: Daemon) -> bool:
        """Return whether an earlier release appended its order to the administrator's."""
        command = _element_xml("cmd", daemon.command)
        return daemon.command.endswith(" --random_order") and any(
            command in edit.after
            and "by_batch" in edit.before
            and "random_order" not in edit.before
            for edit in self._history
        )

    def ensure_validator(self, app: str, name: str | None) -> None:
        """Give *app* the validator *name*.  With None, any validator that it has will do."""
        ours, theirs = self._find_daemons(app, DaemonKind.VALIDATOR)
        if any(name in (None, daemon_config.identify_validator(daemon)) for daemon in theirs):
            return
        current_name = daemon_config.identify_validator(ours[0]) if ours else None
        command = daemon_config.validator_command(app, name or current_name or "trivial")
        self._install_daemon(app, DaemonKind.VALIDATOR, command)

    def ensure_assimilator(self, app: str) -> None:
        """Give *app* an assimilator that delivers outputs to PyBOINC."""
        _, theirs = self._find_daemons(app, DaemonKind.ASSIMILATOR)
        if not any(map(daemon_config.delivers_to_pyboinc, theirs)):
            command = daemon_config.assimilator_command(app)
            self._install_daemon(app, DaemonKind.ASSIMILATOR, command)

    def ensure_policy_daemon(self, app: str) -> None:
        """Give *app* the daemon that limits what hosts hold, and makes backups."""
        if not daemon_config.find_daemons(self.daemons, app, DaemonKind.POLICY):
            self._install_daemon(app, DaemonKind.POLICY, f"{scripts.POLICY} --app {app}")

    def _find_daemons(self, app: str, kind: DaemonKind) -> tuple[list[Daemon], list[Daemon]]:
        """Return the app's daemons of this *kind*: those that PyBOINC wrote, and the others."""
        daemons = daemon_config.find_daemons(self.daemons, app, kind)
        ours = [
            daemon
            for daemon in daemons
            if any(_element_xml("cmd", daemon.command) in edit.after for edit in self._history)
        ]
        return ours, [daemon for daemon in daemons if daemon not in ours]

    def _install_daemon(self, app: str, kind: DaemonKind, command: str) -> None:
        """Update PyBOINC's daemon or add one; raise if the administrator's is in the way."""
        ours, theirs = self._find_daemons(app, kind)
        if ours:
            if all(daemon.command != command for daemon in ours):
                self._set_command(ours[0], command)
            return
        if theirs:
            raise ConfigurationError(
                f"config.xml has another {kind} for the app {app}: "
                f"{theirs[0].command!r}; remove it, or choose another --app"
            )
        xml = _DAEMON_XML.format(name=f"{app}_{kind}", command=command)
        root = parse(self.data, CONFIG_XML)
        if parents := root.find_all("daemons"):
            self._insert(parents[0], xml)
        else:
            self._insert(root, f"<daemons>\n{textwrap.indent(xml, '    ')}\n</daemons>")

    def _set_command(self, daemon: Daemon, command: str) -> None:
        self._set_text(daemon.element.find_all("cmd")[-1], command)

    def _set_text(self, element: Element, text: str) -> None:
        self.data, edit = replace_element(self.data, element, _element_xml(element.name, text))
        self._history.append(edit)

    def _insert(self, parent: Element, xml: str) -> None:
        self.data, edit = insert_element(self.data, parent, xml)
        self._history.append(edit)


def _element_xml(name: str, text: str) -> str:
    return f"<{name}>{escape(text, quote=False)}</{name}>"


def with_host_name(data: bytes, root: Path) -> bytes:
    """Put this computer's name into `host` and `log_dir`, if they are absent or say `localhost`.

    `make_project` writes `localhost` if the computer's address resolves to that name, and then
    `bin/start` starts nothing.  Every app needs this fix, so it is not recorded for `--remove`.
    """
    editor = ConfigEditor(data, [])
    editor.set_option("host", host_name(), initial="localhost")
    editor.set_option("log_dir", str(root / f"log_{host_name()}"), str(root / "log_localhost"))
    return editor.data
