"""Describes what a function's calls need on a host, besides the program's code and variables.

Each archive stores its requirements, so that later runs can tell whether its results are valid.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from enum import Enum
from fnmatch import fnmatchcase
from functools import cached_property
from typing import Any

from pyboinc.executor.call_reads import Dependency, Reads, as_record, of_kind, reads_in, with_kind
from pyboinc.executor.remote.function_programs import programs_for_archive
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.results.placement_policy import PlacementRules
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.reuse.os_hooks import ALL_VARIABLES
from pyboinc.reuse.record import ReadKind
from pyboinc.shipping.analysis.send_policy import SendRules
from pyboinc.slave.calls.files.output_patterns import JOB_DIRECTORY_ROOT, matches_outputs
from pyboinc.slave.needed_programs import NeededPrograms
from pyboinc.slave.portable_paths import relative_name
from pyboinc.utils.credentials import environment


class TrialState(Enum):
    """How far a trial has confirmed an archive.

    Each value holds the three flags that an archive stores under ``_TRIAL_KEYS``.
    """

    PASSED = (True, False, False)
    CUT_SHORT = (True, True, False)
    """The calls have passed, but were stopped before their end."""
    RUNNING = (False, True, True)
    """The archive is provisional: its jobs are sent while the trial continues."""
    SKIPPED = (False, True, False)
    UNRECORDED = (False, False, False)
    """The archive was made by an earlier release, which stored no state."""

    @property
    def is_tested(self) -> bool:
        """Whether a later run may send the archive again."""
        return self in (TrialState.PASSED, TrialState.CUT_SHORT)

    @property
    def is_incomplete(self) -> bool:
        """Whether no call has been seen to its end, so that hosts must observe more."""
        return self in (TrialState.CUT_SHORT, TrialState.RUNNING, TrialState.SKIPPED)


_TRIAL_KEYS = ("is_tested", "is_trial_incomplete", "awaits_trial")


@dataclass(frozen=True)
class Requirements:
    """The files, variables and programs that an archive provides for its calls."""

    reads: Reads = field(default_factory=dict)
    """The files and environment variables that the first call read, each with its state."""
    included_files: list[str] = field(default_factory=list)
    """The files that the setting ``include`` names."""
    output_folders: list[str] = field(default_factory=list)
    """Directories that must exist because calls write to them."""
    sends_named_files: bool = False
    """Whether calls are known to need the files that their arguments name.

    Hosts get those files in any case, but a sandbox only if this is set.
    """
    sends_arguments: bool = False
    """Whether the program's command-line arguments are sent, because results depend on them."""
    named_variables: list[str] = field(default_factory=list)
    """The environment variables that the setting ``send_env`` names."""
    outputs: list[str] = field(default_factory=list)
    """The patterns of the files that calls return."""
    reads_outputs: bool = False
    """Whether the first call read a file that its arguments name, and that matches ``outputs``.

    Otherwise, such files are treated as outputs of an earlier run, and are not sent.
    """
    returns_any_file: bool = False
    """Whether calls return whatever they write, because the setting ``outputs`` is not given."""
    input_patterns: list[str] = field(default_factory=list)
    """The patterns derived from the trial's inputs.  Matches join *included_files* if they fit."""
    imported_variables: list[str] | None = None
    """The variables that a GPU job computes by importing the script; None for other jobs."""
    home: str = ""
    """The name of the user's home directory, if ``~`` is to lead to its copy on a host."""
    shares_home: bool = False
    """Whether ``~`` instead keeps its path, for hosts that mount the user's home directory."""
    are_hosts_private: bool | None = None
    """Whether the files were selected for private hosts; None in archives of earlier releases."""
    trusts_results: bool = False
    """Whether hosts pickle the results that the codec refuses."""
    trial: TrialState = TrialState.UNRECORDED
    declared_programs: list[str] = field(default_factory=list)
    """The entries of the setting ``programs``."""
    programs: dict[str, int] = field(default_factory=dict)
    """The installed programs in the calls' commands, each with its ``ProgramNeed``."""
    modules: dict[str, str] = field(default_factory=dict)
    """The installed modules that calls have missed on hosts, each with the state of its files."""
    lists_packages: bool = False
    """Whether the archive lists the installed packages, so that a host notices a missing one."""
    reads_in_c_code: bool = False
    """Whether C code has read a file in a trial, so that other calls may miss one unnoticed."""
    derived: DerivedOutputs = field(default_factory=DerivedOutputs, repr=False)
    """The outputs observed in trials.  Stored separately, because they change after packing."""

    @classmethod
    def from_stored(cls, stored: Mapping[str, Any], derived: DerivedOutputs) -> Requirements:
        """Undo :meth:`as_stored`, and add the *derived* outputs, which are stored separately."""
        trial = TrialState(tuple(stored.get(key, False) for key in _TRIAL_KEYS))
        others = {key: stored[key] for key in stored if key not in _TRIAL_KEYS}
        return replace(cls(**others), reads=reads_in(stored["reads"]), trial=trial, derived=derived)

    def as_stored(self) -> dict[str, Any]:
        """Return the form for an archive's manifest."""
        stored = {attribute.name: getattr(self, attribute.name) for attribute in fields(self)}
        del stored["derived"], stored["trial"]
        stored.update(zip(_TRIAL_KEYS, self.trial.value, strict=True))
        return stored | {"reads": as_record(self.reads)}

    @cached_property
    def paths(self) -> dict[str, str]:
        """The states of the files and directories among the ``reads``, by name."""
        return of_kind(self.reads, ReadKind.PATH)

    @property
    def send_rules(self) -> SendRules:
        return SendRules.of(self.are_hosts_private)

    @property
    def placement_rules(self) -> PlacementRules:
        return PlacementRules.of(self.are_hosts_private)

    def needed_programs(self) -> NeededPrograms:
        return programs_for_archive(self.declared_programs, self.programs)

    def with_files(self, states: Mapping[str, str]) -> Requirements:
        """Return a copy that also reads these files.  Packing recomputes their *states*."""
        return replace(self, reads=self.reads | with_kind(ReadKind.PATH, states))

    def is_output(self, path: str, roots: Sequence[str]) -> bool:
        """Whether calls may return the file *path*; ``outputs`` refers to the *roots*."""
        if self.returns_any_file and self.derived.patterns:
            return self.derived.covers(relative_name(path, roots[JOB_DIRECTORY_ROOT]))
        return matches_outputs(path, roots, self.outputs)

    @property
    def starts_program(self) -> bool:
        """Whether the first call used the whole environment, as starting a subprocess does."""
        return Dependency(ReadKind.INHERITED_VARIABLE, ALL_VARIABLES) in self.reads

    def sends_named_file(self, path: str, roots: Sequence[str]) -> bool:
        """Whether a file goes with the calls that name it; ``outputs`` refers to the *roots*."""
        headers = self.derived.headers
        if headers and relative_name(path, roots[JOB_DIRECTORY_ROOT]) in headers:
            return False  # calls only append to it
        is_input = self.reads_outputs or not self.is_output(path, roots)
        return (self.sends_named_files and is_input) or path in RETURNED_PATHS


def variables_matching(patterns: Sequence[str]) -> list[str]:
    return sorted(
        name for name in environment() if any(fnmatchcase(name, pattern) for pattern in patterns)
    )


def environment_of(requirements: Requirements) -> dict[str, str]:
    """Return the environment variables to send: those that the call read by name, and ``TZ``."""
    names = of_kind(requirements.reads, ReadKind.ENVIRONMENT)
    if not (requirements.shares_home or "HOME" in requirements.named_variables):
        names.pop("HOME", None)  # a host points it to its own copy of the home directory
    variables = {name: os.environ[name] for name in names if name in os.environ}
    return variables | {"TZ": os.environ.get("TZ") or _time_zone()}


def _time_zone() -> str:
    """Return a ``TZ`` value for this computer: the zone's name, or else its standard offset."""
    _, _, name = os.path.realpath("/etc/localtime").partition("zoneinfo/")
    sign = "-" if time.timezone < 0 else "+"
    hours, minutes = divmod(abs(time.timezone) // 60, 60)
    offset = f"{sign}{hours}:{minutes:02}" if minutes else f"{sign}{hours}"
    return name or f"<{time.tzname[0]}>{offset}"
