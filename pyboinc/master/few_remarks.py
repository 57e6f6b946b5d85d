"""Keeps the output of a run with ``--ssh`` or ``--slurm`` short.  Warnings are always shown."""

from __future__ import annotations

from pyboinc.utils.messages.formatting import Detail, Remark, RoutineRemark, SendingSummary

_MAX_NOTES = 2
"""A first run prints up to six other lines."""


class FewRemarks:
    """Leaves routine remarks to the log and to ``--verbose``, once a few notes have been shown."""

    def __init__(self) -> None:
        self._count = 0
        self._headlines: set[str] = set()

    def select(self, note: str) -> list[str]:
        """Return what to show or log in place of *note*."""
        if isinstance(note, SendingSummary):
            is_new = note.headline not in self._headlines
            self._headlines.add(note.headline)
            brief = Remark(f"{note.headline}: {note.brief}")
            return [Detail(note), *(self.select(brief) if is_new else ())]
        if isinstance(note, RoutineRemark) and self._count >= _MAX_NOTES:
            return [Detail(note)]
        self._count += not isinstance(note, Detail)
        return [note]
