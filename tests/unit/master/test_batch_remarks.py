"""What a run with ``--ssh`` or ``--slurm`` shows of its notes."""

from __future__ import annotations

from pyboinc.master.batch import FewRemarks
from pyboinc.utils.messages.formatting import Alert, Detail, Remark, RoutineRemark, SendingSummary


def test_summary_is_one_line_and_only_routine_remarks_are_dropped():
    summary = SendingSummary("fit() takes this:\n  files  a.py")
    summary.headline = "fit() takes this"
    summary.brief = "a.py"
    notes = [
        summary,
        summary,
        *map(RoutineRemark, "ac"),
        Remark("b"),
        "a warning",
        Alert("an alert"),
    ]
    remarks = FewRemarks()
    texts = [text for note in notes for text in remarks.select(note)]
    shown = [text for text in texts if not isinstance(text, Detail)]
    assert shown == ["fit() takes this: a.py", "a", "b", "a warning", "an alert"]
    assert summary in texts and "c" in texts, "the log has all"
