"""Runs a call on this computer, to see whether it goes wrong here as it has on a host.

The first row that applies gives a symptom's :class:`Recurrence`:

=====================================================================  ============
On this computer, the call                                             The symptom
=====================================================================  ============
has the same symptom at the same line, or another call had it          is harmless
cannot run, or runs into the files that its host has returned          is unknown
is still running, and on the host only ended early                     is unknown
is still running, after five times its time on the host                is premature
is still running, after less than that                                 is unknown
has ended, and has left the same result, files and printed output      is alike
has ended otherwise, and a second run has ended in the same way        is host-only
has ended otherwise, and a second run in yet another way               is unknown
=====================================================================  ============

What varies between two local runs, such as a time in a result, is not compared.  A call whose runs
vary may go wrong by chance on any computer, so its symptom is never host-only.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from functools import partial
from typing import NamedTuple

from pyboinc.codec.agreement import close_to
from pyboinc.errors import ConfigurationError, EncodeError
from pyboinc.executor.remote.call_review import ReturnedCall
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import CallComparer
from pyboinc.executor.remote.trials.launcher import OutOfMemory, Trial, TrialPair, time_limit
from pyboinc.slave.calls.observers.symptoms import ENDED, RAISED, Symptom
from pyboinc.slave.files_left import is_log_file
from pyboinc.slave.host_paths import restore
from pyboinc.utils.messages.formatting import span_text

MIN_SECONDS = 20
MAX_SECONDS = 120
"""The bounds of a local run's time limit."""

_SLOWDOWN = 5
"""The factor by which this computer may be slower than the host."""

_CERTAINLY_SOONER = 10
"""A call that ends this many times sooner on its host is not just on a faster computer."""

_ROUNDING = close_to(relative=1e-5, absolute=1e-9)
"""Compares results apart from the rounding errors by which computers differ."""


class Recurrence(Enum):
    """What a local run has shown about a symptom; see the table above."""

    HARMLESS = auto()
    ALIKE = auto()
    """The symptom has not recurred, but has made no difference to this call."""
    HOST_ONLY = auto()
    PREMATURE = auto()
    """The host's call has ended far too soon.  That may be chance, since no local run has ended."""
    UNKNOWN = auto()


class SymptomVerdict(NamedTuple):
    recurrence: Recurrence
    reason: str = ""
    """Why the recurrence is unknown."""


HARMLESS = SymptomVerdict(Recurrence.HARMLESS)
_ALIKE = SymptomVerdict(Recurrence.ALIKE)
_HOST_ONLY = SymptomVerdict(Recurrence.HOST_ONLY)
_VARIES = SymptomVerdict(Recurrence.UNKNOWN, "it does not end in the same way each time")


def unknown(reason: str) -> SymptomVerdict:
    return SymptomVerdict(Recurrence.UNKNOWN, reason)


def reason_not_to_try(comparer: CallComparer, returned: ReturnedCall, symptom: Symptom) -> str:
    if comparer.context.skips_trial:
        return "the trial is skipped"
    if comparer.launcher.lacks_gpu:
        return "this computer has no GPU"
    outputs = comparer.needs.outputs
    if outputs.shared_directories or outputs.required_paths or returned.requirements.shares_home:
        return "a second run could overwrite what the host has written to your disk"
    if returned.requirements.trial.is_incomplete and (symptom.seconds or 0) > MAX_SECONDS:
        return "that would take too long"
    return ""


