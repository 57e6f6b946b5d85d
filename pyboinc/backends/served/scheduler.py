"""The BOINC scheduler: answers clients that report finished work and ask for more.

It follows BOINC's ``sched/handle_request.cpp``: identify the account and the host, process the
reports, reconcile the host's tasks with the database, and send work.  A *result* is one attempt at
a job; the client calls it a *task*.  The rules are in :mod:`pyboinc.project.scheduler`.  Nothing
here waits for the disk: the caller commits the changes before sending the reply.
"""

from __future__ import annotations

from contextlib import suppress

from pyboinc.backends.causes import cause_of_end
from pyboinc.backends.client_stderr import LIMITS_BY_EXIT_STATUS
from pyboinc.backends.local import trickles
from pyboinc.backends.local.store import StoredJob
from pyboinc.backends.served.accounts_and_hosts import Account, Host
from pyboinc.backends.served.dispatcher import Dispatcher
from pyboinc.backends.served.scheduler_reply import Reply
from pyboinc.backends.served.scheduler_request import ReportedResult, Request, Trickle
from pyboinc.backends.served.served_project import OUTPUT_SUFFIX, ServedProject, may_be_reported
from pyboinc.backends.served.upload_handler import IncomingUploads
from pyboinc.config.limit_message import limit_message
from pyboinc.project import (
    AbortRequest,
    ClientState,
    Outcome,
    Report,
    Result,
    ServerState,
    abort_request,
)
from pyboinc.project.states import EXIT_ABORTED_BY_PROJECT

_MAX_RESULTS_PER_REPLY = 50

_BAD_KEY_DELAY_SECONDS = 3600.0
_TOO_MANY_HOSTS_DELAY_SECONDS = 3600.0
_NO_VERSION_DELAY_SECONDS = 86400.0
"""How long a client has to wait after each of these errors."""

_REQUEST_SECONDS = 5.0
"""The interval between routine requests of a client that works only for this project."""

_REQUEST_SECONDS_OF_SHARED_HOST = 10.0
"""The base interval for a client with other projects; divided by our resource share."""

_MAX_REQUEST_SECONDS = 600.0
"""The upper bound on the interval between requests."""


