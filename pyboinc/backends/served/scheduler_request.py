"""Parses the untrusted requests that BOINC clients send to the scheduler.

A request looks like XML but is not, because the client embeds task stderr, preferences and trickles
(messages from running tasks) without escaping them.  So instead of using an XML parser, this module
scans in linear time for the few elements that matter, and never looks inside text written by tasks.
It returns a :class:`Request` with every field in bounds, or raises
:class:`~pyboinc.errors.RejectedRequest`.

Source: BOINC ``sched/sched_types.cpp``, ``client/cs_scheduler.cpp``.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from pyboinc.backends import client_stderr
from pyboinc.errors import RejectedRequest
from pyboinc.project import ClientState

MAX_REQUEST_SIZE = 10_000_000
"""The maximum size of a request, in bytes."""

MAX_ELEMENTS = 10_000
"""The maximum number of results, other tasks, or trickles in one request."""

_MAX_TEXT_LENGTH = 65_536
"""How many characters of a task's stderr or trickle are kept."""

_MAX_NAME_LENGTH = 256
_MAX_ALTERNATIVE_PLATFORMS = 8
_MAX_FILES_PER_RESULT = 100
_MAX_CPUS = 100_000
_MAX_MESSAGE_LENGTH = 4096

_STDERR_START = "<![CDATA["
_STDERR_END_PATTERN = re.compile(r"\]\]>\s{0,4}</stderr_out>")

_REQUEST_ELEMENTS = (
    "authenticator|hostid|rpc_seqno|resource_share_fraction|core_client_major_version|"
    "core_client_minor_version|core_client_release|dont_send_work|work_req_seconds|"
    "cpu_req_secs|cpu_req_instances|platform_name|code_sign_key|"
    "working_global_preferences|global_preferences|time_stats|net_stats|host_info|"
    "disk_usage|coprocs|result|msg_from_host|app_versions|alt_platform|other_results|"
    "in_progress_results|project_preferences|stderr_out"
)
_VERSION_PARTS = ("major_version", "minor_version", "release")
_RESULT_ELEMENTS = (
    "name|final_cpu_time|final_elapsed_time|exit_status|state|platform|version_num|"
    "app_version_num|plan_class|stderr_out|file_info"
)
_HOST_ELEMENTS = "host_cpid|p_ncpus|os_name"


@dataclass(frozen=True, slots=True)
class ReportedResult:
    """A client's report of one finished task; *elapsed* is in seconds.

    *files* maps the name of each uploaded file to its MD5.
    """

    name: str
    exit_status: int = 0
    client_state: int = 0
    elapsed: float = 0.0
    signal: bool = False
    stderr: str = ""
    files: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Trickle:
    """A message of a running task to the project: the *text* of its file, sent at *time* (s)."""

    result: str
    text: str
    time: float = 0.0


@dataclass(frozen=True, slots=True)
class Request:
    """One scheduler request, every field in bounds.

    ``other_tasks`` names the tasks that the host holds but is not reporting; None if the client
    omits the list.  ``work_seconds`` is how much work it wants.  ``share`` is the fraction of the
    host's time given to this project.  ``knows_key`` is whether the client already has the
    project's public code-signing key.
    """

    authenticator: str = ""
    hostid: int = 0
    rpc_seqno: int = 0
    version: str = ""
    platforms: tuple[str, ...] = ()
    work_seconds: float = 0.0
    knows_key: bool = False
    cpid: str = ""
    cpus: int = 1
    share: float = 1.0
    system: str = ""
    results: tuple[ReportedResult, ...] = ()
    other_tasks: tuple[str, ...] | None = None
    trickles: tuple[Trickle, ...] = ()


