"""The main process of a lab, a server that shares office computers among its users.

/                    the status page
/rpc.php             the account manager, which tells BOINC clients which projects to work for
/door/...            the API through which users' programs submit batches of jobs
/pyboinc_1a2b3c4d/   a batch's BOINC project, proxied to its own process
"""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Mapping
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
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import locks
from pyboinc.lab import account_manager
from pyboinc.lab.access_keys import AccessKeys
from pyboinc.lab.assignment import ComputerAssigner
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.door import MasterApi
from pyboinc.lab.overview import StatusPage
from pyboinc.lab.real_project import RealProject
from pyboinc.lab.standby import Standby
from pyboinc.printed import shell_quote

_MAX_BODY_BYTES = 1 << 30

_CLIENT_PATHS = ("", "cgi", "file_upload_handler", "get_project_config.php", "download")
"""The top-level paths that BOINC clients use.  They reveal nothing without further credentials."""

_HOP_BY_HOP_HEADERS = {"connection", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}
_DROPPED_HEADERS = _HOP_BY_HOP_HEADERS | {"content-length", "host"}
"""Headers that describe one connection, and that aiohttp sets anew for the next."""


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
        self._batches = BatchManager(path, self.url, project)
        self._assigner = ComputerAssigner(self._batches, project.account(path) if project else None)
        self._page = StatusPage(self.keys, self._batches, self._assigner, urlsplit(self.url).path)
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
                Connections(self._certificate).serve(self._make_app(proxy), self._listener),
            ):
                with suppress(asyncio.CancelledError):
                    await polling
        finally:
            await asyncio.to_thread(self._batches.close)
        self._standby.dismiss()  # not after an exception: then it is to answer for the lab

    def _make_app(self, proxy: ReverseProxy) -> web.Application:
        app = web.Application(client_max_size=_MAX_BODY_BYTES)
        add_package_command = shell_quote("pyboinc", "lab", self._path, "--with")
        api = MasterApi(self.keys, self._batches, add_package_command)
        project_route = "{project:pyboinc_[0-9a-f]+}/{rest:.*}"
        # A proxy in front of the lab may pass on the whole path, or remove its own part of it.
        for prefix in sorted({"/", urlsplit(self.url).path}):
            app.router.add_post(prefix + "door/", api.handle)
            app.router.add_post(prefix + "door/{token}/{action}", api.handle)
            app.router.add_post(prefix + "rpc.php", self._answer_client)
            self._page.add_routes(app, prefix)
            app.router.add_route("*", prefix + project_route, partial(self._forward, proxy))
        return app

    async def _answer_client(self, http_request: web.Request) -> web.Response:
        """Handle an account manager request: tell a BOINC client which projects to work for."""
        request = account_manager.parse_request(await http_request.read())
        if not self.keys.is_office_login(request.login, request.password_hash):
            return web.Response(text=account_manager.REFUSAL, content_type="text/xml")
        accounts = self._assigner.assign(request)
        is_up_to_date = request.preferences_time == self._preferences_time
        preferences = "" if is_up_to_date else self._preferences
        name = f"Lab at {self.url}"
        reply = account_manager.reply_xml(name, self._url_signing_key, accounts, preferences)
        return web.Response(text=reply, content_type="text/xml")

    async def _forward(self, proxy: ReverseProxy, request: web.Request) -> web.StreamResponse:
        """Proxy to a batch's project.  Only its owner and the administrator may see its pages."""
        await self._batches.ready.wait()
        for batch, project in self._batches.projects().items():
            if not project.url.endswith(f"/{request.match_info['project']}/"):
                continue
            headers = {}
            if not _is_from_boinc_client(request):
                viewer = self._page.viewer(request)
                if viewer is None or not viewer.may_see_jobs_of(batch.person):
                    raise web.HTTPUnauthorized(text="only the program's owner may see this\n")
                headers = {"Authorization": f"Bearer {project.volunteer_key}"}
            return await proxy.forward(request, project.local_url, headers)
        raise service_unavailable()  # the batch may be opened again


def _is_from_boinc_client(request: web.Request) -> bool:
    # Clients and browsers both ask for a project's root, but only browsers ask for HTML.
    is_browser = "text/html" in request.headers.get("Accept", "")
    return not is_browser and request.match_info["rest"].partition("/")[0] in _CLIENT_PATHS


class ReverseProxy:
    """Forwards HTTP requests to the projects' processes, so that a lab needs only one address."""

    def __init__(self) -> None:
        connector = aiohttp.TCPConnector(limit=0, keepalive_timeout=30)
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=5, sock_read=60)
        self._session = aiohttp.ClientSession(
            connector=connector, timeout=timeout, auto_decompress=False
        )

    async def aclose(self) -> None:
        await self._session.close()

    async def forward(
        self, request: web.Request, local_url: str, extra_headers: Mapping[str, str]
    ) -> web.StreamResponse:
        """Forward *request* to the project at *local_url* and stream its response back."""
        url = f"http://{urlsplit(local_url).netloc}{request.raw_path}"
        headers = {**dict(_end_to_end_headers(request.headers)), **extra_headers}
        body = request.content if request.body_exists else None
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
            response.content_length = upstream.content_length
            await response.prepare(request)
            async for chunk in upstream.content.iter_any():
                await response.write(chunk)
            await response.write_eof()
            return response


def _end_to_end_headers(headers: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return pairs rather than a dict, because a header such as Set-Cookie may repeat."""
    return [(name, text) for name, text in headers.items() if name.lower() not in _DROPPED_HEADERS]
