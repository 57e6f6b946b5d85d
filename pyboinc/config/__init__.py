"""Resolves the value of each setting, and records where the value came from.

A setting can be given in several places, in this order of precedence::

    argument of pyboinc_master  >  flag  >  environment  >  pyboinc.toml  >  default

An invalid value is an error even if it is overridden, so that a mistake in ``pyboinc.toml`` shows
up immediately.  An empty environment variable and an argument of None count as unset.

Every master (the user's program that submits jobs) imports this module.  To keep startup fast it
avoids argparse, and imports a TOML parser only if there is a ``pyboinc.toml``.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.config import limits, program_flags, settings_file
from pyboinc.config.command_line import (
    as_argv,
    notes_on_flags,
    original_arguments,
    select_flags_for_pyboinc,
    settings_from_flags,
    split_argv,
    strip_flags_from_argv,
)
from pyboinc.config.environment import notes_on_variables, settings_from_environment
from pyboinc.config.limits import Limits
from pyboinc.config.program_flags import ProgramFlags
from pyboinc.config.readers import format_value
from pyboinc.config.settings_file import FILE_NAME
from pyboinc.config.table import BY_NAME, SETTINGS, GivenValue, Setting
from pyboinc.config.usage import asks_for_help, usage
from pyboinc.errors import ConfigurationError
from pyboinc.faults import FaultKind, FaultPlan, check_probabilities
from pyboinc.faults.latency import Latency
from pyboinc.typed.spelling import suggest_name

__all__ = [
    "FILE_NAME",
    "Row",
    "Settings",
    "as_argv",
    "asks_for_help",
    "flags_of_run",
    "load",
    "original_arguments",
    "split_argv",
    "strip_flags_from_argv",
    "usage",
]

#: The flags given to ``pyboinc run`` itself.  The program does not see them, and they are treated
#: as if they preceded the program's own flags.
flags_of_run: list[str] = []


class Row(NamedTuple):
    """One line of ``pyboinc config``."""

    name: str
    value: str
    origin: str
    help: str


class Settings:
    """The parsed values of all settings; immutable.  :mod:`pyboinc.config.table` describes each.

    ``settings.origin("seed")`` tells where a value came from: "argument", "--seed",
    "PYBOINC_SEED", "pyboinc.toml" or "default".
    """

    backend: str
    lab: bool
    project_dir: Path | None
    app: str
    batch_user: str | None
    project_timeout: float | None
    signing_key: Path | None
    #: None if unset, in which case the master picks a random seed and records it.
    seed: int | None
    failure_rate: float
    fault: Mapping[FaultKind, float]
    latency: Latency
    workers: int
    hosts: int
    boinc_clients: int
    serve: str | None
    public_url: str | None
    tls_certificate: Path | None
    tls_key: Path | None
    isolation: str
    quorum: int
    max_errors: int
    delay_bound: float
    priority: int
    memory: float
    disk: float
    fpops: float
    max_output: int
    include: tuple[str, ...]
    fresh: bool
    keep_results: bool
    accept_changes: bool
    accept_copy: bool
    quiet: bool
    no_progress: bool
    verbose: bool
    #: The default limits of a job, which ``pyboinc_call`` can override.
    limits: Limits
    #: Warnings to print on stderr, for example about a flag that looks like a typo of ours.
    notes: tuple[str, ...]
    #: Whether colours may be used: NO_COLOR is unset and TERM is not "dumb".
    color: bool
    #: Whether progress is shown at all.
    progress: bool
    #: Whether progress may use a live display when stderr is a terminal; false in CI.
    live: bool

    def __init__(
        self,
        values: Mapping[str, Any],
        origins: Mapping[str, str],
        environ: Mapping[str, str],
        notes: Iterable[str] = (),
    ) -> None:
        shows_progress = not (values["quiet"] or values["no_progress"])
        vars(self).update(
            values,
            limits=Limits(**{name: values[name] for name in limits.LIMIT_READERS}),
            notes=tuple(notes),
            color=not environ.get("NO_COLOR") and environ.get("TERM") != "dumb",
            progress=shows_progress,
            live=shows_progress and environ.get("CI", "").lower() in ("", "0", "false"),
            _origins=dict(origins),
        )

    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(f"settings can not be changed: {name}")

    def origin(self, name: str) -> str:
        """Return where the setting *name* came from; raise ``KeyError`` if it does not exist."""
        origin: str = vars(self)["_origins"][name]
        return origin

    def given(self, names: Iterable[str]) -> dict[str, Any]:
        """Return the values of those settings in *names* that were set explicitly."""
        return {name: getattr(self, name) for name in names if self.origin(name) != "default"}

    @property
    def is_served(self) -> bool:
        """Whether the emulated project is served to real BOINC clients."""
        return bool(self.boinc_clients or self.serve or self.public_url or self.tls_certificate)

    def fault_plan(self, seed: int) -> FaultPlan:
        """Return the faults that these settings ask for, drawn from *seed*."""
        return FaultPlan(self.failure_rate, self.fault, seed)

    def describe(self) -> list[Row]:
        """Return a row for every setting, in the order of the table."""
        rows = []
        for setting in SETTINGS:
            text = format_value(getattr(self, setting.name)) or setting.default_text
            rows.append(Row(setting.name, text, self.origin(setting.name), setting.help))
        return rows


def load(
    job_directory: Path,
    *,
    arguments: Mapping[str, object] | None = None,
    argv: Sequence[str] = (),
    environ: Mapping[str, str] | None = None,
) -> Settings:
    """Load the settings for a master that runs in *job_directory*.

    *argv* is the command line without the program's name; unknown flags are left to the program.
    *environ* defaults to ``os.environ``.  Raises ``ConfigurationError``, naming the source, for an
    invalid value and for an unknown name in *arguments* or in the settings file.
    """
    environ = os.environ if environ is None else environ
    from_arguments = _settings_from_arguments(arguments or {})
    program = program_flags.scan_program_flags() if argv else ProgramFlags("")
    # In "pyboinc run --seed 1 app.py --quorum 2" there are flags before and after the program.
    before_program = split_argv(flags_of_run).flags
    settled_names = {*from_arguments, *(setting.name for setting, _ in before_program)}
    after_program = split_argv(argv, program.flags).flags
    flags_for_pyboinc, notes_on_shared = select_flags_for_pyboinc(
        after_program, program, settled_names
    )
    path, notes_on_files = settings_file.find_settings_file(Path(job_directory))
    sources = (
        from_arguments,
        settings_from_flags([*before_program, *flags_for_pyboinc]),
        settings_from_environment(environ),
        settings_file.settings_from_file(path),
    )
    values, origins = {}, {}
    for setting in SETTINGS:
        given_values = [
            _read_value(setting, source[setting.name])
            for source in sources
            if setting.name in source
        ]
        default = (setting.default_value(), "default")
        values[setting.name], origins[setting.name] = given_values[0] if given_values else default
    _choose_backend(values, origins)
    check_probabilities(values["fault"], values["failure_rate"])
    notes = [*notes_on_flags(argv, program), *notes_on_shared]
    notes += [*notes_on_variables(environ), *notes_on_files]
    return Settings(values, origins, environ, notes)


def _read_value(setting: Setting, given: GivenValue) -> tuple[Any, str]:
    """Return the parsed value and its origin."""
    try:
        return setting.read(given.value), given.origin
    except ValueError as error:
        raise ConfigurationError(f"{given.place}: {given.value!r} {error}") from None


def _choose_backend(values: dict[str, Any], origins: dict[str, str]) -> None:
    """Choose the backend if none was given: lab if requested, boinc if a project is set, or local.

    BOINC_PROJECT_DIR alone does not select boinc.  Many administrators always have it in their
    environment, and a trial run must not reach a real project by accident.
    """
    if values["lab"]:
        if values["backend"] not in (None, "lab"):
            raise ConfigurationError(
                f"{origins['lab']} sends the jobs to the lab, and {origins['backend']} to the "
                f"backend {values['backend']!r}; leave one of them out"
            )
        values["backend"], origins["backend"] = "lab", origins["lab"]
    if values["backend"] is None:
        if origins["project_dir"] in ("default", "BOINC_PROJECT_DIR"):
            values["backend"] = "local"
        else:
            values["backend"] = "boinc"
            origins["backend"] = f"default, as {origins['project_dir']} names a project"


def _settings_from_arguments(arguments: Mapping[str, object]) -> dict[str, GivenValue]:
    for name in arguments:
        if name not in BY_NAME:
            raise ConfigurationError(f"there is no setting {name!r}; {suggest_name(name, BY_NAME)}")
    return {
        name: GivenValue(value, "argument", f"argument {name}")
        for name, value in arguments.items()
        if value is not None
    }
