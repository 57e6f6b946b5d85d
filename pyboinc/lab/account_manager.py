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
from dataclasses import dataclass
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

_BAD_PASSWORD = -206


class ComputerRequest(NamedTuple):
    """A client's request: its computer, and the state of its projects."""

    name: str
    password_hash: str
    cpid: str
    """BOINC's cross-project ID of the computer."""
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

    @property
    def identity(self) -> str:
        """A string that identifies the computer."""
        return self.cpid or self.domain_name


@dataclass(frozen=True, slots=True)
class ProjectAccount:
    """A project's entry in the reply to a client.

    The client requests work from the chosen project, or from the fallback if the chosen one has
    none.  For any other project it only finishes the jobs it holds; *comes_first* gives those jobs
    priority over the chosen project's.  *is_over* makes the client detach.
    """

    url: str
    key: str = ""
    is_chosen: bool = False
    is_fallback: bool = False
    is_over: bool = False
    comes_first: bool = False
    must_update: bool = False
    """Whether the client should contact the project immediately."""


def parse_request(body: bytes) -> ComputerRequest:
    """Parse a client's XML request.  Missing elements get empty or default values."""
    text = body.decode("utf-8", "replace")
    names = "name|password_hash|host_cpid|domain_name|p_ncpus|os_name|mod_time"
    contents = first_contents(text, names)
    names = "url|attached_via_acct_mgr|in_progress_dur|not_started_dur"
    attached = [first_contents(content, names) for _, content in elements(text, "project")]
    projects = {
        clean_line(fields.get("url")): fields
        for fields in attached
        if to_integer(fields.get("attached_via_acct_mgr"))
    }

    def urls_with_positive(name: str) -> tuple[str, ...]:
        return tuple(
            url for url, fields in projects.items() if to_number(fields.get(name), 0.0) > 0
        )

    return ComputerRequest(
        name=clean_line(contents.get("name")),
        password_hash=clean_line(contents.get("password_hash"), 64),
        cpid=clean_line(contents.get("host_cpid"), 64),
        domain_name=clean_line(contents.get("domain_name")),
        cores=min(max(1, to_integer(contents.get("p_ncpus"), 1)), 10_000),
        system=clean_line(contents.get("os_name")),
        projects=tuple(projects),
        running=urls_with_positive("in_progress_dur"),
        with_jobs_left=urls_with_positive("not_started_dur"),
        preferences_time=to_number(contents.get("mod_time"), 0.0),
    )


def write_reply(
    lab_name: str, key: Key, projects: Iterable[ProjectAccount], preferences: str
) -> str:
    """Return the XML reply that gives a client its *projects* and computing *preferences*."""
    accounts = "".join(_account_xml(key, project) for project in projects)
    return (
        f"<acct_mgr_reply>\n<name>{escape(lab_name)}</name>\n"
        f"<signing_key>\n{key.public}</signing_key>\n"
        f"<repeat_sec>{REPEAT_SECONDS}</repeat_sec>\n{accounts}{preferences}</acct_mgr_reply>\n"
    )


def _account_xml(key: Key, project: ProjectAccount) -> str:
    url, asks_for_work = escape(project.url), project.is_chosen or project.is_fallback
    if project.is_over:
        return f"<account>\n<url>{url}</url>\n<detach>1</detach>\n</account>\n"
    return (
        f"<account>\n<url>{url}</url>\n"
        f"<url_signature>\n{key.sign(project.url.encode())}</url_signature>\n"
        f"<authenticator>{escape(project.key)}</authenticator>\n"
        # A project with a share of 0 is a backup: the client requests and runs its jobs only when
        # no other project has any.
        f"<resource_share>{_resource_share(project)}</resource_share>\n"
        f"<dont_request_more_work>{int(not asks_for_work)}</dont_request_more_work>\n"
        f"{'<update>1</update>' if project.must_update else ''}\n</account>\n"
    )


def _resource_share(project: ProjectAccount) -> int:
    if project.is_chosen:
        return 100
    return 10_000 if project.comes_first else 0


def write_refusal() -> str:
    """Return the XML reply to a client that sent a wrong login."""
    return (
        f"<acct_mgr_reply>\n<error_num>{_BAD_PASSWORD}</error_num>\n"
        "<error_msg>This is not the word of this lab; ask its administrator.</error_msg>\n"
        "</acct_mgr_reply>\n"
    )


def write_preferences(
    hours: tuple[float, float] | None, while_in_use: bool, changed: float, buffer_days: float
) -> str:
    """Return the XML preferences that tell a client when it may compute.

    Computers work between the two *hours* of the day, and during interactive use only if
    *while_in_use*.  A client adopts the preferences only if the time *changed* is later than that
    of its own.  It buffers *buffer_days* of work, measured by the jobs' (very high) time estimates.
    """
    times = (
        f"<start_hour>{hours[0]}</start_hour>\n<end_hour>{hours[1]}</end_hour>\n" if hours else ""
    )
    return (
        f"<global_preferences>\n<mod_time>{changed:.0f}</mod_time>\n"
        f"<run_if_user_active>{int(while_in_use)}</run_if_user_active>\n"
        f"<idle_time_to_run>3</idle_time_to_run>\n{times}"
        f"<suspend_cpu_usage>{0 if while_in_use else 25}</suspend_cpu_usage>\n"
        f"<work_buf_min_days>{buffer_days}</work_buf_min_days>\n"
        "<work_buf_additional_days>0</work_buf_additional_days>\n"
        "</global_preferences>\n"
    )
