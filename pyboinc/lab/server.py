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
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import urlsplit

from aiohttp import web

from pyboinc import disk
from pyboinc.backends.served.addresses import Address, listen_for_clients, split_address
from pyboinc.backends.served.certificate import Certificate, certificate_files
from pyboinc.backends.served.connections import Connections, service_unavailable
from pyboinc.backends.served.keys import load_or_make_key
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import locks
from pyboinc.lab import account_manager
from pyboinc.lab.access_keys import ADMINISTRATOR, AccessKeys
from pyboinc.lab.account_manager import ComputerRequest, ProjectAccount
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.door import Door
from pyboinc.lab.fair_share import FairShare
from pyboinc.lab.overview import Overview
from pyboinc.lab.real_project import RealProject
from pyboinc.lab.reverse_proxy import ReverseProxy, is_client_path
from pyboinc.lab.standby import Standby
from pyboinc.printed import shell_quote

_MAX_BODY = 1 << 30


@dataclass(frozen=True, slots=True)
class LabOptions:
    """The flags of ``pyboinc lab``."""

    serve: str
    public_url: str | None
    tls_certificate: Path | None
    tls_key: Path | None
    project: Path | None
    batch_user: str | None
    signing_key: Path | None
    hours: tuple[int, int] | None
    while_in_use: bool


def url_of(path: Path) -> str:
    """Return the URL at which the lab in the folder *path* was last served."""
    try:
        return (path / "url").read_text().strip()
    except FileNotFoundError:
        raise ConfigurationError(
            f"the lab in {path} has no address yet; first type: "
            f"{shell_quote('pyboinc', 'lab', path)} --serve HOST:PORT"
        ) from None


