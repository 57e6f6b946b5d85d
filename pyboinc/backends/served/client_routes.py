"""The HTTP endpoints used by BOINC clients, ``boinccmd`` and BOINC Manager.

    POST cgi                       the scheduler: reports and requests for work
    POST file_upload_handler       uploads an output
    GET download/...               a program, an archive of the user's code, or an input

    GET get_project_config.php     used before a client attaches (``html/user`` in BOINC)
    GET lookup_account.php
    GET create_account.php

The last three report errors with HTTP status 200 and a BOINC error number in the body.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial

from aiohttp import web

from pyboinc.backends.served.accounts_and_hosts import Registry
from pyboinc.backends.served.dispatcher import Dispatcher
from pyboinc.backends.served.keys import same_secret
from pyboinc.backends.served.project_thread import ProjectCalls
from pyboinc.backends.served.routes import Audience, Route
from pyboinc.backends.served.scheduler_reply import Reply, block, tag, write_reply
from pyboinc.backends.served.scheduler_request import MAX_REQUEST_SIZE, Request, parse_request
from pyboinc.backends.served.scheduler_rpc import Scheduler
from pyboinc.backends.served.served_project import ServedProject
from pyboinc.backends.served.tag_scanner import clean_line, first_contents
from pyboinc.backends.served.transfers import FilePart, Transfers
from pyboinc.backends.served.upload_handler import MAX_OVERHEAD, UploadHandler
from pyboinc.backends.served.wrong_passwords import WrongPasswords
from pyboinc.errors import RejectedRequest

_USUAL_PLATFORMS = (
    "x86_64-pc-linux-gnu",
    "aarch64-unknown-linux-gnu",
    "x86_64-apple-darwin",
    "arm64-apple-darwin",
)
"""The platforms advertised when a single app version serves all platforms."""

# BOINC's error numbers (lib/error_numbers.h).
_NO_ACCOUNT = -136
_BAD_EMAIL = -205
_BAD_PASSWORD = -206
_NO_NEW_ACCOUNTS = -208

_PASSWORD_HASH_PATTERN = re.compile("[0-9a-f]{32}", re.ASCII)


class ClientRoutes:
    """The request handlers for BOINC clients; without *sends_work*, they can only report."""

    def __init__(
        self,
        project: ServedProject,
        dispatcher: Dispatcher,
        calls: ProjectCalls,
        transfers: Transfers,
        wrong_passwords: WrongPasswords,
        sends_work: bool = True,
    ) -> None:
        self._project = project
        self._run_in_project = calls.run
        self._transfers = transfers
        self._wrong_passwords = wrong_passwords
        self._uploads = UploadHandler(project, calls)
        self.scheduler = Scheduler(project, self._uploads.incoming, dispatcher, sends_work)

    def routes(self, path: str) -> list[Route]:
        get, post, clients = ("GET",), ("POST",), Audience.CLIENTS
        max_upload = self._project.max_upload + MAX_OVERHEAD
        return [
            Route(post, f"{path}cgi", self._answer_scheduler_request, clients, MAX_REQUEST_SIZE),
            Route(post, f"{path}file_upload_handler", self._take_upload, clients, max_upload),
            Route(get, path + "download/{name}", self._download, clients),
            Route(get, path + "download/{secret}/{name}", self._download_input, clients),
            Route(get, f"{path}get_project_config.php", self._send_configuration, clients),
            Route(get, f"{path}lookup_account.php", self._look_up_account, Audience.VOLUNTEERS),
            Route(get, f"{path}create_account.php", self._create_account, Audience.VOLUNTEERS),
        ]

    async def _answer_scheduler_request(self, request: web.Request) -> web.StreamResponse:
        project = self._project
        return await answer_scheduler_request(
            request,
            self._transfers,
            project.registry.is_valid_key,
            lambda parsed: self._run_in_project(partial(self.scheduler.answer, parsed)),
            Reply(project.url, project.name),
        )

    async def _take_upload(self, request: web.Request) -> web.StreamResponse:
        answer = await self._uploads.receive(self._transfers.read_chunks(request))
        return web.Response(body=answer, content_type="text/plain")

    async def _download(self, request: web.Request) -> web.StreamResponse:
        name = request.match_info["name"]
        path = self._project.catalogue.find_file(name)
        if path is None:  # older versions gave inputs a URL of this form, without a secret
            return await self._download_input(request)
        return await self._transfers.send_file(request, FilePart(path, 0, path.stat().st_size))

    async def _download_input(self, request: web.Request) -> web.StreamResponse:
        name, secret = request.match_info["name"], request.match_info.get("secret", "")
        part = await self._run_in_project(lambda: self._project.find_input(name, secret))
        if part is None:
            raise web.HTTPNotFound
        return await self._transfers.send_file(request, part)

    async def _send_configuration(self, request: web.Request) -> web.StreamResponse:
        return _xml_response(configuration_xml(self._project))

    async def _look_up_account(self, request: web.Request) -> web.StreamResponse:
        action = partial(look_up_account, self._project.registry, request.query)
        return await self._answer_login(request, action)

    async def _create_account(self, request: web.Request) -> web.StreamResponse:
        action = partial(create_account, self._project, request.query)
        return await self._answer_login(request, action)

    async def _answer_login(self, request: web.Request, action: Callable[[], str]) -> web.Response:
        reply = await self._run_in_project(action)
        if first_contents(reply, ("error_num",)).get("error_num") == str(_BAD_PASSWORD):
            await self._wrong_passwords.log_and_delay(request, "account password")
        return _xml_response(reply)


async def answer_scheduler_request(
    request: web.Request,
    transfers: Transfers,
    is_account_key: Callable[[str], bool],
    answer: Callable[[Request], Awaitable[Reply]],
    empty_reply: Reply,
) -> web.Response:
    """Read a scheduler *request*, and *answer* it; *empty_reply* is for a malformed one."""

    def has_account_key(beginning: bytes) -> bool:
        fields = first_contents(beginning.decode("utf-8", "replace"), ("authenticator",))
        return is_account_key(clean_line(fields.get("authenticator")))

    async with transfers.read_body(request, has_account_key) as body:
        try:
            parsed = parse_request(body)
        except RejectedRequest as refusal:
            reply = replace(empty_reply, min_delay=60.0, messages=[("low", str(refusal))])
        else:
            reply = await answer(replace(parsed, address=request.remote or ""))
    return web.Response(body=write_reply(reply), content_type="text/xml")


def _xml_response(text: str) -> web.Response:
    return web.Response(text=f"{text}\n", content_type="text/xml")


def configuration_xml(project: ServedProject) -> str:
    """Return the project's configuration, which clients read before they attach."""
    platforms = project.catalogue.platforms or _USUAL_PLATFORMS
    configuration = block(
        "project_config",
        tag("name", project.name),
        tag("master_url", project.url),
        tag("web_rpc_url_base", project.url),
        tag("web_stopped", 0),
        tag("sched_stopped", 0),
        tag("min_passwd_length", 6),
        block("platforms", *(block("platform", tag("platform_name", name)) for name in platforms)),
    )
    return f'<?xml version="1.0" encoding="ISO-8859-1" ?>\n{configuration}'


