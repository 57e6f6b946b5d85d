"""The main process of a lab, a server that shares office computers among its users.

/                    the status page
/rpc.php             the account manager, which tells BOINC clients which projects to work for
/door/...            the API through which users' programs submit batches of jobs
/pyboinc_1a2b3c4d/   a batch's BOINC project, proxied to its own process

The proxy only tells a project whether a request comes from the batch's owner.  The project decides
what each of its routes requires (:mod:`pyboinc.backends.served.access_control`).
"""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import aiohttp
from aiohttp import web

from pyboinc import disk
from pyboinc.backends.served.addresses import Address, listen_for_clients, split_address
from pyboinc.backends.served.archive_signing import ArchiveSigner
from pyboinc.backends.served.certificate import Certificate, certificate_files
from pyboinc.backends.served.connections import Connections, service_unavailable
from pyboinc.backends.served.keys import load_or_make_key
from pyboinc.backends.served.routes import Audience, Route, add_routes
from pyboinc.backends.served.transfers import Transfers
from pyboinc.backends.served.wrong_passwords import WrongPasswords
from pyboinc.errors import ConfigurationError
from pyboinc.formatting import shell_quote
from pyboinc.jobdir import locks
from pyboinc.lab import account_manager
from pyboinc.lab.access_keys import AccessKeys
from pyboinc.lab.account_manager import ComputerRequest
from pyboinc.lab.assignment import ComputerAssigner
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.door import MasterApi
from pyboinc.lab.overview import StatusPage
from pyboinc.lab.real_project import RealProject
from pyboinc.lab.standby import Standby

_HOP_BY_HOP_HEADERS = {"connection", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}
_DROPPED_HEADERS = _HOP_BY_HOP_HEADERS | {"host", "authorization", "cookie"}
"""Headers that describe one connection, and the credentials that are meant for the lab."""


@dataclass(frozen=True, slots=True)
class LabOptions:
    """The flags of ``pyboinc lab``."""

    serve: str | None
    public_url: str | None
    tls_certificate: Path | None
    tls_key: Path | None
    project: Path | None
    batch_user: str | None
    signing_key: Path | None
    hours: tuple[int, int] | None
    while_in_use: bool


def url_of(path: Path) -> str:
    """Return the URL at which the lab in the directory *path* was last served."""
    try:
        return (path / "url").read_text().strip()
    except FileNotFoundError:
        raise ConfigurationError(
            f"the lab in {path} has no address yet; first start it: "
            f"{shell_quote('pyboinc', 'lab', path)} --serve HOST:PORT"
        ) from None


def archive_public_key(path: Path) -> str:
    """Return the public half of the key that signs users' code, generating it on first use."""
    return ArchiveSigner(path / "bundles", path / "keys", None).public_key


