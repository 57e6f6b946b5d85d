"""Remembers what a function's *trial* (its local test run) has shown, so that one is enough.

An optimizer, for example, opens a new pool for each generation.  The variables and arguments
differ, so each pool needs its own archive.  But that archive can start from the files and programs
that the first one has needed.
"""

from __future__ import annotations

import os
from collections.abc import Hashable
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Any

from pyboinc.executor.call_reads import Dependency
from pyboinc.executor.job_sizes import CallTime
from pyboinc.executor.local.dependency_hashes import hash_process_settings, package_variables
from pyboinc.executor.remote.needs import Needs
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.program.remote_function import RemoteCall, RemoteFunction
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.function_trial import FunctionTrial
from pyboinc.executor.remote.trials.launcher import Trial
from pyboinc.reuse.record import ReadKind
from pyboinc.shipping.analysis.send_policy import RequestedBy, is_program


class Repeat(Enum):
    """How much of the trial a later archive must repeat, since its calls may use other files."""

    NOTHING = auto()
    PROBE = auto()
    """Run only the calls' beginning: they are slow, but a host could not request their files."""
    TRIAL = auto()
    """The calls use files, and are so quick that a trial costs less than a request."""


@dataclass
class TrialFindings:
    """The tested *archive* of a function, and the library *settings* that it was tested with."""

    archive: FunctionArchive
    call_time: CallTime
    repeat: Repeat
    settings: dict[Any, str]

    @classmethod
    def of(cls, trial: FunctionTrial, archive: FunctionArchive) -> TrialFindings:
        settings = _library_settings(trial.function)
        return cls(archive, trial.comparer.call_time, _repeat_after(trial), settings)

    def hold_for(self, function: RemoteFunction) -> bool:
        """Whether *function* can do without a full trial, because these findings apply to it."""
        current = _library_settings(function)
        are_same = all(current.get(name) == value for name, value in self.settings.items())
        return are_same and self.repeat is not Repeat.TRIAL

    def pass_on(self, needs: Needs, call_time: CallTime) -> None:
        """Copy the findings to the *needs* and *call_time* of another pool of the function."""
        function = needs.function
        tried = self.archive.needs
        if needs is tried:
            return
        call_time.adopt(self.call_time)
        if function is not tried.function:
            function.definitions.adopt_findings(tried.function.definitions)
        sent = map(str, tried.select_data(self.archive.files).sent.values())
        known = Observation(
            file_reasons=dict.fromkeys(sent, RequestedBy.CALL),
            input_patterns=tried.known.input_patterns,
            outputs=tried.outputs,
            programs=self.archive.requirements.programs,
            modules=tried.known.modules,
        )
        needs.add(known)
        needs.shared_paths = tried.shared_paths
        needs.save_outputs()
        if tried.program.sends_compiled:
            function.late_files.add_compiled_files()


def key_of_code(function: RemoteFunction) -> Hashable:
    """Identify the code that a function's calls run, whatever its variables and arguments are."""
    functions = *function.live.dependencies.functions, *function.definitions.functions
    return (
        function.name,
        function.working_directory,
        frozenset(used.__code__ for used in functions),
        # Only the definitions that can be imported have a colon.  The others differ in each pool.
        frozenset(name for name in function.encoder.definitions.copy() if ":" in name),
        frozenset(function.encoder.classes()),
        frozenset(function.encoder.method_names),
    )


def _library_settings(function: RemoteFunction) -> dict[Any, str]:
    """Return the current settings of the process, and of the packages that *function* uses."""
    variables = package_variables(function.definitions.packages)
    settings = *hash_process_settings().items(), *variables.items()
    return {name: repr(value) for name, value in settings}


def _repeat_after(trial: FunctionTrial) -> Repeat:
    function = trial.function
    runs = trial.local_runs
    if not trial.launcher.has_slow_calls:
        uses_files = any(trial_files.uses_files(function, run) for run in runs.values())
        return Repeat.TRIAL if uses_files else Repeat.NOTHING
    needs_probe = any(
        _has_unrequestable_inputs(trial.needs, call, run) for call, run in runs.items()
    )
    return Repeat.PROBE if needs_probe else Repeat.NOTHING


def _has_unrequestable_inputs(needs: Needs, call: RemoteCall, run: Trial) -> bool:
    """Whether *call* has found inputs in a way for which a host could not request them."""

    def is_hidden_from_hosts(read: Dependency) -> bool:
        path = needs.program.path_for(read.name)
        if read.kind is ReadKind.OPENED:  # by C code or a subprocess
            return path not in call.files and os.path.isfile(path) and not is_program(Path(path))
        if read.kind is ReadKind.PATH and path not in call.files:
            return os.path.isdir(path) or not needs.rules.grants_requests
        return read.kind is ReadKind.MATCHES

    return any(is_hidden_from_hosts(read) for record in run.output.records for read in record.reads)