def look_up_account(registry: Registry, query: Mapping[str, str]) -> str:
    """Return the XML reply with the key of the account that matches e-mail and password."""
    account = registry.account_with_email(clean_line(query.get("email_addr")))
    if account is None:
        return _error_xml(_NO_ACCOUNT, "no account with this e-mail address")
    if not same_secret(clean_line(query.get("passwd_hash")), account.password):
        return _error_xml(_BAD_PASSWORD, "bad password")
    return block("account_out", tag("authenticator", account.key))


def create_account(project: ServedProject, query: Mapping[str, str]) -> str:
    """Create an account, or look up an existing one; return the XML reply with its key.

    Self-registration is allowed only if no other computer can reach the project.
    """
    registry = project.registry
    email, password = clean_line(query.get("email_addr")), clean_line(query.get("passwd_hash"))
    if registry.account_with_email(email) is not None:
        return look_up_account(registry, query)
    if not project.is_private:
        return _error_xml(_NO_NEW_ACCOUNTS, "account creation is disabled; ask for the account key")
    if "@" not in email:
        return _error_xml(_BAD_EMAIL, "invalid e-mail address")
    if not _PASSWORD_HASH_PATTERN.fullmatch(password):
        return _error_xml(_BAD_PASSWORD, "invalid password hash")
    name = clean_line(query.get("user_name")) or email.partition("@")[0]
    account = registry.add_personal_account(name, email, password)
    if account is None:
        return _error_xml(_NO_NEW_ACCOUNTS, "there are too many accounts; try again later")
    return block("account_out", tag("authenticator", account.key))


def _error_xml(number: int, text: str) -> str:
    return block("error", tag("error_num", number), tag("error_msg", text))