class Scheduler:
    """Answers scheduler requests, updating the state of *project*."""

    def __init__(
        self, project: ServedProject, incoming: IncomingUploads, dispatcher: Dispatcher
    ) -> None:
        self._project = project
        self._emulator = project.emulator
        self._incoming = incoming
        self._dispatcher = dispatcher

    def answer(self, request: Request) -> Reply:
        """Carry out one request and return the reply."""
        project = self._project
        account = project.registry.account_with_key(request.authenticator)
        is_started_by_us = account is not None and account.client > 0
        reply = Reply(project.local_url if is_started_by_us else project.url, project.name)
        if account is None:
            text = (
                "Invalid or missing account key. Detach this project, and attach it with the "
                "command that pyboinc serve prints"
            )
            reply.messages = [("notice", text)]
            reply.min_delay = _BAD_KEY_DELAY_SECONDS
            return reply
        host = self._identify_host(account, request, reply)
        if host is None:
            reply.messages = [("notice", "There are too many hosts now; come again later")]
            reply.min_delay = _TOO_MANY_HOSTS_DELAY_SECONDS
            return reply
        self._answer_host(host, request, reply)
        return reply

    def _answer_host(self, host: Host, request: Request, reply: Reply) -> None:
        """Carry out the request of a known host, and complete the reply."""
        catalogue = self._project.catalogue
        reply.app_version = catalogue.version_for(request.platforms)
        for reported in request.results:
            self._process_report(host, reported)
            reply.received_results.append(reported.name)
        if request.other_tasks is not None:
            self._reconcile_tasks(host, request, request.other_tasks, reply)
        for trickle in request.trickles:
            self._keep_trickle(host, trickle)
            reply.has_received_trickles = True
        if request.work_seconds > 0:
            self._send_work(host, reply)
        if not request.knows_key:
            reply.code_sign_key = catalogue.code_sign.public
        fixed_interval = self._dispatcher.request_seconds
        reply.max_delay = fixed_interval or _seconds_to_next_request(request.share)
        self._dispatcher.expect_request(host, reply.max_delay, request.work_seconds > 0)

    def _identify_host(self, account: Account, request: Request, reply: Reply) -> Host | None:
        """Return the host that sent *request*, or None if there are too many hosts.

        A client that doesn't know its host ID is told in *reply*.
        """
        registry = self._project.registry
        host = registry.find_or_add_host(account, request, self._has_work)
        if host is None:
            return None
        reply.account_name, reply.account_created = account.name, account.created
        if host.id != request.hostid:
            reply.host_id = host.id
            if account.client:
                # PyBOINC started this client in an empty directory, so its old tasks are gone.
                for other in registry.hosts_of_account(account):
                    self._dispatcher.detach(other)
            elif request.hostid == 0:  # a known host without an ID has lost its state and tasks
                self._dispatcher.detach(host)
        return host

    def _has_work(self, host: Host) -> bool:
        return bool(self._dispatcher.results_at(host))

    # Reports.

    def _process_report(self, host: Host, reported: ReportedResult) -> None:
        """Process the report of a finished task, if the host is entitled to report it."""
        job_result = self._project.find_result(reported.name)
        if job_result is None:
            return
        result = job_result.result
        if not self._belongs_to(host, result) or not may_be_reported(result):
            return
        job = self._emulator.job(result.workunit)  # find_result's job is for reading only
        self._dispatcher.remove_reported(result)
        report = self._make_report(host, job, result, reported)
        self._store_execution(host, job, result, reported)
        self._emulator.report(job.workunit.id, report, same_user=True)
        self._incoming.remove(f"{result.name}{OUTPUT_SUFFIX}")

    def _make_report(
        self, host: Host, job: StoredJob, result: Result, reported: ReportedResult
    ) -> Report:
        """Convert the client's report into a :class:`Report`, collecting its output on success."""
        state, status = reported.client_state, reported.exit_status
        if state == ClientState.FILES_UPLOADED and status == 0:
            self._dispatcher.note_duration(job.details.slave, reported.elapsed)
            return Report.success(result.instance, self._take_output(result, reported), host.name)
        is_known = min(ClientState) <= state <= max(ClientState)
        client_state = ClientState(state) if is_known else ClientState.COMPUTE_ERROR
        return Report.error(result.instance, status, client_state, host.name)

    def _store_execution(
        self, host: Host, job: StoredJob, result: Result, reported: ReportedResult
    ) -> None:
        """Store how a task ran on *host*, and record the cause of a failure for the display."""
        execution = job.executions[result.instance]
        execution.elapsed = reported.elapsed
        execution.stderr = reported.stderr + self._limit_line(job, reported)
        execution.signal = int(reported.signal)
        execution.platform = host.description
        self._emulator.note_execution(job, result.instance)
        cause = cause_of_end(execution.stderr, reported.exit_status, reported.signal)
        if cause and reported.exit_status not in (0, EXIT_ABORTED_BY_PROJECT):
            self._project.first_errors.note(result.name, cause)

    def _limit_line(self, job: StoredJob, reported: ReportedResult) -> str:
        """Return a stderr line naming the limit that the task exceeded, or "" if none."""
        name = None if reported.signal else LIMITS_BY_EXIT_STATUS.get(reported.exit_status)
        if name is None:
            return ""
        limits_of_job = job.workunit if name == "delay_bound" else job.details
        limit = getattr(limits_of_job, name)
        is_in_program = (
            name in self._emulator.limits_in_program
            or getattr(self._emulator.batch_limits, name) != limit
        )
        return f"{limit_message(name, limit, in_program=is_in_program)}\n"

    def _take_output(self, result: Result, reported: ReportedResult) -> bytes | None:
        """Collect the uploaded output and return its digest; None if missing or its MD5 differs."""
        name, uploads = f"{result.name}{OUTPUT_SUFFIX}", self._emulator.uploads
        if name not in reported.files:
            return None
        # An earlier server may have moved the file already, and been killed before committing.
        with self._incoming.lock, suppress(FileNotFoundError):
            uploads.take_file(self._incoming.path(name), result.name)
        if not uploads.has_upload(result.name, reported.files[name], self._incoming.max_file_size):
            uploads.delete(result.name)
            return None
        return self._emulator.examine_output(result.name)

    def _keep_trickle(self, host: Host, trickle: Trickle) -> None:
        """Store a running task's message, if the task belongs to the host."""
        job_result = self._project.find_result(trickle.result)
        if job_result is not None and self._belongs_to(host, job_result.result):
            parsed = trickles.parse(job_result.result.instance, trickle.time, trickle.text)
            trickles.keep(self._emulator, job_result.result.workunit, parsed)

    def _belongs_to(self, host: Host, result: Result) -> bool:
        """Whether *result* was sent to *host*, or to another host of the same account."""
        receiver = self._project.registry.host_named(result.host)
        return receiver is not None and receiver.account == host.account

    # Reconciling the host's unreported tasks.

    def _reconcile_tasks(
        self, host: Host, request: Request, other_tasks: tuple[str, ...], reply: Reply
    ) -> None:
        """Tell the host which tasks to abort, and resend the tasks it has lost."""
        for name in other_tasks:
            abort = self._abort_request(host, name)
            if abort is AbortRequest.NOW:
                reply.results_to_abort.append(name)
            elif abort is AbortRequest.IF_NOT_STARTED:
                reply.results_to_abort_if_not_started.append(name)
        present = {*other_tasks, *(reported.name for reported in request.results)}
        lost = [name for name in self._dispatcher.results_at(host) if name not in present]
        for name in lost:
            self._resend(host, name, reply)

    def _abort_request(self, host: Host, name: str) -> AbortRequest:
        """Return whether the host should abort the task *name*."""
        job_result = self._project.find_result(name)
        if job_result is None or not self._belongs_to(host, job_result.result):
            return AbortRequest.NOW
        job, result = job_result
        if result.outcome == Outcome.CLIENT_DETACHED:
            return AbortRequest.NOW
        abort = abort_request(job.workunit, result)
        is_late = (result.sent_time or 0.0) + job.workunit.delay_bound <= self._emulator.now()
        if abort is AbortRequest.IF_NOT_STARTED and is_late:
            # The client drops an unstarted task by itself after the deadline.  Asking it to could
            # abort a task that has just started, since it records starts only once a minute.
            return AbortRequest.NONE
        return abort

    def _resend(self, host: Host, name: str, reply: Reply) -> None:
        """Resend a result that the host lost, or expire it if it is no longer needed."""
        job_result = self._project.find_result(name)
        if job_result is None or job_result.result.server_state != ServerState.IN_PROGRESS:
            del self._dispatcher.results_at(host)[name]
            return
        job, result = job_result
        version = reply.app_version
        if job.workunit.finished:
            del self._dispatcher.results_at(host)[name]
            self._emulator.expire(job.workunit.id, result.instance)
            return
        if version is None or len(reply.assignments) >= _MAX_RESULTS_PER_REPLY:
            return
        if self._dispatcher.is_signed(job, result, version):
            reply.assignments.append(
                self._project.make_assignment(job, result, version.trusted_key)
            )

    def _send_work(self, host: Host, reply: Reply) -> None:
        """Send the host as many unsent results as it may get now."""
        version = reply.app_version
        if version is None:
            text = (
                f"This project doesn't support computers of type {host.platform or 'unknown'}: it "
                "has no app version for them, which pyboinc build makes"
            )
            reply.messages.append(("notice", text))
            reply.min_delay = _NO_VERSION_DELAY_SECONDS
            return
        sent = self._dispatcher.send(host, version, _MAX_RESULTS_PER_REPLY - len(reply.assignments))
        for job, result in sent:
            reply.assignments.append(
                self._project.make_assignment(job, result, version.trusted_key)
            )
        if not sent:
            reply.messages.append(("low", "No work available"))


def _seconds_to_next_request(share: float) -> float:
    """Return the delay until a client's next request, given this project's resource *share*.

    A client waits five seconds between any two requests, across all its projects, and gives
    priority to requests that a project scheduled.  Scheduling too many would starve the others.
    """
    if share == 1:
        return _REQUEST_SECONDS
    return min(_REQUEST_SECONDS_OF_SHARED_HOST / max(share, 0.001), _MAX_REQUEST_SECONDS)