def parse_request(body: bytes) -> Request:
    """Parse a request; raises :class:`~pyboinc.errors.RejectedRequest` if it is malformed."""
    if len(body) > MAX_REQUEST_SIZE:
        raise RejectedRequest(
            f"a request of {len(body):,} bytes; {MAX_REQUEST_SIZE:,} are the most"
        )
    text, stderr_texts = _extract_stderr(body.decode("utf-8", "replace"))
    start = text.find("<scheduler_request>")
    if start < 0 or text.rfind("</scheduler_request>") < start:
        raise RejectedRequest("incomplete request: there is no whole <scheduler_request>")
    fields: dict[str, str] = {}
    lists: dict[str, list[str]] = {"result": [], "msg_from_host": [], "alt_platform": []}
    for name, content in elements(text, _REQUEST_ELEMENTS, start):
        if name not in lists:
            fields.setdefault(name, content)
        elif len(lists[name]) == MAX_ELEMENTS:
            raise RejectedRequest(f"more than {MAX_ELEMENTS:,} elements <{name}>")
        else:
            lists[name].append(content)
    return _make_request(fields, lists, stderr_texts)


def _make_request(
    fields: dict[str, str], lists: dict[str, list[str]], stderr_texts: list[str]
) -> Request:
    """Build a request from its single elements (*fields*) and repeatable ones (*lists*)."""
    host = first_contents(fields.get("host_info", ""), _HOST_ELEMENTS)
    version = [fields.get(f"core_client_{part}") for part in _VERSION_PARTS]
    wanted_seconds = max(0.0, to_number(fields.get("work_req_seconds"), 0.0))
    takes_no_work = to_integer(fields.get("dont_send_work")) != 0
    other_tasks = fields.get("other_results", fields.get("in_progress_results"))
    alternatives = [first_contents(text, "name").get("name") for text in lists["alt_platform"]]
    platforms = [fields.get("platform_name"), *alternatives[:_MAX_ALTERNATIVE_PLATFORMS]]
    return Request(
        authenticator=clean_line(fields.get("authenticator"), 64),
        hostid=to_integer(fields.get("hostid")),
        rpc_seqno=to_integer(fields.get("rpc_seqno")),
        version=".".join(str(to_integer(part)) for part in version),
        platforms=tuple(clean_line(name) for name in platforms if name),
        work_seconds=0.0 if takes_no_work else wanted_seconds,
        knows_key="1024" in fields.get("code_sign_key", ""),  # a key starts with its bit length
        cpid=clean_line(host.get("host_cpid"), 64),
        cpus=min(max(1, to_integer(host.get("p_ncpus"), 1)), _MAX_CPUS),
        share=min(max(0.0, to_number(fields.get("resource_share_fraction"), 1.0)), 1.0),
        system=clean_line(host.get("os_name")),
        results=tuple(_parse_result(text, stderr_texts) for text in lists["result"]),
        other_tasks=None if other_tasks is None else tuple(_task_names(other_tasks)),
        trickles=tuple(_parse_trickle(text) for text in lists["msg_from_host"]),
    )


def _extract_stderr(text: str) -> tuple[str, list[str]]:
    """Replace each task's stderr with a numbered placeholder; return the text and the stderrs.

    A task may write ``]]>`` itself, so its stderr ends only where the client closes the element.
    """
    parts: list[str] = []
    stderr_texts: list[str] = []
    position = 0
    is_closed = True  # after one failed search, later ones would fail too, in quadratic time
    while (start := text.find(_STDERR_START, position)) >= 0:
        parts += [text[position:start], f"\0{len(stderr_texts)}\0"]
        end = _STDERR_END_PATTERN.search(text, start) if is_closed else None
        is_closed = end is not None
        stop = end.start() if end else text.find("]]>", start)
        if stop < 0:
            stop = len(text)
        stderr_texts.append(text[start + len(_STDERR_START) : stop])
        position = stop + len("]]>")
        if len(stderr_texts) > MAX_ELEMENTS:
            raise RejectedRequest(f"more than {MAX_ELEMENTS:,} texts of tasks")
    return "".join([*parts, text[position:]]), stderr_texts


def elements(text: str, names: str, start: int = 0) -> Iterator[tuple[str, str]]:
    """Yield the name and the content of each element that has one of the *names* ("a|b").

    Nested and unclosed elements are skipped.  Once a name is found unclosed, its closing tag is not
    searched for again; otherwise a request full of such tags would take quadratic time.
    """
    tags = re.compile(f"<({names})>")
    unclosed: set[str] = set()
    position = start
    while tag := tags.search(text, position):
        name = tag.group(1)
        closing = f"</{name}>"
        end = -1 if name in unclosed else text.find(closing, tag.end())
        if end < 0:
            unclosed.add(name)
            position = tag.end()
            continue
        yield name, text[tag.end() : end]
        position = end + len(closing)


