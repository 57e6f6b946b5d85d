"""Records what BOINC clients report about their tasks: outputs, failures and progress messages.

A *task* is the client's word for one attempt at a job; the server stores it as a *result*.  Clients
are untrusted, so a report is ignored unless its result was sent to a host of the same account.
"""

from __future__ import annotations

from pyboinc.backends.causes import cause_of_end
from pyboinc.backends.client_stderr import LIMITS_BY_EXIT_STATUS
from pyboinc.backends.local import trickles
from pyboinc.backends.local.records import StoredJob
from pyboinc.backends.local.uploads import has_md5
from pyboinc.backends.served.accounts_and_hosts import Host
from pyboinc.backends.served.dispatcher import Dispatcher
from pyboinc.backends.served.incoming_uploads import IncomingUploads
from pyboinc.backends.served.scheduler_request import FinishedTask, Trickle
from pyboinc.backends.served.served_project import OUTPUT_SUFFIX, ServedProject, may_be_reported
from pyboinc.project import ClientState, Report
from pyboinc.project.states import EXIT_ABORTED_BY_PROJECT


class TaskReports:
    """Passes the reports of clients on to the project, with the outputs in *incoming*."""

    def __init__(
        self, project: ServedProject, incoming: IncomingUploads, dispatcher: Dispatcher
    ) -> None:
        self._project = project
        self._emulator = project.emulator
        self._incoming = incoming
        self._dispatcher = dispatcher

    def record_trickle(self, host: Host, trickle: Trickle) -> None:
        """Store a running task's progress message."""
        result = self._project.find_result_of(host, trickle.task)
        if result is not None:
            parsed = trickles.parse(result.instance, trickle.time, trickle.text)
            trickles.stage(self._emulator.store, result.workunit, parsed)

    def record_end(self, host: Host, task: FinishedTask) -> None:
        """Record how a *task* ended, unless that is already known."""
        result = self._project.find_result_of(host, task.name)
        if result is None or not may_be_reported(result):
            return
        self._project.held_results.remove(result)
        job = self._emulator.job(result.workunit)
        self._store_execution(host, job, result.instance, task)
        if task.client_state == ClientState.FILES_UPLOADED and task.exit_status == 0:
            self._dispatcher.record_duration(job, task.elapsed)
            report = Report.success(
                result.instance, self._take_output(result.name, task), host.name
            )
        else:
            report = Report.error(result.instance, task.exit_status, _state_of(task), host.name)
        self._emulator.report(result.workunit, report, same_user=True)
        self._incoming.remove(f"{result.name}{OUTPUT_SUFFIX}")

    def _store_execution(
        self, host: Host, job: StoredJob, instance: int, task: FinishedTask
    ) -> None:
        """Store how a task ran on *host*, and record the cause of a failure for the display."""
        execution = job.executions[instance]
        execution.elapsed = task.elapsed
        execution.stderr = task.stderr + self._exceeded_limit_line(job, task)
        execution.signal = int(task.signal)
        execution.platform = host.description
        self._emulator.store.stage_result(job, instance)
        cause = cause_of_end(execution.stderr, task.exit_status, task.signal)
        if cause and task.exit_status not in (0, EXIT_ABORTED_BY_PROJECT):
            self._emulator.first_errors.note(job.results[instance].name, cause)

    def _exceeded_limit_line(self, job: StoredJob, task: FinishedTask) -> str:
        """Return a stderr line about the limit that the task exceeded; empty if it did not."""
        name = None if task.signal else LIMITS_BY_EXIT_STATUS.get(task.exit_status)
        if name is None:
            return ""
        limits = {
            "delay_bound": job.workunit.delay_bound,
            "memory": job.details.memory,
            "disk": job.details.disk,
        }
        return self._emulator.batch_limits.exceeded_line(name, limits[name])

    def _take_output(self, result_name: str, task: FinishedTask) -> bytes | None:
        """Collect the uploaded output and return its digest; None if missing or its MD5 differs."""
        file_name, uploads = f"{result_name}{OUTPUT_SUFFIX}", self._emulator.uploads
        if file_name not in task.files:
            return None
        self._incoming.hand_over(file_name, uploads, result_name)
        if not has_md5(uploads.path(result_name), task.files[file_name], self._emulator.max_output):
            uploads.delete(result_name)
            return None
        return self._emulator.outputs.register(result_name)


def _state_of(task: FinishedTask) -> ClientState:
    is_known = min(ClientState) <= task.client_state <= max(ClientState)
    return ClientState(task.client_state) if is_known else ClientState.COMPUTE_ERROR