def try_symptom(comparer: CallComparer, returned: ReturnedCall, symptom: Symptom) -> SymptomVerdict:
    """Run the *returned* call here, for a bounded time, and judge its *symptom*."""
    needed = _SLOWDOWN * (math.inf if symptom.seconds is None else symptom.seconds)
    if symptom.kind == ENDED:
        needed = 2 * returned.call.seconds_here  # the host's time is too short to go by
    seconds = math.ceil(min(max(needed, MIN_SECONDS), MAX_SECONDS))
    try:
        with time_limit(seconds, may_exceed_trial=True):
            local = comparer.run_for_symptom(returned.call, symptom.identity)
            if symptom.identity in local.symptoms:
                return HARMLESS
            if not local.output.results:
                return unknown("its process has not come to its end")
            if _has_met_own_outputs(comparer, returned, local):
                return unknown("its files are here already")
            if local.was_cut_short:
                if seconds >= needed and symptom.kind != ENDED:
                    return SymptomVerdict(Recurrence.PREMATURE)
                return unknown(f"it takes over {span_text(seconds)}")
            return _judge_ended(comparer, returned, symptom, local)
    except (ConfigurationError, EncodeError, OutOfMemory):
        return unknown("it cannot run here now")


def _has_met_own_outputs(comparer: CallComparer, returned: ReturnedCall, local: Trial) -> bool:
    """Whether a *local* run has found an output file that did not exist on the call's host."""
    program = comparer.program
    written = {program.recorded_name(program.path_for(name)) for name in returned.files}
    found = trial_files.names_found(local) - returned.requirements.paths.keys()
    return isinstance(local.output.exceptions.get(0), FileExistsError) or bool(written & found)


def _judge_ended(
    comparer: CallComparer, returned: ReturnedCall, symptom: Symptom, local: Trial
) -> SymptomVerdict:
    """Judge a *symptom* that a complete *local* run has not shown; that may take a second run."""
    has_raised = symptom.kind == RAISED
    if local.output.exceptions and not has_raised:
        return unknown(f"it raises {type(local.output.exceptions[0]).__name__} here")
    if symptom.kind == ENDED and local.seconds < _CERTAINLY_SOONER * (symptom.seconds or 0):
        return HARMLESS
    if not (has_raised or _host_differs(comparer, returned, local, again=local)):
        return _ALIKE

    again = comparer.run_for_symptom(returned.call, symptom.identity)
    if symptom.identity in again.symptoms:
        return HARMLESS
    if again.was_cut_short or not again.output.results:
        return _VARIES
    if not has_raised and again.output.exceptions:
        return _VARIES
    if not (has_raised or _host_differs(comparer, returned, local, again)):
        return _ALIKE
    return _HOST_ONLY if _local_runs_agree(comparer, returned, local, again) else _VARIES


def _local_runs_agree(
    comparer: CallComparer, returned: ReturnedCall, local: Trial, again: Trial
) -> bool:
    """Whether two local runs leave the same result and files, or without those print the same."""
    if TrialPair(name="", local=local, remote=again).describe_difference() is not None:
        return False
    written = partial(trial_files.written_locally, comparer.function, returned.requirements)
    files, other_files = (
        {path: digest for path, digest in written(trial).items() if not is_log_file(path)}
        for trial in (local, again)
    )
    if files or other_files or local.output.results[0] is not None:
        return files == other_files
    return _printed_by(local) == _printed_by(again)


def _printed_by(trial: Trial) -> str:
    """Return what the first call of a local *trial* has printed to stdout."""
    if not trial.output.records:
        return ""
    stdout, _ = trial.output.records[0].printed
    return stdout


def _host_differs(
    comparer: CallComparer, returned: ReturnedCall, local: Trial, again: Trial
) -> bool:
    """Whether the host's call differs in something on which two local runs agree."""
    output = returned.own_output
    result = output.results[0]
    files = output.returned_files[0]
    trials = TrialPair(name="", local=local, remote=Trial.empty()._replace(output=output))
    if any(comparer.file_differences(returned.requirements, trials, again)):
        return True

    here = local.output.results[0]
    if (here is None) != (result is None):
        return True
    if here is None:
        there = restore(returned.report.stdout, comparer.program.job_directory)
        return not files and _printed_by(local) == _printed_by(again) != there
    if TrialPair(name="", local=local, remote=again).describe_difference() is not None:
        return False  # the result varies in any case
    return trials.describe_difference() is not None and not _are_close(here, result)


def _are_close(first: object, second: object) -> bool:
    try:
        return _ROUNDING(first, second)
    except Exception:  # noqa: BLE001  # the user's objects may raise anything
        return False