def first_contents(text: str, names: str) -> dict[str, str]:
    """Return the content of the first element of each name in *names* ("a|b")."""
    contents: dict[str, str] = {}
    for name, content in elements(text, names):
        contents.setdefault(name, content)
    return contents


def _task_names(text: str) -> Iterator[str]:
    for count, (_, content) in enumerate(elements(text, "name")):
        if count == MAX_ELEMENTS:
            raise RejectedRequest(f"more than {MAX_ELEMENTS:,} other results")
        yield clean_line(content)


def _parse_result(text: str, stderr_texts: list[str]) -> ReportedResult:
    fields: dict[str, str] = {}
    files: dict[str, str] = {}
    for name, content in elements(text, _RESULT_ELEMENTS):
        if name == "file_info" and len(files) < _MAX_FILES_PER_RESULT:
            file = first_contents(content, "name|md5_cksum")
            files.setdefault(clean_line(file.get("name")), clean_line(file.get("md5_cksum")))
        fields.setdefault(name, content)
    report = client_stderr.read_task_report(_find_stderr(fields, stderr_texts))
    status = _clamp_to_int32(to_integer(fields.get("exit_status"), 0))
    state = _clamp_to_int32(to_integer(fields.get("state")))
    if state == ClientState.FILES_UPLOADED and not files:
        # No output means a failure that the client missed: see Task.report_exit in pyboinc.slave.
        status, state = 1, ClientState.COMPUTE_ERROR
    return ReportedResult(
        name=clean_line(fields.get("name")),
        # Prefer the parsed signal: after a core dump, the client adds 128 to its number.
        exit_status=report.signal or report.status or status,
        client_state=state,
        elapsed=max(0.0, to_number(fields.get("final_elapsed_time"), 0.0)),
        signal=report.signal > 0,
        stderr=_readable_stderr(report),
        files=files,
    )


def _find_stderr(fields: Mapping[str, str], stderr_texts: list[str]) -> str:
    """Return the stderr that the placeholder from :func:`_extract_stderr` refers to."""
    placeholder = re.search("\0([0-9]{1,6})\0", fields.get("stderr_out", ""))
    if placeholder is None:
        return ""
    index = int(placeholder[1])
    return stderr_texts[index] if index < len(stderr_texts) else ""


def _readable_stderr(report: client_stderr.TaskReport) -> str:
    """Return a task's stderr and the client's message about its end, without the markup."""
    text = report.stderr.strip("\n")
    message = " ".join(re.sub("</?[a-z_]+>", " ", report.message).split())
    if text and message.startswith("process exited with code"):
        message = ""  # the task's own last line is more informative
    parts = text[-_MAX_TEXT_LENGTH:], message[:_MAX_MESSAGE_LENGTH]
    return "".join(f"{part}\n" for part in parts if part)


def _clamp_to_int32(value: int) -> int:
    """Clamp *value* to the range of an integer column in BOINC's database."""
    return min(max(value, -(2**31)), 2**31 - 1)


def _parse_trickle(text: str) -> Trickle:
    head, _, rest = text.partition("</time>")
    fields = first_contents(f"{head}</time>", "result_name|time")
    sent = max(0.0, to_number(fields.get("time"), 0.0))
    return Trickle(clean_line(fields.get("result_name")), rest.strip()[:_MAX_TEXT_LENGTH], sent)


def clean_line(text: str | None, max_length: int = _MAX_NAME_LENGTH) -> str:
    """Return *text* as one printable line of at most *max_length* characters."""
    short = (text or "").strip()[:max_length]
    return short if short.isprintable() else "".join(filter(str.isprintable, short))


def to_number(text: str | None, default: float) -> float:
    """Parse *text* as a finite number; return *default* if that fails."""
    if text is None or len(text) > 64:
        return default
    try:
        value = float(text)
    except ValueError:
        return default
    return value if math.isfinite(value) else default


def to_integer(text: str | None, default: int = 0) -> int:
    """Parse *text* as an integer that a database can hold; return *default* if that fails."""
    value = to_number(text, default)
    return int(value) if abs(value) < 2**53 else default
