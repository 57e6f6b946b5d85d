"""Produces the warnings and remarks for a function that has passed its trial.

The argument *tried* holds the first call, and then a sample of the others.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence

from pyboinc.executor.remote.function_context import FunctionContext
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.requirements import variables_matching
from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.executor.remote.program.unsendable_objects import explain_shared_object
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import CallComparer, TriedCalls
from pyboinc.executor.remote.trials.launcher import Trial, TrialPair
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.shipping.archive.conda_environments import owner_of
from pyboinc.slave.calls.observers.shared_directories import PATH_ADVICE
from pyboinc.slave.file_report import FileReport
from pyboinc.utils.messages.formatting import Alert, Detail, Remark, shorten_list

_MAX_PATTERNS_SHOWN = 8


def about(
    comparer: CallComparer, archive: FunctionArchive, tried: Sequence[TriedCalls], call_count: int
) -> Iterator[str]:
    """Yield the notes about the *tried* calls, which were chosen from *call_count* calls."""
    function = comparer.function
    requirements = archive.requirements
    first = tried[0].comparison.trials
    yield from about_function(comparer.context)
    yield from _about_first_call(comparer, first)
    yield from _about_files(comparer.context, archive, tried)
    yield from _about_commands(archive, tried)

    knows_all_outputs = requirements.returns_any_file and not requirements.trial.is_incomplete
    if knows_all_outputs and archive.needs.outputs.patterns:
        patterns = [*map(function.program.display_name, archive.needs.outputs.patterns)]
        yield Detail(f"{function.name}() brings back {shorten_list(patterns, _MAX_PATTERNS_SHOWN)}")

    has_untried_calls = call_count > sum(len(group.calls) for group in tried)
    if requirements.trial.is_incomplete:
        # A job with an outline (a list of unsent files to watch) reports what it has missed.
        may_miss_files = not comparer.context.jobs.have_outline(requirements)
    else:
        may_miss_files = bool(requirements.outputs) and has_untried_calls
    if requirements.starts_program and may_miss_files:
        yield Remark(
            f"{function.name}() starts a program, whose files not all hosts can observe: pass "
            "each call the paths of its files, or name them with include=[...]"
        )


def about_function(context: FunctionContext) -> Iterator[str]:
    """Yield the notes that apply even if no call is tried."""
    function = context.function
    yield from function.late_files.notes
    for pattern in context.settings.send_env:
        if not variables_matching([pattern]):
            yield f"send_env names {pattern}, but no such environment variable is set"
    if unsent := sorted(variable for _, variable in function.unsent_variables):
        yield (
            f"{shorten_list(unsent)} cannot be sent: each job creates its own, and what "
            f"{function.name}() changes in it is lost"
        )
    if explanation := explain_shared_object(function.unsent_values()):
        yield explanation


def about_dates(context: FunctionContext, archive: FunctionArchive, local: Trial) -> Iterator[str]:
    """Yield a note if the first call examines what its function wrote in an earlier run.

    Such a call often compares dates, as ``make`` does, which cannot be observed.
    """
    function = context.function
    for name in sorted(trial_files.names_read(local) & archive.files):
        path = function.program.path_for(name)
        is_of_this_run = path in RETURNED_PATHS or path in archive.needs.known.written_by_trials
        if context.writers.get(path) == function.name and not is_of_this_run:
            yield Remark(
                f"{function.name}() uses {name} of an earlier run, but files lose their dates on "
                "hosts; if it skips outputs that seem up to date, they may be stale, so decide "
                "that in the main program"
            )
            return


def out_of_memory(function: str) -> Remark:
    return Remark(
        f"{function}() runs out of memory on this computer, and is sent without a check of its "
        "results; to spare this computer, give the pool skip_trial=True"
    )


def _about_first_call(comparer: CallComparer, trials: TrialPair) -> Iterator[str]:
    name, local, sandboxed = trials
    for record in local.output.records[-1:]:
        yield from (f"calls of {name}() {warning}" for warning in record.warnings)
    lacks_gpu = comparer.launcher.lacks_gpu
    if lacks_gpu:
        yield from _about_missing_gpu(comparer.function, sandboxed)
    if local.was_cut_short or not (sandboxed.output.results or lacks_gpu):
        yield Detail(f"a call of {name}() takes long, so only its beginning was tried here")
        if settings := trials.differing_process_settings():
            yield Alert(
                f"{shorten_list(settings)} has another value on hosts, so the results of {name}() "
                "may be wrong; set it outside the `if __name__` block"
            )
    has_messages = any(any(record.printed) or record.logged for record in local.output.records)
    if not comparer.context.jobs.returns_messages and (has_messages or comparer.function.loggers):
        yield Remark(f"what {name}() prints on other computers is shown by: pyboinc output JOB")


def _about_missing_gpu(function: RemoteFunction, trial: Trial) -> Iterator[Remark]:
    name = function.name
    if trial.first_error:
        yield Remark(
            f"{name}() fails here, perhaps for lack of a GPU ({trial.first_error}), and is sent "
            "without a check of its results and files; name those with include and outputs"
        )
    else:
        yield Remark(f"{name}() was tried here without a GPU, so its use of one is not checked")
    sent = [
        variable
        for module, variable in function.sent_variables()
        if f"{module}.{variable}" not in trial.imported_variables
    ]
    if sent:
        yield Remark(
            f"hosts get this computer's {shorten_list(sent)}, so a device in these is the CPU; "
            f"choose the device, and move models to it, inside {name}()"
        )


def _about_files(
    context: FunctionContext, archive: FunctionArchive, tried: Sequence[TriedCalls]
) -> Iterator[str]:
    digest = archive.packed.digest
    first = tried[0].comparison.trials
    removed = trial_files.removed_locally(context.function, first.local)
    report = FileReport.read(first.remote.stderr)._replace(removed=removed)
    yield from context.reports.of_trial(digest, report)
    unobserved = trial_files.unobserved_inputs(archive, tried[0].calls[0], first.local)
    for calls, comparison in tried[1:]:  # what both calls read is a common input
        unobserved -= trial_files.unobserved_inputs(archive, calls[0], comparison.trials.local)
    if unobserved and not context.hosts.are_simulated:
        yield from context.reports.of_unobserved_reads(digest, archive.requirements, unobserved)


def _about_commands(archive: FunctionArchive, tried: Sequence[TriedCalls]) -> Iterator[str]:
    function = archive.function
    requirements = archive.requirements
    sandboxes = (comparison.trials.remote for _, comparison in tried)
    in_commands = (path for sandbox in sandboxes for path in sandbox.command_paths)
    paths = function.named_directories.untranslated_paths(requirements.named_variables, in_commands)
    if paths and requirements.starts_program:
        noun = "path" if len(paths) == 1 else "paths"
        yield Alert(
            f"{function.name}() may give a program the {noun} "
            f"{shorten_list(paths, _MAX_PATTERNS_SHOWN)}, which hosts have only if they share your "
            f"disk; otherwise {PATH_ADVICE}"
        )

    sent = *map(function.program.path_for, archive.files), *tried[0].calls[0].files
    if copies := sorted({os.path.basename(path) for path in filter(owner_of, sent)}):
        yield Alert(
            f"{function.name}() takes {shorten_list(copies)} to hosts without the rest of its "
            "conda environment, so results may be wrong; put it on PATH, and start it by name"
        )
