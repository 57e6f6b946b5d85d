"""The data model and serialisation of scheduler replies to BOINC clients.

A reply looks like XML, but clients parse it line by line, so the line breaks matter.  A *result*
is one attempt at a job.  Source: BOINC ``sched/sched_types.cpp``, ``client/scheduler_op.cpp``.

Values that come from users or clients are escaped; the rest are generated or validated names.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from xml.sax.saxutils import escape

from pyboinc.config.limits import Limits
from pyboinc.project import AbortRequest

FLOPS = 1e9
"""The CPU speed assumed in estimates; also BOINC's default for a CPU without benchmarks."""

_SCHEDULER_VERSION = 721
"""The BOINC release (7.21) whose scheduler this one imitates."""

_APP_TITLE = "Python on BOINC"
"""The application name that clients display."""


@dataclass(frozen=True, slots=True)
class DownloadFile:
    """A file of *size* bytes that a client downloads; *url* is relative to the project's URL.

    *signature* is in the text form of :mod:`.keys`.  A *sticky* file stays on the client when no
    task needs it any more.  *open_name*, if set, is the name under which the task opens the file.
    """

    name: str
    url: str
    size: int
    md5: str = ""
    signature: str = ""
    executable: bool = False
    sticky: bool = False
    open_name: str = ""


@dataclass(frozen=True, slots=True)
class OutputFile:
    """A file of at most *max_size* bytes that a task writes and the client uploads.

    *certificate* authorises the upload.
    """

    name: str
    url: str
    max_size: int
    certificate: str = ""
    open_name: str = "out"


@dataclass(frozen=True, slots=True)
class AppVersion:
    """One version of the application, for one platform; the first of its *files* is the program.

    It runs only archives of user code signed by the key with the ID *trusted_key*.
    """

    app: str
    number: int
    platform: str
    files: tuple[DownloadFile, ...]
    trusted_key: str
    api_version: str = "7.20.5"


@dataclass(frozen=True, slots=True)
class Assignment:
    """A result sent to a host, with its limits and files.

    Each result is presented as its own workunit, named after the result.  Otherwise a client would
    reuse the code and limits it cached for the workunit, even if they have changed since.
    """

    result_name: str
    deadline: float
    inputs: tuple[DownloadFile, ...]
    output: OutputFile
    limits: Limits


@dataclass(slots=True)
class Reply:
    """A reply of the scheduler, which :func:`write_reply` turns into text.

    *host_id* and *code_sign_key* are set only if the client lacks them.  The client sends its next
    request after at least *min_delay* seconds and, unless *max_delay* is 0, at most *max_delay*.
    """

    project_url: str
    project_name: str
    host_id: int = 0
    account_name: str = ""
    account_created: float = 0.0
    app_version: AppVersion | None = None
    assignments: list[Assignment] = field(default_factory=list)
    received_results: list[str] = field(default_factory=list)
    """Acknowledges reported results by name, so that the client can forget them."""
    aborts: dict[str, AbortRequest] = field(default_factory=dict)  # by the result's name
    messages: list[tuple[str, str]] = field(default_factory=list)
    """Messages for the client to display, as (priority, text); priority is "low" or "notice"."""
    has_received_trickles: bool = False
    code_sign_key: str = ""
    min_delay: float = 0.0
    max_delay: float = 0.0

    def refuse(self, reason: str, seconds: float) -> None:
        """Show *reason* to the volunteer, and keep the client away for so many *seconds*."""
        self.messages.append(("notice", reason))
        self.min_delay = seconds


def write_reply(reply: Reply) -> bytes:
    """Serialise *reply*; clients require each file's description before any reference to it."""
    lines = ["<scheduler_reply>", f"<scheduler_version>{_SCHEDULER_VERSION}</scheduler_version>"]
    lines += [
        f"<master_url>{escape(reply.project_url)}</master_url>",
        f"<project_name>{escape(reply.project_name)}</project_name>",
    ]
    for priority, text in reply.messages:
        lines.append(f'<message priority="{priority}">{escape(text)}</message>')
    if reply.min_delay:
        lines.append(f"<request_delay>{reply.min_delay:.0f}</request_delay>")
    lines += [*_host_and_account(reply), *_assigned_work(reply), *_result_lists(reply)]
    if reply.has_received_trickles:
        lines.append("<message_ack/>")
    if reply.code_sign_key:
        lines.append(f"<code_sign_key>\n{reply.code_sign_key}</code_sign_key>")
    if reply.max_delay:
        lines.append(f"<next_rpc_delay>{reply.max_delay:.0f}</next_rpc_delay>")
    return "\n".join([*lines, "</scheduler_reply>", ""]).encode()


# Each of these functions yields some lines of a reply.


