"""Parses requests and writes replies of BOINC's account manager protocol.

An account manager tells BOINC clients which projects to work for.  Clients attached to the lab poll
it every :data:`REPEAT_SECONDS`.  The reply lists projects, with URLs signed by the lab's key.  The
client fetches new work from the chosen project, finishes the jobs it holds from the others, and
detaches from projects whose batches have ended.

The protocol is defined by BOINC's ``client/acct_mgr.cpp``.  After a reply that it can't parse, a
client backs off for at least ten minutes.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from typing import NamedTuple
from xml.sax.saxutils import escape

from pyboinc.backends.served.keys import Key
from pyboinc.backends.served.tag_scanner import (
    clean_line,
    elements,
    first_contents,
    to_integer,
    to_number,
)

REPEAT_SECONDS = 10
"""The polling interval of clients, and so the longest wait for a new program's first computer."""

MAX_REQUEST_BYTES = 1_000_000

_MAX_CORES = 10_000

_IDLE_MINUTES = 3
"""How long after the last keystroke a computer counts as not in use."""

_BUSY_CPU_PERCENT = 25
"""Jobs pause while other programs use more of the processor than this."""


_LOGIN_TAGS = ("name", "password_hash")
_COMPUTER_TAGS = ("host_cpid", "domain_name", "p_ncpus", "os_name", "mod_time")
_PROJECT_TAGS = ("url", "attached_via_acct_mgr", "in_progress_dur", "not_started_dur")

REFUSAL = (
    "<acct_mgr_reply>\n<error_num>-206</error_num>\n"  # BOINC's ERR_BAD_PASSWD
    "<error_msg>Wrong name or password. Ask the lab's administrator for the current password, "
    "and attach this computer again.</error_msg>\n"
    "</acct_mgr_reply>\n"
)
"""The reply to a client that sent a wrong login."""


class ComputerRequest(NamedTuple):
    """A client's request: its login, its computer, and the state of its projects."""

    login: str
    password_hash: str
    identity: str
    """BOINC's cross-project ID of the computer or, if that is missing, its domain name."""
    domain_name: str
    cores: int
    system: str
    projects: tuple[str, ...]
    """The URLs of the projects to which the lab has attached the client."""
    running: tuple[str, ...]
    """The subset of ``projects`` with jobs in progress."""
    with_jobs_left: tuple[str, ...]
    """The subset of ``projects`` with jobs that the client has not started yet."""
    preferences_time: float
    """The modification time of the client's current preferences."""


class Role(Enum):
    """What a client is to do about a project."""

    CHOSEN = auto()  # fetch work from it
    FALLBACK = auto()  # fetch work from it if the chosen project has none
    FINISH = auto()  # fetch nothing, but finish the jobs already fetched
    FINISH_FIRST = auto()  # likewise, ahead of the chosen project's jobs
    DETACH = auto()


_RESOURCE_SHARES = {Role.FINISH_FIRST: 10_000, Role.CHOSEN: 100, Role.FALLBACK: 0, Role.FINISH: 0}
"""A client divides its time by these weights; it turns to a share of 0 only if otherwise idle."""


class ProjectAccount(NamedTuple):
    """A project's entry in the reply to a client."""

    url: str
    authenticator: str = ""
    role: Role = Role.FINISH
    must_update: bool = False
    """Whether the client should contact the project immediately."""


def parse_request(body: bytes) -> ComputerRequest:
    """Parse a client's XML request.  Missing elements get empty or default values."""
    text = body.decode("utf-8", "replace")
    computer = first_contents(text, _LOGIN_TAGS + _COMPUTER_TAGS)
    projects = {}
    for _, content in elements(text, ["project"]):
        project = first_contents(content, _PROJECT_TAGS)
        if to_integer(project.get("attached_via_acct_mgr")):
            projects[clean_line(project.get("url"))] = project

    def urls_with_positive(tag: str) -> tuple[str, ...]:
        return tuple(url for url in projects if to_number(projects[url].get(tag), 0.0) > 0)

    domain_name = clean_line(computer.get("domain_name"))
    return ComputerRequest(
        login=clean_line(computer.get("name")),
        password_hash=clean_line(computer.get("password_hash"), 64),
        identity=clean_line(computer.get("host_cpid"), 64) or domain_name,
        domain_name=domain_name,
        cores=min(max(1, to_integer(computer.get("p_ncpus"), 1)), _MAX_CORES),
        system=clean_line(computer.get("os_name")),
        projects=tuple(projects),
        running=urls_with_positive("in_progress_dur"),
        with_jobs_left=urls_with_positive("not_started_dur"),
        preferences_time=to_number(computer.get("mod_time"), 0.0),
    )


def reply_xml(
    lab_name: str, signing_key: Key, accounts: Iterable[ProjectAccount] = (), preferences: str = ""
) -> str:
    """Return the reply that gives a client its project *accounts* and computing *preferences*."""
    entries = "".join(_account_xml(account, signing_key) for account in accounts)
    return (
        f"<acct_mgr_reply>\n<name>{escape(lab_name)}</name>\n"
        f"<signing_key>\n{signing_key.public}</signing_key>\n"
        f"<repeat_sec>{REPEAT_SECONDS}</repeat_sec>\n{entries}{preferences}</acct_mgr_reply>\n"
    )


def _account_xml(account: ProjectAccount, signing_key: Key) -> str:
    url = escape(account.url)
    if account.role is Role.DETACH:
        return f"<account>\n<url>{url}</url>\n<detach>1</detach>\n</account>\n"
    fetches_work = account.role in (Role.CHOSEN, Role.FALLBACK)
    return (
        f"<account>\n<url>{url}</url>\n"
        f"<url_signature>\n{signing_key.sign(account.url.encode())}</url_signature>\n"
        f"<authenticator>{escape(account.authenticator)}</authenticator>\n"
        f"<resource_share>{_RESOURCE_SHARES[account.role]}</resource_share>\n"
        f"<dont_request_more_work>{int(not fetches_work)}</dont_request_more_work>\n"
        f"{'<update>1</update>' if account.must_update else ''}\n</account>\n"
    )


def preferences_xml(
    hours: tuple[float, float] | None, while_in_use: bool, changed: float, buffer_days: float
) -> str:
    """Return the preferences that tell a client when it may compute.

    Computers work between the two *hours* of the day, and during interactive use only if
    *while_in_use*.  A client adopts the preferences only if the time *changed* is later than that
    of its own.  It asks for work until its jobs are estimated to take *buffer_days*.
    """
    times = (
        f"<start_hour>{hours[0]}</start_hour>\n<end_hour>{hours[1]}</end_hour>\n" if hours else ""
    )
    return (
        f"<global_preferences>\n<mod_time>{changed:.0f}</mod_time>\n"
        f"<run_if_user_active>{int(while_in_use)}</run_if_user_active>\n"
        f"<idle_time_to_run>{_IDLE_MINUTES}</idle_time_to_run>\n{times}"
        f"<suspend_cpu_usage>{0 if while_in_use else _BUSY_CPU_PERCENT}</suspend_cpu_usage>\n"
        f"<work_buf_min_days>{buffer_days}</work_buf_min_days>\n"
        "<work_buf_additional_days>0</work_buf_additional_days>\n"
        "</global_preferences>\n"
    )
