"""The pages for people: the progress of the batch, its hosts and errors, and a page for each job.

The page itself (``static/``) contains only the project's name and address.  All its files come from
this server, so that it works without a network.  It gets everything that it shows as JSON:

    GET api/batch                               progress, hosts, errors by cause
    GET api/jobs?state=failed&first=0&most=50   jobs, a line each
    GET api/jobs/17                             one job with its instances and their stderr

These requests change nothing.  If other computers can reach the server, the page asks once for the
key of an account, and keeps it in a cookie (:mod:`pyboinc.backends.served.access_control`).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from html import escape
from importlib.resources import files
from typing import Any
from urllib.parse import parse_qs

from aiohttp import web

from pyboinc.backends.served.access_control import COOKIE, Audience, Route, set_key_cookie
from pyboinc.backends.served.page_data import STATES, BatchQueries
from pyboinc.backends.served.served_project import ServedProject
from pyboinc.backends.served.transfers import Transfers

_JOBS_PER_PAGE = 50

_MAX_FORM_SIZE = 1000
"""The largest login form, in bytes."""

_CONTENT_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)
SECURITY_HEADERS = {
    "Content-Security-Policy": _CONTENT_POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
}
_CONTENT_TYPES = {"page.js": "text/javascript", "page.css": "text/css"}


class Pages:
    """The routes for people of one project."""

    def __init__(self, project: ServedProject, transfers: Transfers) -> None:
        self.queries = BatchQueries(project.emulator.store.path, project.emulator.batch)
        self._project = project
        self._transfers = transfers
        self._query_lock = asyncio.Lock()
        folder = files("pyboinc.backends.served") / "static"
        self._files = {name: (folder / name).read_text("utf-8") for name in _CONTENT_TYPES}
        self._template = (folder / "index.html").read_text("utf-8")

    def routes(self, path: str) -> list[Route]:
        """Return the routes of the pages, whose paths begin with *path*."""
        methods, anybody, readers = "GET HEAD", Audience.ANYBODY, Audience.READERS
        number = "{number:[0-9]{1,12}}"
        return [
            Route(methods, path, self._send_page, anybody),
            Route(methods, f"{path}jobs/{number}", self._send_page, anybody),
            *(Route(methods, f"{path}{name}", self._send_file, anybody) for name in _CONTENT_TYPES),
            Route("POST", f"{path}login", self._log_in, anybody),
            Route(methods, f"{path}api/batch", self._send_batch, readers),
            Route(methods, f"{path}api/jobs", self._send_jobs, readers),
            Route(methods, f"{path}api/jobs/{number}", self._send_job, readers),
        ]

    # The page contains no secret.  Clients read it, too, because it names the scheduler.

    async def _send_page(self, request: web.Request) -> web.Response:
        path = escape(self._project.public_path)
        assets = (
            f'<link rel="stylesheet" href="{path}page.css">\n'
            f'<script src="{path}page.js" type="module"></script>'
        )
        html = self._render(assets)
        return web.Response(text=html, content_type="text/html", headers=SECURITY_HEADERS)

    def render_snapshot(self) -> str:
        """Return the page as one file that needs no server: with its style, script and data."""
        lists = {state: self.queries.jobs(state, 0, _JOBS_PER_PAGE) for state in ("", *STATES)}
        # With "<" escaped, no text that a slave has written can end the element.
        data = json.dumps({"batch": self.queries.overview(), "lists": lists}).replace(
            "<", "\\u003c"
        )
        return self._render(
            f"<style>{self._files['page.css']}</style>\n"
            f'<script id="snapshot" type="application/json">{data}</script>\n'
            f'<script type="module">{self._files["page.js"]}</script>'
        )

    def _render(self, assets: str) -> str:
        project = self._project
        return self._template.format(
            name=escape(project.name),
            path=escape(project.public_path),
            url=escape(project.url),
            assets=assets,
        )

    async def _send_file(self, request: web.Request) -> web.Response:
        name = request.path.rpartition("/")[2]
        return web.Response(
            text=self._files[name], content_type=_CONTENT_TYPES[name], headers=SECURITY_HEADERS
        )

    async def _log_in(self, request: web.Request) -> web.Response:
        async with self._transfers.read_body(request, _MAX_FORM_SIZE) as body:
            (key, *_) = parse_qs(body.decode(errors="replace")).get("key", [""])
        if not self._project.registry.is_key(key):
            raise web.HTTPForbidden(text="this is no account key of the project\n")
        response = web.json_response({}, headers=SECURITY_HEADERS)
        set_key_cookie(request, response, COOKIE, key, self._project.public_path)
        return response

    # The data that the page shows.

    async def _answer_query(self, query: Callable[[], Any]) -> web.Response:
        async with self._query_lock:  # one at a time, so that the project can use the disk, too
            data = await asyncio.to_thread(query)
        if data is None:
            raise web.HTTPNotFound(text="there is no such job\n")
        return web.json_response(data, headers=SECURITY_HEADERS)

    async def _send_batch(self, request: web.Request) -> web.Response:
        return await self._answer_query(self.queries.cached_overview)

    async def _send_jobs(self, request: web.Request) -> web.Response:
        state = request.query.get("state", "")
        if state and state not in STATES:
            raise web.HTTPBadRequest(text=f"state is one of {', '.join(STATES)}\n")
        first, most = (
            _whole_number(request, "first", 0),
            _whole_number(request, "most", _JOBS_PER_PAGE),
        )
        return await self._answer_query(lambda: self.queries.jobs(state, first, most))

    async def _send_job(self, request: web.Request) -> web.Response:
        number = int(request.match_info["number"])
        return await self._answer_query(lambda: self.queries.job(number))


def _whole_number(request: web.Request, name: str, default: int) -> int:
    """Return the whole number that *request* gives as *name*, or *default* if it gives none."""
    text = request.query.get(name, "")
    if not text:
        return default
    if not (text.isascii() and text.isdecimal() and len(text) <= 12):
        raise web.HTTPBadRequest(text=f"{name} is a whole number, not {text[:40]!r}\n")
    return int(text)