def _host_and_account(reply: Reply) -> Iterator[str]:
    if reply.host_id:
        yield f"<hostid>{reply.host_id}</hostid>"
    if reply.account_name:
        yield "<userid>1</userid>"  # clients expect an ID, but don't use it
        yield f"<user_name>{escape(reply.account_name)}</user_name>"
        yield f"<user_create_time>{reply.account_created:.0f}</user_create_time>"
        for owner in ("user", "host"):
            yield f"<{owner}_total_credit>0</{owner}_total_credit>"
            yield f"<{owner}_expavg_credit>0</{owner}_expavg_credit>"
        yield "<dont_use_dcf/>"  # don't rescale our estimates of durations


def _result_lists(reply: Reply) -> Iterator[str]:
    for name in reply.received_results:
        yield _result_reference("result_ack", name)
    for name, abort in reply.aborts.items():
        if abort is AbortRequest.NOW:
            yield _result_reference("result_abort", name)
        elif abort is AbortRequest.IF_NOT_STARTED:
            yield _result_reference("result_abort_if_not_started", name)


def _result_reference(element: str, name: str) -> str:
    return f"<{element}>\n    <name>{escape(name)}</name>\n</{element}>"


def _assigned_work(reply: Reply) -> Iterator[str]:
    version = reply.app_version
    if not reply.assignments or version is None:
        return
    yield f"<app>\n<name>{version.app}</name>"
    yield f"<user_friendly_name>{_APP_TITLE}</user_friendly_name>"
    yield "<non_cpu_intensive>0</non_cpu_intensive>\n</app>"
    for file in version.files:
        yield from _download_file(file, reply.project_url)
    yield from _app_version(version)
    written_inputs: set[str] = set()
    for assignment in reply.assignments:
        for file in assignment.inputs:
            if file.name not in written_inputs:
                written_inputs.add(file.name)
                yield from _download_file(file, reply.project_url)
        yield from _output_file(assignment.output, reply.project_url)
        yield from _workunit(assignment, version.app)
        yield from _result(assignment, version)


def _download_file(file: DownloadFile, project_url: str) -> Iterator[str]:
    yield f"<file_info>\n    <name>{file.name}</name>"
    yield f"    <url>{escape(project_url + file.url)}</url>"
    if file.executable:
        yield "    <executable/>"
    if file.signature:
        yield f"    <file_signature>\n{file.signature}    </file_signature>"
    if file.sticky:
        yield "    <sticky/>"
    if file.md5:
        yield f"    <md5_cksum>{file.md5}</md5_cksum>"
    yield f"    <nbytes>{file.size}</nbytes>"
    yield "</file_info>"


def _output_file(file: OutputFile, project_url: str) -> Iterator[str]:
    yield f"<file_info>\n    <name>{file.name}</name>"
    yield f"    <url>{escape(project_url + file.url)}</url>"
    yield "    <generated_locally/>\n    <upload_when_present/>"
    yield f"    <max_nbytes>{file.max_size}</max_nbytes>"
    yield f"    <xml_signature>\n{file.certificate}    </xml_signature>"
    yield "</file_info>"


def _app_version(version: AppVersion) -> Iterator[str]:
    yield f"<app_version>\n    <app_name>{version.app}</app_name>"
    yield f"    <version_num>{version.number}</version_num>"
    yield f"    <platform>{version.platform}</platform>"
    yield f"    <api_version>{escape(version.api_version)}</api_version>"
    yield "    <avg_ncpus>1</avg_ncpus>"
    yield f"    <flops>{FLOPS:.1f}</flops>"
    main_program, *others = version.files
    yield f"    <file_ref>\n        <file_name>{main_program.name}</file_name>"
    yield "        <main_program/>\n    </file_ref>"
    for file in others:
        yield from _file_reference(file)
    yield "</app_version>"


def _workunit(assignment: Assignment, app: str) -> Iterator[str]:
    yield f"<workunit>\n    <name>{assignment.result_name}</name>\n    <app_name>{app}</app_name>"
    for name, limit in assignment.limits.workunit().items():
        if name.startswith("rsc_"):  # the limits on resources; the others are for the server
            yield f"    <{name}>{limit:.1f}</{name}>"
    for file in assignment.inputs:
        yield from _file_reference(file)
    yield "</workunit>"


def _result(assignment: Assignment, version: AppVersion) -> Iterator[str]:
    yield f"<result>\n    <name>{assignment.result_name}</name>"
    yield f"    <wu_name>{assignment.result_name}</wu_name>"
    yield f"    <platform>{version.platform}</platform>"
    yield f"    <version_num>{version.number}</version_num>\n    <plan_class></plan_class>"
    yield f"    <report_deadline>{assignment.deadline:.0f}</report_deadline>"
    # Optional, since a failed task has no output: see Task.report_exit in pyboinc.slave.boinc_api.
    yield from _file_reference(assignment.output, "        <optional/>\n")
    yield "    <report_immediately/>\n</result>"


def _file_reference(file: DownloadFile | OutputFile, extra_lines: str = "") -> Iterator[str]:
    yield f"    <file_ref>\n        <file_name>{file.name}</file_name>"
    if file.open_name:
        yield f"        <open_name>{escape(file.open_name)}</open_name>"
    yield f"{extra_lines}    </file_ref>"
