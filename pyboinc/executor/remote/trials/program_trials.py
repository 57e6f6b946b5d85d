"""Finds out whether a call needs a program, by running it in a sandbox that lacks that program.

A call may have a fallback, in which case hosts without the program must still get its jobs.

The program is hidden only from Python code, which gets an exception.  A shell would carry on
without it, and ``rm -r $(mktemp -d)/*`` would then destroy the user's files.
"""

from __future__ import annotations

import time

from pyboinc.errors import ConfigurationError
from pyboinc.executor.call_reads import of_kind
from pyboinc.executor.local.trial_options import HIDDEN_PROGRAM
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.call_review import ReturnedCall
from pyboinc.executor.remote.function_programs import require
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import CallComparer, TriedCalls
from pyboinc.executor.remote.trials.launcher import Trial, TrialPair
from pyboinc.reuse.record import ReadKind
from pyboinc.slave.files_left import may_be_result

_BUDGET_SECONDS = 10.0
"""No further program is tried after this time.  Hosts report it if they miss one of the rest."""


def programs_named_in(local: Trial) -> set[str]:
    records = local.output.records
    return {name for record in records for name in of_kind(record.reads, ReadKind.PROGRAM)}


def try_without_programs(
    comparer: CallComparer, archive: FunctionArchive, tried: TriedCalls
) -> tuple[Observation, list[str]]:
    """Return the programs without which the *tried* calls fail, and warnings about others."""
    required = []
    warnings = []
    untried = comparer.context.programs.untried(archive.needs.known)
    trials = tried.comparison.trials
    deadline = time.monotonic() + _BUDGET_SECONDS
    for name in sorted(untried & {*trials.remote.started_programs, *trials.remote.found_programs}):
        if time.monotonic() > deadline:
            break
        try:
            without = comparer.run_with_option(archive, tried.calls, HIDDEN_PROGRAM, name)
        except ConfigurationError:  # the whole job has failed, as in the pool's initializer
            without = None
        if without is None or has_gone_wrong(trials, without):
            required.append(name)
        elif _has_other_result(trials, without):
            warnings.append(notes.other_result_without(archive.function.name, name))
    return require(required), warnings


def has_gone_wrong(trials: TrialPair, without: Trial) -> bool:
    """Whether a run *without* a program has done worse than the sandbox of the *trials*."""
    usual = trials.remote.output
    if without.output.exceptions.keys() - usual.exceptions.keys():
        return True
    if not without.output.results:
        return False
    # A call that ends early, or writes fewer files, has given up.
    return not usual.results or _count_files(without) < _count_files(trials.remote)


def does_the_same(function: RemoteFunction, returned: ReturnedCall, local: Trial) -> bool:
    """Whether a *local* run has the result and the files of a call that a host has *returned*.

    The answer is no if the call has neither a result nor files, since nothing can be compared.
    """
    if local.was_cut_short or not local.has_only_results:
        return False
    output = returned.own_output
    on_host = Trial.empty()._replace(output=output)
    if TrialPair(name="", local=local, remote=on_host).describe_difference():
        return False
    here = trial_files.written_locally(function, returned.requirements, local)
    there = trial_files.returned_by_host(function, output)
    paths = [path for path in {*here, *there} if may_be_result(function.program.name_of(path))]
    are_equal = all(here.get(path) and here[path] == there.get(path) for path in paths)
    return are_equal and (output.results[0] is not None or bool(paths))


def _has_other_result(trials: TrialPair, without: Trial) -> bool:
    """Whether a run *without* a program changes a result that is otherwise repeatable."""
    if not without.output.results:
        return False
    is_repeatable = not (trials.local.was_cut_short or trials.describe_difference())
    return is_repeatable and bool(trials._replace(local=without).describe_difference())


def _count_files(trial: Trial) -> int:
    return sum(map(len, trial.output.returned_files.values()))
