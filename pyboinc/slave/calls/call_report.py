"""Defines what a host tells the submitting program about a call, besides its result and files."""

from __future__ import annotations

import json
from typing import Any, Mapping, NamedTuple, Sequence

from pyboinc.errors import RejectedResult

MAX_REPORT_BYTES = 8_000_000


class CallReport(NamedTuple):
    """One call's report, which is stored as JSON.  Names are relative to the job directory."""

    stdout: str = ""
    stderr: str = ""
    #: what it has logged; see ``log_records.py``
    records: Sequence[dict[str, Any]] = ()
    #: glob patterns for the files that it has searched for, and may have missed
    looked_for: Sequence[str] = ()
    #: in a trial, the files that its Python code has overwritten without having looked for them
    overwritten: Sequence[str] = ()
    #: in a trial, why each of its files cannot be returned
    left: Mapping[str, str] = {}
    #: under a quorum, its files that need not agree; see ``validation/optional_files.py``
    optional: Sequence[str] = ()

    def encode(self, max_bytes: float = MAX_REPORT_BYTES) -> bytes:
        """Return the report, shortened to *max_bytes*; empty if nothing is left of it."""
        report = self
        keep = max(map(len, self))
        while any(report):
            fields = {name: value for name, value in report._asdict().items() if value}
            data = json.dumps(fields, ensure_ascii=False).encode("utf-8", "replace")
            if len(data) <= min(max_bytes, MAX_REPORT_BYTES):
                return data
            keep //= 2
            report = self._shortened(keep) if keep else CallReport()
        return b""

    def _shortened(self, keep: int) -> CallReport:
        notes = stdout_left_out(len(self.stdout) - keep) + records_left_out(
            len(self.records) - keep
        )
        last_records = self.records[max(keep - keep // 2, len(self.records) - keep // 2) :]
        return CallReport(
            shorten_text(self.stdout, keep),
            shorten_text(self.stderr, keep) + notes,
            [*self.records[: keep - keep // 2], *last_records],
            self.looked_for[:keep],
            self.overwritten[:keep],
            dict(list(self.left.items())[:keep]),
            self.optional[:keep],
        )

    @classmethod
    def decode(cls, data: bytes) -> CallReport:
        """Return the report in a host's untrusted *data*, or raise ``RejectedResult``."""
        if len(data) > MAX_REPORT_BYTES:
            raise RejectedResult(f"a call's messages have more than {MAX_REPORT_BYTES:,} bytes")
        try:
            report = cls(**json.loads(data))
            _, _, *lists, left, optional = report
            lists.append(optional)
            texts = report.stdout, report.stderr, *report.looked_for, *report.overwritten, *optional
            are_containers = {*map(type, lists)} <= {list, tuple} and type(left) is dict
            are_records = all(type(record) is dict for record in report.records)
            if are_containers and are_records and all(type(text) is str for text in texts):
                return report
        except (ValueError, TypeError, RecursionError):
            pass
        raise RejectedResult("a call's messages are malformed")


def shorten_text(text: str, keep: int) -> str:
    """Return the beginning and the end of a *text* that has more than *keep* characters."""
    if len(text) <= keep:
        return text
    half = keep // 2
    return f"{text[:half]}{left_out(len(text) - 2 * half)}{text[len(text) - half :]}"


def left_out(count: int) -> str:
    return f"\n[... {count:,} characters left out ...]\n"


def stdout_left_out(count: int) -> str:
    """Return a note for stderr, because stdout may go to a file that nobody looks at."""
    return f"[... {count:,} characters of stdout left out ...]\n" if count > 0 else ""


def records_left_out(count: int) -> str:
    return f"[... {count:,} log records left out ...]\n" if count > 0 else ""
