"""Tells the user what has changed since the last run, and which commands they can choose from.

The templates are the ``message`` fields in :mod:`pyboinc.reuse.decisions`.
"""

from __future__ import annotations

from pathlib import Path

from pyboinc.jobdir import ERROR, JobDirectory
from pyboinc.master.changes_since_run import outcomes_in_use
from pyboinc.master.next_command import (
    command_for_new_batch,
    directory_suffix,
    master_command,
    with_settings,
)
from pyboinc.master.run_comparison import RunComparison
from pyboinc.printed import pluralize, shorten_list
from pyboinc.reuse.decisions import Case, SlaveFacts

_MAX_CHANGES_SHOWN = 3


def note_about_slave(
    case: Case[SlaveFacts],
    directory: JobDirectory,
    program: Path | None,
    changes: list[str],
    output_count: int,
) -> str:
    """Return the message of a *case* in which the run continues."""
    command = master_command(directory, program)
    return case.message.format(
        changes=shorten_list(changes, _MAX_CHANGES_SHOWN, "; "),
        results=pluralize(output_count, "result"),
        fresh_command=command_for_new_batch(command, directory.run_record),
    )


def question_about_slave(
    case: Case[SlaveFacts],
    directory: JobDirectory,
    program: Path | None,
    slave_changes: list[str],
    program_changes: list[str],
) -> str:
    """Return the message of a *case* in which the user must decide about a changed slave."""
    command = master_command(directory, program)
    changes = shorten_list(slave_changes, _MAX_CHANGES_SHOWN, "; ")
    flags = {"accept_changes": True}
    effect = "keep the existing results; the changed slave does the remaining jobs"
    if program_changes:
        changes += f". Inputs may differ too: {shorten_list(program_changes, _MAX_CHANGES_SHOWN)}"
        flags["keep_results"] = True
        effect = "keep the results of unchanged inputs; the changed slave does all other jobs"
    choices = []
    if failed := sum(outcome.kind == ERROR for outcome in outcomes_in_use(directory)):
        choices += [
            f"  pyboinc rerun --failed{directory_suffix(directory.path)}",
            f"      redo {pluralize(failed, 'failed job')} with the changed slave, keep the rest;",
            "      it prints the command to run next",
        ]
    choices += [
        f"  {with_settings(command, flags)}",
        f"      {effect}",
        f"  {command_for_new_batch(command, directory.run_record)}",
        "      set all results aside; the changed slave does every job",
        "  or put the files back as they were, and run the same command",
    ]
    return case.message.format(changes=changes, choices="\n".join(choices))


def note_about_calls(template: str, comparison: RunComparison, **more_fields: str) -> str:
    """Fill in a *template* about a changed program with its numbers, reasons and commands."""
    directory = comparison.directory
    total, earlier = len(directory.program), comparison.count_reused_jobs()
    return template.format(
        changes=shorten_list(comparison.all_changes(), _MAX_CHANGES_SHOWN, "; "),
        total=total,
        earlier=earlier,
        new_jobs="1 is a new job" if total - earlier == 1 else f"{total - earlier:,} are new jobs",
        fresh_command=command_for_new_batch(master_command(directory), directory.run_record),
        **more_fields,
    )


def choices_about_calls(comparison: RunComparison, program: Path) -> str:
    """Return the user's options when no earlier result matches the new calls of *program*."""
    directory, other_program = comparison.directory, comparison.other_program()
    command = master_command(directory, program)
    choices = (
        f"  {with_settings(command, {'keep_results': True})}\n"
        "      run the new calls, and keep the earlier results for a run that needs them\n"
        f"  {command_for_new_batch(command, directory.run_record)}\n"
        "      run the new calls, and set the earlier results aside"
    )
    if comparison.other_program_exists():
        return (
            f"  put {program.name}, and its slave, into a directory of its own\n"
            f"      {other_program} keeps its results, and both may run at once\n{choices}"
        )
    way_out = "give this program a directory of its own" if other_program else "run it as before"
    return (
        f"{choices}\n  {command} --accept-changes\n"
        "      continue with the recorded calls\n"
        f"  or {way_out}: the earlier results are all there"
    )
