"""Defines what a host tells the submitting program about a call, besides its result and files."""

from __future__ import annotations

import json
from typing import Any, NamedTuple, Sequence

from pyboinc.errors import RejectedResult

MAX_REPORT_BYTES = 8_000_000

_STORED_KEYS = {
    "optional_files": "optional",
    "missing_inputs": "missed",
    "outputs_read": "read",
    "started_programs": "programs",
    "unset_variables": "unset",
    "missing_programs": "not_found",
    "absent_programs": "absent",
}
"""The fields that have another name in a job's output."""

_FIELDS_BY_KEY = {key: field for field, key in _STORED_KEYS.items()}


class CallReport(NamedTuple):
    """What one call has printed, used and missed.  File names are relative to the job directory.

    The report is stored as JSON in the job's output.  So if several hosts run the job (a *quorum*),
    they must agree on it.  What concerns the job as a whole is in its ``FileReport``.

    Below, "it" is the call.
    """

    stdout: str = ""
    stderr: str = ""
    #: what it has logged; see ``log_records.py``
    records: Sequence[dict[str, Any]] = ()
    #: glob patterns for the files that it has searched for, and may have missed
    looked_for: Sequence[str] = ()
    #: the files that its Python code has overwritten without having looked for them
    overwritten: Sequence[str] = ()
    #: under a quorum, its files that need not agree; see ``shipping/validation/optional_files.py``
    optional_files: Sequence[str] = ()
    #: the files that it was stopped for, or that it has named in a command and did not have
    missing_inputs: Sequence[str] = ()
    #: the sent files that its Python code has read, among those that may be old outputs
    outputs_read: Sequence[str] = ()
    #: the programs that it has started
    started_programs: Sequence[str] = ()
    #: the user's environment variables that its libraries have found unset
    unset_variables: Sequence[str] = ()
    #: the programs and system libraries that it has needed, and that its host does not have
    missing_programs: Sequence[str] = ()
    #: other programs that it has named or looked for, and that its host does not have
    absent_programs: Sequence[str] = ()
    #: the environment variable for which it was stopped, or ``sys.argv``
    missing_variables: Sequence[str] = ()
    #: the user's installed modules that it has imported, but that were not sent
    missing_modules: Sequence[str] = ()
    #: the files whose placeholders it has read, so that its outcome is worthless
    read_placeholders: Sequence[str] = ()
    #: the started programs, if a placeholder stood for every file that they could have missed
    watched_programs: Sequence[str] = ()
    #: in outputs of earlier releases, the used files among those that were sent on a guess
    used_prefetched: Sequence[str] = ()
    #: the signs that it may have gone wrong; see ``symptoms.py``
    symptoms: Sequence[str] = ()
    #: the paths that it has not found, and that the user may have; see ``absent_paths.py``
    absent_paths: Sequence[str] = ()
    #: the absolute paths outside its job's directory at which its Python code has left a file
    written_outside: Sequence[str] = ()

    def encode(self, max_bytes: float = MAX_REPORT_BYTES) -> bytes:
        """Return the report, shortened to *max_bytes*; empty if nothing is left of it."""
        report = self
        keep = max(map(len, self))  # the length of the longest field; halved until the report fits
        while any(report):
            values = report._asdict().items()
            fields = {_STORED_KEYS.get(name, name): value for name, value in values if value}
            data = json.dumps(fields, ensure_ascii=False).encode("utf-8", "replace")
            if len(data) <= min(max_bytes, MAX_REPORT_BYTES):
                return data
            keep //= 2
            report = self._shortened(keep) if keep else CallReport()
        return b""

    def _shortened(self, keep: int) -> CallReport:
        """Return the report with at most *keep* characters or items in each field."""
        notes = stdout_left_out(len(self.stdout) - keep)
        notes += records_left_out(len(self.records) - keep)
        # Keep the first and the last records.
        head = keep - keep // 2
        tail = max(head, len(self.records) - keep // 2)
        return CallReport(
            stdout=shorten_text(self.stdout, keep),
            stderr=shorten_text(self.stderr, keep) + notes,
            records=[*self.records[:head], *self.records[tail:]],
            **{field: getattr(self, field)[:keep] for field in _NAME_LISTS},
        )

    def _is_well_formed(self) -> bool:
        return (
            _is_list_of(str, [self.stdout, self.stderr])
            and _is_list_of(dict, self.records)
            and all(_is_list_of(str, getattr(self, field)) for field in _NAME_LISTS)
        )

    @classmethod
    def decode(cls, data: bytes) -> CallReport:
        """Return the report in a host's untrusted *data*, or raise ``RejectedResult``."""
        if len(data) > MAX_REPORT_BYTES:
            raise RejectedResult(f"a call's messages have more than {MAX_REPORT_BYTES:,} bytes")
        try:
            stored = {**json.loads(data)}
            stored.pop("failed_queries", None)  # of earlier releases
            report = cls(**{_FIELDS_BY_KEY.get(key, key): stored[key] for key in stored})
            if report._is_well_formed():
                return report
        except (ValueError, TypeError, RecursionError):
            pass
        raise RejectedResult("a call's messages are malformed")


_NAME_LISTS = [
    field for field in CallReport._fields if field not in ("stdout", "stderr", "records")
]


def _is_list_of(item_type: type, items: Any) -> bool:
    return type(items) in (list, tuple) and all(type(item) is item_type for item in items)


def shorten_text(text: str, keep: int) -> str:
    """Return the beginning and the end of a *text* that has more than *keep* characters."""
    if len(text) <= keep:
        return text
    half = keep // 2
    return f"{text[:half]}{left_out(len(text) - 2 * half)}{text[len(text) - half :]}"


def left_out(count: int) -> str:
    return f"\n[... {count:,} characters left out ...]\n"


def stdout_left_out(count: int) -> str:
    """Return the note that stdout was cut.  It goes to stderr, since stdout may be redirected."""
    return f"[... {count:,} characters of stdout left out ...]\n" if count > 0 else ""


def records_left_out(count: int) -> str:
    return f"[... {count:,} log records left out ...]\n" if count > 0 else ""
