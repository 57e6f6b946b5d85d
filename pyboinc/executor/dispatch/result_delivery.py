"""Hands the result of a call to the program: shows what it printed, and completes its future.

The result of a spot check goes to the cache instead.  The calls that would reuse the function's
other results wait meanwhile, and are looked up again after the comparison.
"""

from __future__ import annotations

import os
import sys
from typing import TextIO

from pyboinc.executor.cache.change_finder import ChangeFinder
from pyboinc.executor.cache.updated_files import paths_written
from pyboinc.executor.dispatch.call_queue import CallQueue
from pyboinc.executor.inherited_files import write_logs
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.local.local_runner import writable_directories
from pyboinc.executor.program_calls import CallRecord, PoolCall
from pyboinc.master.batch import MasterBatch
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.utils.messages.formatting import Alert


class ResultDelivery:
    """Delivers the results of *batch*, and tells the cache's *changes* which files they wrote."""

    def __init__(self, batch: MasterBatch, changes: ChangeFinder) -> None:
        self._batch = batch
        self._changes = changes
        self._directory = batch.directory
        self._roots = writable_directories(batch.directory.path)
        self._queues_with_repeated_update: set[CallQueue] = set()
        self.spot_check_jobs: dict[CallQueue, int] = {}
        """The sequence of the job that has each queue's latest spot check."""

    def deliver(self, queue: CallQueue, call: PoolCall, output: JobOutput, position: int) -> None:
        queue.prepare_delivery(output, position)
        if call.is_spot_check:
            self.finish_spot_check(queue, output, position)
            return
        if not call.start():
            return
        if not call.is_reused:
            self._warn_of_repeated_update(queue, output, position)
        if self._batch.settings.outputs:
            for path in paths_written(output, position, self._roots):
                self._directory.writers.set(path, queue.name)
        if output.records:
            _show_printed(output.records[position], call.is_reused)
            if details := output.records[position].on_host:
                self._show_messages(CallReport(records=details.log_records))
        if position in output.reports:
            self._show_messages(output.reports[position])
        # As in Python's pools, keep the arguments' resources alive during the future's callbacks.
        owners = list(call.owners)
        if position in output.exceptions:
            call.future.set_exception(output.exceptions[position])
        else:
            call.future.set_result(output.results[position])
        del owners

    def _show_messages(self, report: CallReport) -> None:
        with unshadowed_imports():  # only the results of hosts have reports
            from pyboinc.executor.remote.results.messages import show_messages

        show_messages(report, str(self._directory.path))

    def _warn_of_repeated_update(self, queue: CallQueue, output: JobOutput, position: int) -> None:
        """Record a computed call's writes; warn if it has updated a file for the second time."""
        path = self._changes.record_computed(output, position)
        if path and queue not in self._queues_with_repeated_update:
            self._queues_with_repeated_update.add(queue)
            self._batch.warn_once(
                Alert(
                    f"{queue.name}() is recomputed, but {os.path.relpath(path)} still has the "
                    "changes of the last run, because the call that wrote it first is cached: "
                    "results may be wrong; run once with PYBOINC_FRESH=1"
                )
            )

    def finish_spot_check(self, queue: CallQueue, output: JobOutput | None, position: int) -> None:
        """Compare a spot check's *output* with the cached result, and release the waiting calls.

        *output* is None if the job of the spot check has failed.
        """
        outcome = queue.matcher.evaluate_check(self.spot_check_jobs[queue], output, position)
        if outcome is None:
            return
        assert queue.matcher.check is not None
        call = queue.matcher.check.call
        postponed = queue.matcher.end_check()
        # *call* is the one that the spot check has recomputed.  It gets the new result if the check
        # has failed, or has changed real files, which must not happen twice.  Otherwise it is
        # looked up in the cache again.  The same holds if its output has files, because a spot
        # check's files are discarded.
        has_files = output and (output.file_changes or output.returned_files)
        if output and not has_files and (output.real_writes(position) or not outcome.has_passed):
            postponed.remove(call)
            self.deliver(queue, call, output, position)
        queue.new_calls[:0] = postponed  # ahead of the calls that were submitted later
        if outcome.note:
            self._batch.show_note_once(outcome.note)


def _show_printed(record: CallRecord, is_reused: bool) -> None:
    """Print what a call printed, and repeat its writes to the program's open files."""
    for text, stream in zip(record.printed, (sys.stdout, sys.stderr), strict=True):
        if text and stream is not None:
            _write_printed(text, stream)
            stream.flush()
    write_logs(record.logged, lambda path: is_reused and path not in PROGRAM_READS.written)


def _write_printed(text: str, stream: TextIO) -> None:
    """Write *text*, or the original bytes if they were not UTF-8."""
    data = text.encode("utf-8", "surrogateescape")
    readable = data.decode("utf-8", "replace")
    if readable != text and hasattr(stream, "buffer"):  # a notebook's stream takes only text
        stream.flush()
        stream.buffer.write(data)
    else:
        stream.write(readable)
