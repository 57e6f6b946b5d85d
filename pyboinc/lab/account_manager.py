"""Tells BOINC clients for which programs to work: BOINC's protocol for account managers.

A client that was attached to the lab once asks here every :data:`REPEAT_SECONDS`.  The answer names
projects, fields signed by the lab's key.  A client asks all but one of them for no more work, and
finishes the jobs that it has.  It leaves projects whose batches are over.

The protocol is in BOINC's ``client/acct_mgr.cpp``.  After an answer that it can't read, a client
waits for ten minutes and more.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple
from xml.sax.saxutils import escape

from pyboinc.backends.served.keys import Key
from pyboinc.backends.served.scheduler_request import (
    clean_line,
    elements,
    first_contents,
    to_integer,
    to_number,
)

REPEAT_SECONDS = 10
"""How often clients ask.  A new program waits so long for its first computer, at most."""

_BAD_PASSWORD = -206


class ComputerRequest(NamedTuple):
    """A client's request: its computer, and the state of its projects."""

    name: str
    password_hash: str
    cpid: str
    """The number by which BOINC knows a computer everywhere."""
    domain_name: str
    cores: int
    system: str
    projects: tuple[str, ...]
    """The addresses of the projects to which the lab has attached the client."""
    running: tuple[str, ...]
    """Those of them whose jobs it runs now."""
    with_jobs_left: tuple[str, ...]
    """Those of them with jobs that it has not begun."""
    preferences_time: float
    """When the preferences that it has were changed."""

    @property
    def identity(self) -> str:
        """What tells this computer from all others."""
        return self.cpid or self.domain_name


@dataclass(frozen=True, slots=True)
class ProjectAccount:
    """A project that a client is told of, and whether it should ask that for more work.

    The fallback project is asked only if the chosen one has no work.  Of the others the client only
    has jobs left; *comes_first* says that it does these before those of the chosen one.
    """

    url: str
    key: str = ""
    is_chosen: bool = False
    is_fallback: bool = False
    is_over: bool = False
    comes_first: bool = False
    must_update: bool = False
    """Whether the client is to send it a request now."""


def parse_request(body: bytes) -> ComputerRequest:
    """Return what is in a client's request; what is missing is empty."""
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

    def with_seconds(name: str) -> tuple[str, ...]:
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
        running=with_seconds("in_progress_dur"),
        with_jobs_left=with_seconds("not_started_dur"),
        preferences_time=to_number(contents.get("mod_time"), 0.0),
    )


def write_reply(
    lab_name: str, key: Key, projects: Iterable[ProjectAccount], preferences: str
) -> str:
    """Return the answer to a client: its *projects*, and when it may compute."""
    accounts = "".join(_account(key, project) for project in projects)
    return (
        f"<acct_mgr_reply>\n<name>{escape(lab_name)}</name>\n"
        f"<signing_key>\n{key.public}</signing_key>\n"
        f"<repeat_sec>{REPEAT_SECONDS}</repeat_sec>\n{accounts}{preferences}</acct_mgr_reply>\n"
    )


def _account(key: Key, project: ProjectAccount) -> str:
    url, asks_for_work = escape(project.url), project.is_chosen or project.is_fallback
    if project.is_over:
        return f"<account>\n<url>{url}</url>\n<detach>1</detach>\n</account>\n"
    return (
        f"<account>\n<url>{url}</url>\n"
        f"<url_signature>\n{key.sign(project.url.encode())}</url_signature>\n"
        f"<authenticator>{escape(project.key)}</authenticator>\n"
        # BOINC's clients ask a project without a share only if no other one has work, and do its
        # jobs only if they have no others.
        f"<resource_share>{_share(project)}</resource_share>\n"
        f"<dont_request_more_work>{int(not asks_for_work)}</dont_request_more_work>\n"
        f"{'<update>1</update>' if project.must_update else ''}\n</account>\n"
    )


def _share(project: ProjectAccount) -> int:
    if project.is_chosen:
        return 100
    return 10_000 if project.comes_first else 0


def write_refusal() -> str:
    """Return the answer to a client that does not know the office's word."""
    return (
        f"<acct_mgr_reply>\n<error_num>{_BAD_PASSWORD}</error_num>\n"
        "<error_msg>This is not the word of this lab; ask its administrator.</error_msg>\n"
        "</acct_mgr_reply>\n"
    )


def write_preferences(
    hours: tuple[float, float] | None, while_in_use: bool, changed: float, buffer_days: float
) -> str:
    """Return preferences: computers work between two *hours* of the day, and *while_in_use* or not.

    A client takes them only if they were *changed* later than its own.  It asks for *buffer_days*
    of work, by the very high estimates of jobs.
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
