"""Collects what each call of a job prints and logs, for its report."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.results.call_report import CallReport, records_left_out
from pyboinc.slave.calls.results.printed_output import PrintedOutput
from pyboinc.slave.host_paths import HostPaths

if TYPE_CHECKING:
    from pyboinc.slave.calls.results.log_records import RecordCollector


class CallMessages:
    """Captures stdout, stderr and log records separately for each call of a job.

    If the job in *slot* *is_resumed* from a checkpoint, what its call had printed is kept.

    Create it before the user's script is imported, which may keep a reference to ``sys.stdout``.
    Nothing is captured unless the *options* ask for it.
    """

    def __init__(self, slot: str, options: JobOptions, paths: HostPaths, is_resumed: bool) -> None:
        self._options = options
        self._paths = paths
        self._printed = PrintedOutput(slot, is_resumed) if options.reports else None
        self._log: RecordCollector | None = None

    def configure_logging(self) -> None:
        """Replace the log handlers that the script's import has set up with a collector."""
        if self._options.loggers:  # `logging` is slow to import
            from pyboinc.slave.calls.results.log_records import RecordCollector

            printed = self._printed
            show = printed.show if printed and printed.is_watched else None
            self._log = RecordCollector(self._options.loggers, self._paths.mark, show)

    def begin_call(self) -> None:
        if self._printed:
            self._printed.begin_call()
        if self._log:
            self._log.take()  # discard the records from before the call

    def end_call(self) -> CallReport:
        """Return the call's messages, with this host's paths in a portable form."""
        stdout, stderr = self._printed.end_call() if self._printed else ("", "")
        records, dropped = self._log.take() if self._log else ([], 0)
        stderr += records_left_out(dropped)
        return CallReport(self._paths.mark(stdout), self._paths.mark(stderr), records)

    def close(self) -> None:
        if self._printed:
            self._printed.close()
