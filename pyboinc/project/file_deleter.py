"""The file deleter: the daemon that removes files when the transitioner has released them.

Source of the rules: BOINC ``sched/file_deleter.cpp``, ``do_pass()``.  Removing a result's file
means here that its ``output`` becomes None; a caller that keeps real files looks for rows
whose ``file_delete_state`` has become DONE.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from pyboinc.project.states import FileDeleteState, Result, Results, Workunit


def has_released_files(workunit: Workunit, results: Sequence[Result]) -> bool:
    """Whether there is anything to delete."""
    if workunit.file_delete_state == FileDeleteState.READY:
        return True
    return any(row.file_delete_state == FileDeleteState.READY for row in results)


def delete_files(workunit: Workunit, results: Sequence[Result]) -> tuple[Workunit, Results]:
    """Return the rows after the released outputs and inputs have been deleted."""
    rows = list(results)
    for index, row in enumerate(rows):
        if row.file_delete_state == FileDeleteState.READY:
            rows[index] = replace(row, file_delete_state=FileDeleteState.DONE, output=None)
    if workunit.file_delete_state == FileDeleteState.READY:
        workunit = replace(workunit, file_delete_state=FileDeleteState.DONE)
    return workunit, tuple(rows)
