"""Holds the final value of every setting, and where each came from."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.config.limits import LIMIT_READERS, Limits
from pyboinc.config.readers import format_value
from pyboinc.config.table import SETTINGS
from pyboinc.faults import FaultKind, FaultPlan
from pyboinc.faults.latency import Latency

DEFAULT_ORIGIN = "default"


class SettingDescription(NamedTuple):
    """One line of ``pyboinc config``."""

    name: str
    value: str
    origin: str
    help: str


@dataclass(frozen=True, eq=False, repr=False)
class Settings:
    """The parsed values of all settings; :mod:`pyboinc.config.table` describes each."""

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

    #: Warnings to print on stderr, for example about a flag that looks like a typo of ours.
    notes: tuple[str, ...]
    #: Whether colours may be used: NO_COLOR is unset and TERM is not "dumb".
    color: bool
    _runs_in_ci: bool
    _origins: Mapping[str, str]

    def origin(self, name: str) -> str:
        """Return where a setting came from: "argument", a flag, a variable, a file or "default"."""
        return self._origins[name]

    @cached_property
    def limits(self) -> Limits:
        """The default limits of a job, which ``pyboinc_call`` can override."""
        return Limits(**{name: getattr(self, name) for name in LIMIT_READERS})

    @property
    def progress(self) -> bool:
        """Whether progress is shown at all."""
        return not (self.quiet or self.no_progress)

    @property
    def live(self) -> bool:
        """Whether progress may be redrawn in place, if stderr is a terminal."""
        return self.progress and not self._runs_in_ci

    def given(self, names: Iterable[str]) -> dict[str, Any]:
        """Return the values of those settings in *names* that were set explicitly."""
        return {name: getattr(self, name) for name in names if self.origin(name) != DEFAULT_ORIGIN}

    @property
    def is_served(self) -> bool:
        """Whether the local backend hands its jobs to real BOINC clients."""
        return bool(self.boinc_clients or self.serve or self.public_url or self.tls_certificate)

    def fault_plan(self, seed: int) -> FaultPlan:
        """Return the faults that these settings ask for, drawn from *seed*."""
        return FaultPlan(self.failure_rate, self.fault, seed)

    def describe(self) -> list[SettingDescription]:
        """Return a description of every setting, in the order of the table."""
        rows = []
        for setting in SETTINGS:
            text = format_value(getattr(self, setting.name)) or setting.default_text
            rows.append(
                SettingDescription(setting.name, text, self.origin(setting.name), setting.help)
            )
        return rows
