"""Assembles a job's output from its calls' results, files and reports, within a size limit."""

from __future__ import annotations

from typing import Any

from pyboinc import codec
from pyboinc.slave.calls.files.call_files import CallFiles
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.calls.results.call_results import ANY_SIZE, CallResults

_BYTES_PER_REPORT = 16  # for its index and its length
_BYTES_PER_FILE = 32  # besides its name
_MAX_REPORT_SHARE = 1 / 8  # of the size limit; a job whose reports exceed it ends early


class CallsOutput:
    """Builds the tuple ``(results, exceptions, files, reports)`` that a job returns.

    The last three are dictionaries by call index.  If there are no reports, the tuple ends with the
    files, and if there are no files either, with the exceptions.  A report holds what a call has
    printed, logged and missed.
    """

    def __init__(self, results: CallResults, files: CallFiles) -> None:
        self._results = results
        self._files = files
        self._reports: dict[int, bytes] = {}
        self._report_bytes = 0

    def add_result(self, index: int, result: Any) -> bool:
        """Add a call's *result* and files; return False if the files do not fit any more."""
        fits = self._files.collect(index, result)
        if fits:
            self._results.add_result(result)
        return fits

    def add_exception(self, index: int, error: BaseException) -> None:
        self._results.add_exception(error)
        self._files.collect_after_error(index)

    def add_report(self, index: int, report: CallReport) -> None:
        report = report._replace(optional_files=self._files.optional_names(index))
        if data := report.encode():
            self._store_report(index, data)

    def _store_report(self, index: int, data: bytes) -> None:
        self._reports[index] = data
        self._report_bytes += len(data) + _BYTES_PER_REPORT

    def save(self, first: int) -> bytes:
        """Encode the output of the calls from index *first* on, for :meth:`restore`."""
        files = {index: files for index, files in self._files.by_call.items() if index >= first}
        reports = {index: data for index, data in self._reports.items() if index >= first}
        saved = self._results.save(first), files, reports
        return codec.encode(saved, "the output", codec.Registry({}), ANY_SIZE)

    def restore(self, data: bytes) -> int:
        """Add the calls that :meth:`save` has encoded, and return their number."""
        results, files_by_call, reports = codec.decode(data, codec.Registry({}), ANY_SIZE)
        for index, files in files_by_call.items():
            for file in files:
                self._files.add(index, file)
        for index, report in reports.items():
            self._store_report(index, report)
        return self._results.restore(results)

    def must_end_job(self) -> bool:
        """Whether the remaining calls need a new job, for lack of room or of unchanged inputs."""
        return (
            self._files.must_end_job
            or self._files.may_outgrow
            or self._report_bytes > _MAX_REPORT_SHARE * self._files.max_bytes
            or self._results.may_outgrow()
        )

    def finish(self) -> tuple[Any, ...]:
        """Return the output.  If it is too large, shorten the reports, and then drop files."""
        results = self._results.output()
        files = self._files
        if not (files.by_call or self._reports):
            return results

        names = (name for of_call in files.by_call.values() for _, name, _ in of_call)
        overhead = sum(len(name.encode()) + _BYTES_PER_FILE for name in names)
        room = files.max_bytes - self._results.size_of_output() - overhead
        files.limit_to(room)
        reports = self._reports_within(room - files.size)
        if reports:
            return (*results, files.by_call, reports)
        return (*results, files.by_call) if files.by_call else results

    def _reports_within(self, max_bytes: float) -> dict[int, bytes]:
        """Return the reports, each cut to an equal share of *max_bytes* if they exceed it."""
        if self._report_bytes <= max_bytes or not self._reports:
            return self._reports
        share = max_bytes / len(self._reports) - _BYTES_PER_REPORT
        shortened = {
            index: CallReport.decode(data).encode(share) for index, data in self._reports.items()
        }
        return {index: data for index, data in shortened.items() if data}