class Lab:
    """The server of the lab stored in *path*.  Construction takes its lock and binds its port."""

    def __init__(self, path: Path, options: LabOptions) -> None:
        self._path = path
        self._tls_files = certificate_files(options.tls_certificate, options.tls_key)
        self._certificate = Certificate(*self._tls_files) if self._tls_files else None

        disk.make_private_directory(path)
        disk.make_private_directory(path / "keys")
        self._lock = locks.take_lock(path / "keys" / "lock")
        self.keys = AccessKeys(path)
        self._url_signing_key = load_or_make_key(path / "keys" / "account_manager")
        archive_public_key(path)  # generates the key before any batch needs it
        self._standby = Standby(path)  # waits until an earlier lab's standby has freed the port

        host, port = split_address(options.serve or "127.0.0.1:0")
        self._listener = listen_for_clients(path / "address", host, port)
        port = self._listener.getsockname()[1]
        self.url = Address(host, port, options.public_url or "", bool(self._certificate)).url

        project = None
        if options.project is not None:
            project = RealProject(
                options.project.absolute(), options.batch_user, options.signing_key
            )
        self._batches = BatchManager(path, self.url, project, self.keys.is_invited)
        self._assigner = ComputerAssigner(self._batches, project.account(path) if project else None)
        self._connections = Connections(self._certificate)
        self._transfers = Transfers(self._connections)
        self._wrong_passwords = WrongPasswords(self._connections)
        self._page = StatusPage(
            self.keys,
            self._batches,
            self._assigner,
            urlsplit(self.url).path,
            self._transfers,
            self._wrong_passwords,
        )
        add_package_command = shell_quote("pyboinc", "lab", path, "--with")
        self._api = MasterApi(
            self.keys, self._batches, add_package_command, self._transfers, self._wrong_passwords
        )
        # The lab's own projects ration work, so a large buffer is safe, and it keeps clients asking
        # while they still hold other projects' jobs.  A real project sends all that is requested.
        buffer_days = 1.0 if project is None else 0.01
        self._preferences_time = int(time.time())
        self._preferences = account_manager.preferences_xml(
            options.hours, options.while_in_use, self._preferences_time, buffer_days
        )
        disk.publish(path / "url", f"{self.url}\n".encode())

    async def serve(self) -> None:
        """Serve until SIGINT, SIGTERM or SIGHUP."""
        polling = asyncio.create_task(self._batches.run())
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, polling.cancel)
        self._standby.start(self._listener, self._tls_files)
        try:
            async with (
                aclosing(ReverseProxy()) as proxy,
                self._connections.serve(self._make_app(proxy), self._listener),
            ):
                with suppress(asyncio.CancelledError):
                    await polling
        finally:
            await asyncio.to_thread(self._batches.close)
        self._standby.dismiss()  # not after an exception: then it is to answer for the lab

    def _make_app(self, proxy: ReverseProxy) -> web.Application:
        app, forward = web.Application(), partial(self._forward, proxy)
        max_request = account_manager.MAX_REQUEST_BYTES
        project_path = "{project:pyboinc_[0-9a-f]+}/{rest:.*}"
        # A proxy in front of the lab may pass on the whole path, or remove its own part of it.
        for path in sorted({"/", urlsplit(self.url).path}):
            routes = [
                *self._api.routes(path),
                *self._page.routes(path),
                Route(
                    ("POST",), f"{path}rpc.php", self._answer_client, Audience.CLIENTS, max_request
                ),
                Route(("*",), path + project_path, forward, Audience.ANYBODY, max_body=None),
            ]
            add_routes(app, routes, self._guard)
        return app

    async def _guard(self, request: web.Request, audience: Audience) -> None:
        if audience is Audience.SUBMITTERS:
            await self._api.authenticate(request)
        elif audience not in (Audience.ANYBODY, Audience.CLIENTS):
            raise web.HTTPForbidden

    async def _read_office_request(self, http_request: web.Request) -> ComputerRequest | None:
        """Return a client's parsed request; None, after a delay, if its password is wrong."""
        is_wrong = False

        def has_password(beginning: bytes) -> bool:
            nonlocal is_wrong
            login = account_manager.parse_request(beginning)
            is_office = self.keys.is_office_login(login.login, login.password_hash)
            is_wrong = bool(login.password_hash) and not is_office
            return is_office

        try:
            async with self._transfers.read_body(http_request, has_password) as body:
                return account_manager.parse_request(body) if has_password(body) else None
        finally:
            if is_wrong:  # also before a 413, or large requests would be a faster way to guess
                await self._wrong_passwords.log_and_delay(http_request, "office password")

    async def _answer_client(self, http_request: web.Request) -> web.Response:
        """Handle an account manager request: tell a BOINC client which projects to work for."""
        request = await self._read_office_request(http_request)
        if request is None:
            return web.Response(text=account_manager.REFUSAL, content_type="text/xml")
        accounts = self._assigner.assign(request)
        is_up_to_date = request.preferences_time == self._preferences_time
        preferences = "" if is_up_to_date else self._preferences
        name = f"Lab at {self.url}"
        reply = account_manager.reply_xml(name, self._url_signing_key, accounts, preferences)
        return web.Response(text=reply, content_type="text/xml")

    async def _forward(self, proxy: ReverseProxy, request: web.Request) -> web.StreamResponse:
        """Proxy to a batch's project.  Its owner and the administrator get its reader key."""
        await self._batches.ready.wait()
        for batch, project in self._batches.projects().items():
            if not project.url.endswith(f"/{request.match_info['project']}/"):
                continue
            viewer = self._page.viewer(request)
            may_read = viewer is not None and viewer.may_see_jobs_of(batch.person)
            headers = {"Authorization": f"Bearer {batch.reader_key}"} if may_read else {}
            return await proxy.forward(request, project.local_url, headers)
        raise service_unavailable()  # the batch may be opened again


class ReverseProxy:
    """Forwards HTTP requests to the projects' processes, so that a lab needs only one address."""

    def __init__(self) -> None:
        # No reuse: after a refused body, the next person's request could be read as its rest.
        connector = aiohttp.TCPConnector(limit=0, force_close=True)
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=5, sock_read=60)
        self._session = aiohttp.ClientSession(
            connector=connector,
            timeout=timeout,
            auto_decompress=False,
            cookie_jar=aiohttp.DummyCookieJar(),
        )

    async def aclose(self) -> None:
        await self._session.close()

    async def forward(
        self, request: web.Request, local_url: str, extra_headers: Mapping[str, str]
    ) -> web.StreamResponse:
        """Forward *request* to the project at *local_url* and stream its response back."""
        url = f"http://{urlsplit(local_url).netloc}{request.rel_url.raw_path_qs}"
        headers = {**dict(_end_to_end_headers(request.headers)), **extra_headers}
        body = _stream_body(request) if request.body_exists else None
        try:
            upstream = await self._session.request(
                request.method, url, headers=headers, data=body, allow_redirects=False
            )
        except aiohttp.ClientError:  # the project is starting, or has just ended
            raise service_unavailable() from None
        async with upstream:
            response = web.StreamResponse(
                status=upstream.status, headers=_end_to_end_headers(upstream.headers)
            )
            await response.prepare(request)
            async for chunk in upstream.content.iter_any():
                await response.write(chunk)
            await response.write_eof()
            return response


async def _stream_body(request: web.Request) -> AsyncIterator[bytes]:
    yield b""  # makes aiohttp send the headers, so the project can refuse without the body
    async for chunk in request.content.iter_any():
        yield chunk


def _end_to_end_headers(headers: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return pairs rather than a dict, because a header such as Set-Cookie may repeat."""
    return [(name, text) for name, text in headers.items() if name.lower() not in _DROPPED_HEADERS]
