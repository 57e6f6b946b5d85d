"""The file deleter: the BOINC daemon that removes the files released by the transitioner.

The rules follow BOINC's ``sched/file_deleter.cpp``, ``do_pass()``.  In this model, deleting a
result's file sets its ``output`` to None.  A caller that keeps real files should remove them for
rows whose ``file_delete_state`` has become DONE.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from pyboinc.project.states import FileDeleteState, Result, Results, Workunit


def has_released_files(workunit: Workunit, results: Sequence[Result]) -> bool:
    """Return whether the workunit or any of its results has files ready for deletion."""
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