class Lab:
    """The server of the lab stored in *path*.  Construction takes its lock and binds its port."""

    def __init__(self, path: Path, options: LabOptions) -> None:
        self._certificate_files = certificate_files(options.tls_certificate, options.tls_key)
        self._certificate = (
            Certificate(*self._certificate_files) if self._certificate_files else None
        )
        self._path = path
        disk.make_private_directory(path)
        disk.make_private_directory(path / "keys")
        self._lock = locks.take_lock(path / "keys" / "lock")
        self.keys = AccessKeys(path)
        self._signing_key = load_or_make_key(path / "keys" / "account_manager")
        self._standby = Standby(path)

        host, port = split_address(options.serve)
        self._listener = listen_for_clients(path / "address", host, port)
        port = self._listener.getsockname()[1]
        self.url = Address(host, port, options.public_url or "", bool(self._certificate)).url
        self._public_path = urlsplit(self.url).path

        real_project = None
        if options.project is not None:
            real_project = RealProject(
                options.project.absolute(), options.batch_user, options.signing_key
            )
        self._real_account = real_project.account(path) if real_project else None
        self._batches = BatchManager(path, self.url, real_project)
        self._share = FairShare()
        self._overview = Overview(self.keys, self._batches, self._share, self._public_path)

        # The lab's own projects ration work, so a large buffer is safe, and it keeps clients asking
        # while they still hold other projects' jobs.  A real project sends all that is requested.
        buffer_days = 1.0 if real_project is None else 0.01
        self._start_time = int(time.time())
        self._preferences = account_manager.write_preferences(
            options.hours, options.while_in_use, self._start_time, buffer_days
        )
        disk.publish(path / "url", f"{self.url}\n".encode())

    async def serve(self) -> None:
        """Serve until SIGINT, SIGTERM or SIGHUP."""
        polling = asyncio.create_task(self._batches.run())
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, polling.cancel)
        self._proxy = ReverseProxy()
        self._standby.start(self._listener, *self._certificate_files)
        try:
            async with Connections(self._certificate).serve(self._make_app(), self._listener):
                with suppress(asyncio.CancelledError):
                    await polling
        finally:
            await self._proxy.close()
            await asyncio.to_thread(self._batches.close)
        self._standby.end()

    def _make_app(self) -> web.Application:
        app = web.Application(client_max_size=_MAX_BODY)
        add_package = shell_quote("pyboinc", "lab", self._path, "--with")
        door = Door(self.keys, self._batches, add_package)
        # A proxy may pass on the whole path, or remove its own part of it.
        for path in sorted({"/", self._public_path}):
            app.router.add_post(path + "door/", door.handle)
            app.router.add_post(path + "door/{token}/{action}", door.handle)
            app.router.add_post(path + "rpc.php", self._answer_client)
            self._overview.add_routes(app, path)
            app.router.add_route("*", path + "{project:pyboinc_[0-9a-f]+}/{rest:.*}", self._forward)
        return app

    async def _answer_client(self, http_request: web.Request) -> web.Response:
        """Handle an account manager request: tell a BOINC client which projects to work for."""
        request = account_manager.parse_request(await http_request.read())
        if self.keys.is_office_login(request.name, request.password_hash):
            preferences = "" if request.preferences_time == self._start_time else self._preferences
            reply = account_manager.write_reply(
                f"Lab at {self.url}", self._signing_key, self._accounts_for(request), preferences
            )
        else:
            reply = account_manager.write_refusal()
        return web.Response(text=reply, content_type="text/xml")

    def _accounts_for(self, request: ComputerRequest) -> list[ProjectAccount]:
        """Return the project that a computer should work for, and those to finish or to leave.

        A client stays attached to unlisted projects, which matters while the lab is starting.
        Projects assigned earlier stay listed in case somebody removed them on the computer: a
        project only learns that its jobs are lost when the computer attaches again.
        """
        accounts = {
            project.url: ProjectAccount(project.url, project.account_key)
            for project in self._batches.projects().values()
        }
        # After an outage, a client backs off for minutes unless it is told to contact projects.
        is_first_request = request.identity not in self._share.computers
        chosen, fallback = self._choose_urls(request)
        if self._real_account is not None:
            accounts[self._real_account.url] = self._real_account
            chosen = chosen or self._real_account.url  # the lab's own batches are finished first
        computer = self._share.computers[request.identity]
        computer.name, computer.system = request.domain_name, request.system
        wanted = {*request.projects, *computer.projects, chosen, fallback}
        computer.projects = [url for url in accounts if url in wanted]
        # A client ranks newly attached projects equally, so enable the fallback only once the
        # client is attached to both.
        has_both = chosen in request.projects and fallback in request.projects
        active = [
            replace(
                accounts[url],
                is_chosen=url == chosen,
                is_fallback=has_both and url == fallback and url not in request.with_jobs_left,
                comes_first=chosen in request.running and url in request.with_jobs_left,
                must_update=is_first_request or (url == chosen and url not in request.running),
            )
            for url in computer.projects
        ]
        ended = self._batches.ended_urls.intersection(request.projects) - accounts.keys()
        return active + [ProjectAccount(url, is_over=True) for url in ended]

    def _choose_urls(self, request: ComputerRequest) -> tuple[str | None, str | None]:
        """Return the URLs of the project that is chosen for a computer, and of its fallback."""
        projects = self._batches.projects()
        urls = {batch.program: project.url for batch, project in projects.items()}
        running = [program for program, url in urls.items() if url in request.running]
        waiting = [batch.program for batch in projects if batch.counts.queued]
        chosen = self._share.choose(request.identity, request.cores, running, waiting, time.time())
        fallback = self._share.choose_fallback(chosen, waiting)
        return urls[chosen] if chosen else None, urls[fallback] if fallback else None

    async def _forward(self, request: web.Request) -> web.StreamResponse:
        """Proxy to a batch's project.  Only its owner and the administrator may see its pages."""
        await self._batches.ready.wait()
        path = f"/{request.match_info['project']}/"
        for batch, project in self._batches.projects().items():
            if not project.url.endswith(path):
                continue
            headers = {}
            # Clients and browsers both ask for the project's root, but only browsers for HTML.
            is_browser = "text/html" in request.headers.get("Accept", "")
            if is_browser or not is_client_path(request.match_info["rest"]):
                if self._overview.reader(request) not in (batch.person, ADMINISTRATOR):
                    raise web.HTTPUnauthorized(text="this is for the person whose program it is\n")
                headers = {"Authorization": f"Bearer {project.account_key}"}
            return await self._proxy.forward(request, project.local_url, headers)
        raise service_unavailable()  # the batch may be opened again
