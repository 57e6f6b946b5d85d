"""Keeps the output of a run with ``--ssh`` or ``--slurm`` short.  Warnings are always shown."""

from __future__ import annotations

from pyboinc.utils.messages.formatting import Detail, Remark, SendingSummary

_MAX_REMARKS = 3
"""The route itself prints up to five lines."""


class FewRemarks:
    """Leaves all but the first few remarks to the log and to ``--verbose``."""

    def __init__(self) -> None:
        self._count = 0
        self._headlines: set[str] = set()

    def select(self, note: str) -> list[str]:
        """Return what to show or log in place of *note*."""
        if not isinstance(note, Remark) or isinstance(note, Detail):
            return [note]
        if isinstance(note, SendingSummary):
            is_new = note.headline not in self._headlines
            self._headlines.add(note.headline)
            brief = Remark(f"{note.headline}: {note.brief}")
            return [Detail(note), *(self.select(brief) if is_new else ())]
        self._count += 1
        return [note if self._count <= _MAX_REMARKS else Detail(note)]
