"""Parses the daemons in a project's config.xml, and defines the commands that PyBOINC needs."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable
from itertools import pairwise
from typing import NamedTuple

from pyboinc.backends.boinc import scripts
from pyboinc.backends.boinc.xml_elements import Element

VALIDATOR, ASSIMILATOR = "validator", "assimilator"

KINDS = (VALIDATOR, ASSIMILATOR)
"""The daemons that each app needs: a validator checks results, and an assimilator delivers them."""

MAX_CREDIT = 100_000
"""The cap on a result's credit, equal to 25 days on a 20 GFLOPS core.

Credit depends on the run time that a host claims, which no workunit limit restricts.
"""

_CREDIT_FLAG = f"--max_granted_credit {MAX_CREDIT}"

_VALIDATOR_COMMAND = f"script_validator -d 3 --app {{app}} {_CREDIT_FLAG} --init_script"

VALIDATOR_COMMANDS = {
    "trivial": f"{_VALIDATOR_COMMAND} {scripts.PRESENT}",
    "bitwise": f"{_VALIDATOR_COMMAND} {scripts.PRESENT} --compare_script {scripts.SAME}",
    "script": f"{_VALIDATOR_COMMAND} {scripts.VALIDATE} --compare_script {scripts.COMPARE}",
}
"""The command for each name that `pyboinc setup --validator` accepts."""

_SAMPLE_VALIDATORS = {"sample_trivial_validator": "trivial", "sample_bitwise_validator": "bitwise"}
"""Maps BOINC's sample validators to their equivalents in :data:`VALIDATOR_COMMANDS`.

Earlier PyBOINC releases installed these.  They may treat two missing outputs as equal.
"""

_ASSIMILATOR_COMMAND = (
    f"script_assimilator -d 3 --app {{app}} --sleep_interval 1 --script {scripts.ASSIMILATE}"
)

_ASSIMILATOR_SCRIPTS = {scripts.ASSIMILATE, "pyboinc_deliver"}
"""The programs that an assimilator may call to deliver results to PyBOINC.

``pyboinc_deliver`` is a compiled program from an earlier release; it falls back on the script.
"""

_FEEDER_ORDER_FLAGS = (
    "random_order",
    "random_order_db",
    "priority_asc",
    "priority_order",
    "priority_order_create_time",
    "batch_accel",
)

_DAEMON_XML = """\
<daemon>
    <cmd>{command}</cmd>
    <output>{name}.log</output>
    <pid_file>{name}.pid</pid_file>
</daemon>"""


class Daemon(NamedTuple):
    """A daemon in config.xml, with the defaults that `bin/start` uses."""

    element: Element
    command: str
    output: str
    pid_file: str
    host: str
    disabled: bool

    @property
    def words(self) -> list[str]:
        """The command, split into words."""
        try:
            return shlex.split(self.command)
        except ValueError:
            return self.command.split()

    @property
    def program(self) -> str:
        """The name of the program, without its directory."""
        return os.path.basename(self.words[0]) if self.words else ""

    @property
    def app(self) -> str | None:
        """The app that the daemon works for, or None if it has no flag `--app`."""
        for word, next_word in pairwise(self.words):
            if word in ("--app", "-app"):
                return next_word
        return None

    @property
    def delivers_to_pyboinc(self) -> bool:
        """Whether this is an assimilator that calls PyBOINC's script, whatever its other flags."""
        calls_script = not _ASSIMILATOR_SCRIPTS.isdisjoint(self.words)
        return self.program == "script_assimilator" and calls_script

    @property
    def validator_name(self) -> str | None:
        """This validator's key in :data:`VALIDATOR_COMMANDS`, or None if it matches none."""
        if self.program == "script_validator":
            for name, command in VALIDATOR_COMMANDS.items():
                if _scripts_in(self.words) == _scripts_in(command.split()):
                    return name
        return _SAMPLE_VALIDATORS.get(self.program)

    @property
    def missing_feeder_flags(self) -> list[str]:
        """The required flags that this feeder lacks; empty for other daemons.

        The feeder has 100 slots, and a result stays in its slot until a host takes it.  No host is
        eligible for a job that has failed on every host, so 100 such jobs block the project.
        `--purge_stale` evicts them after a minute, and `--random_order` keeps them from returning
        immediately.  An order that the administrator chose is left alone.
        """
        if self.program != "feeder":
            return []
        flags = {word.lstrip("-") for word in self.words if word.startswith("-")}
        missing = []
        if "purge_stale" not in flags:
            missing.append("--purge_stale 1")
        if flags.isdisjoint(_FEEDER_ORDER_FLAGS):
            missing.append("--random_order")
        return missing


def daemon_command(kind: str, app: str, validator: str) -> str:
    """Return the command of a daemon; *validator* is a name in :data:`VALIDATOR_COMMANDS`."""
    command = _ASSIMILATOR_COMMAND if kind == ASSIMILATOR else VALIDATOR_COMMANDS[validator]
    return command.format(app=app)


def daemon_xml(kind: str, app: str, validator: str) -> str:
    """Return the ``<daemon>`` element for config.xml.

    The log and pid files are named after the app, because other apps may use the same program.
    """
    return _DAEMON_XML.format(command=daemon_command(kind, app, validator), name=f"{app}_{kind}")


def parse_daemons(xml_root: Element) -> list[Daemon]:
    """Return all daemons in config.xml; *xml_root* is its root element."""
    return [
        _parse_daemon(element)
        for parent in xml_root.find_all("daemons")
        for element in parent.find_all("daemon")
    ]


def find_daemons(daemons: Iterable[Daemon], app: str, kind: str) -> list[Daemon]:
    """Return the *daemons* of the given *kind* that serve *app*."""
    return [daemon for daemon in daemons if daemon.app == app and kind in daemon.program]


def detects_missing_outputs(daemons: Iterable[Daemon], app: str) -> bool:
    """Return whether the validators of *app* refuse a result that has no output."""
    validators = find_daemons(daemons, app, VALIDATOR)
    return bool(validators) and all(
        daemon.validator_name and daemon.program not in _SAMPLE_VALIDATORS for daemon in validators
    )


def _scripts_in(words: Iterable[str]) -> set[str]:
    return set(words).intersection(scripts.NAMES)


def _parse_daemon(element: Element) -> Daemon:
    command = element.value("cmd")
    program = os.path.basename(command.split()[0]) if command.split() else ""
    return Daemon(
        element=element,
        command=command,
        output=element.value("output") or f"{program}.log",
        pid_file=element.value("pid_file") or f"{program}.pid",
        host=element.value("host"),
        disabled=element.value("disabled") not in ("", "0"),
    )
