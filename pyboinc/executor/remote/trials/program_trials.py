"""Finds out whether a call needs a program, by running it in a sandbox that lacks that program.

A call may have a fallback, and a word in a command may be no program at all.  In either case, hosts
without the program must still get its jobs.
"""

from __future__ import annotations

import time

from pyboinc.archive.declared_programs import name_on_path
from pyboinc.errors import ConfigurationError
from pyboinc.executor.call_reads import of_kind
from pyboinc.executor.remote.function_programs import ProgramNeed
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.trials.comparison import CallComparer, TriedCalls
from pyboinc.executor.remote.trials.launcher import Trial, TrialPair
from pyboinc.reuse.record import ReadKind

_BUDGET_SECONDS = 10.0
"""No further program is tried after this time.  Hosts report it if they miss one of the rest."""


def programs_named_in(local: Trial) -> set[str]:
    records = local.output.records
    return {name for record in records for name in of_kind(record.reads, ReadKind.PROGRAM)}


def try_without_programs(
    comparer: CallComparer, archive: FunctionArchive, tried: TriedCalls
) -> None:
    """Record for each program of the *tried* calls whether they can do without it."""
    programs = comparer.builder.programs
    trials = tried.comparison.trials
    deadline = time.monotonic() + _BUDGET_SECONDS
    words = programs_named_in(trials.local)
    for name in sorted(programs.untried().intersection(map(name_on_path, words))):
        if time.monotonic() > deadline:
            return
        try:
            without = comparer.run_without_program(archive, tried.calls, name)
            need = judge_need(trials, without)
        except ConfigurationError:  # the whole job has failed, as in the pool's initializer
            need = ProgramNeed.REQUIRED
        # A program cannot be hidden from a command that has its path.
        if name in words or need is ProgramNeed.REQUIRED:
            programs.update({name: need})


def judge_need(trials: TrialPair, without: Trial) -> ProgramNeed:
    """Compare the sandboxed one of the *trials* with a run *without* a program."""
    usual = trials.remote.output
    if without.output.exceptions.keys() - usual.exceptions.keys():
        return ProgramNeed.REQUIRED
    if not usual.results:  # the call takes long, unless it gives up
        return ProgramNeed.REQUIRED if without.output.results else ProgramNeed.POSSIBLE
    if trials.local.was_cut_short or trials.describe_difference() or not without.output.results:
        return ProgramNeed.POSSIBLE  # a different result would prove nothing
    if trials._replace(local=without).describe_difference():
        return ProgramNeed.REQUIRED
    if _count_files(without) < _count_files(trials.remote):
        return ProgramNeed.REQUIRED
    # Files and messages may differ only because they contain the time.
    are_same = usual.returned_files == without.output.returned_files and (
        usual.results[0] is not None or usual.report(0).stdout == without.output.report(0).stdout
    )
    return ProgramNeed.OPTIONAL if are_same else ProgramNeed.POSSIBLE


def _count_files(trial: Trial) -> int:
    return sum(map(len, trial.output.returned_files.values()))
