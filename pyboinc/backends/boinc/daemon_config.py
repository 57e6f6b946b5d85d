"""The daemons of an app in config.xml: a validator judges results, an assimilator delivers them."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from itertools import pairwise
from typing import NamedTuple

from pyboinc.backends.boinc import scripts
from pyboinc.backends.boinc.xml_elements import Element

VALIDATOR, ASSIMILATOR = "validator", "assimilator"

KINDS = (VALIDATOR, ASSIMILATOR)

MAX_CREDIT = 100_000
"""The highest credit for a result: that of 25 days on a core of 20 GFLOPS.

Credit depends on how long a host claims to have worked, and no limit of a workunit bounds that.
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
"""BOINC's own validators, which earlier versions set up, and the names of those like them.

They may find two missing outputs equal.
"""

_ASSIMILATOR_COMMAND = (
    f"script_assimilator -d 3 --app {{app}} --sleep_interval 1 --script {scripts.ASSIMILATE}"
)

_ASSIMILATOR_SCRIPTS = {scripts.ASSIMILATE, "pyboinc_deliver"}
"""What an assimilator may call to deliver results to PyBOINC.

An earlier version set up the compiled program ``pyboinc_deliver``, which calls the script for
everything unusual.
"""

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
        return self.words[0].rpartition("/")[2] if self.words else ""

    @property
    def app(self) -> str:
        """The app that the daemon works for, or "" if it has no flag `--app`."""
        for word, next_word in pairwise(self.words):
            if word in ("--app", "-app"):
                return next_word
        return ""


def daemon_command(kind: str, app: str, validator: str) -> str:
    """Return the command of a daemon; *validator* is a name in :data:`VALIDATOR_COMMANDS`."""
    command = _ASSIMILATOR_COMMAND if kind == ASSIMILATOR else VALIDATOR_COMMANDS[validator]
    return command.format(app=app)


def daemon_xml(kind: str, app: str, validator: str) -> str:
    """Return the element of config.xml for a daemon.

    Log and pid file are named after the app, because other apps may use the same program.
    """
    return _DAEMON_XML.format(command=daemon_command(kind, app, validator), name=f"{app}_{kind}")


def read_daemons(xml_root: Element) -> list[Daemon]:
    """Return all daemons in config.xml; *xml_root* is its root element."""
    elements = [
        element
        for daemons in xml_root.find_all("daemons")
        for element in daemons.find_all("daemon")
    ]
    return [_parse_daemon(element) for element in elements]


def read_app_daemons(xml_root: Element, app: str, kind: str) -> list[Daemon]:
    """Return the daemons of this *kind* that work for *app*."""
    return [
        daemon for daemon in read_daemons(xml_root) if daemon.app == app and kind in daemon.program
    ]


def is_pyboinc_assimilator(daemon: Daemon) -> bool:
    """Return whether *daemon* delivers results to PyBOINC.  Its other flags don't matter."""
    has_our_script = not _ASSIMILATOR_SCRIPTS.isdisjoint(daemon.words)
    return daemon.program == "script_assimilator" and has_our_script


def validator_name(daemon: Daemon) -> str:
    """Return the name in :data:`VALIDATOR_COMMANDS` for *daemon*, or "" for any other validator.

    The name depends on the scripts that the daemon calls, not on its other flags.
    """
    return _SAMPLE_VALIDATORS.get(daemon.program) or _pyboinc_validator_name(daemon)


def detects_missing_outputs(xml_root: Element, app: str) -> bool:
    """Return whether the validators of *app* refuse a result that has no output."""
    validators = read_app_daemons(xml_root, app, VALIDATOR)
    return bool(validators) and all(map(_pyboinc_validator_name, validators))


def _pyboinc_validator_name(daemon: Daemon) -> str:
    if daemon.program == "script_validator":
        for name, command in VALIDATOR_COMMANDS.items():
            if _scripts_in(daemon.words) == _scripts_in(command.split()):
                return name
    return ""


def _scripts_in(words: Iterable[str]) -> set[str]:
    return {*words}.intersection(scripts.NAMES)


def _parse_daemon(element: Element) -> Daemon:
    command = element.value("cmd")
    program = (command.split() or [""])[0].rpartition("/")[2]
    return Daemon(
        element=element,
        command=command,
        output=element.value("output") or f"{program}.log",
        pid_file=element.value("pid_file") or f"{program}.pid",
        host=element.value("host"),
        disabled=element.value("disabled") not in ("", "0"),
    )


def app_validator_name(xml_root: Element, app: str) -> str:
    """Return the name in :data:`VALIDATOR_COMMANDS` of the validator of *app*, or ""."""
    return next(filter(None, map(validator_name, read_app_daemons(xml_root, app, VALIDATOR))), "")
