"""The project's web pages: batch progress, hosts, errors, and a page for each job.

The HTML (``static/``) contains only the project's name and URL.  All assets come from this server,
so the page works offline.  A script loads everything else as JSON:

    GET api/batch                               progress, hosts, errors by cause
    GET api/jobs?state=failed&first=0&most=50   a list of jobs
    GET api/jobs/17                             one job with its attempts and their stderr

These requests are read-only.  If other computers can reach the server, the page asks once for an
account key, and keeps it in a cookie (:mod:`pyboinc.backends.served.access_control`).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from html import escape
from importlib.resources import files
from typing import Any
from urllib.parse import parse_qs, urljoin

from aiohttp import web

from pyboinc.backends.served.access_control import COOKIE, set_key_cookie
from pyboinc.backends.served.page_jobs import JobQueries, JobState
from pyboinc.backends.served.page_overview import Overview
from pyboinc.backends.served.routes import Audience, Route
from pyboinc.backends.served.served_project import ServedProject
from pyboinc.backends.served.transfers import Transfers
from pyboinc.backends.served.wrong_passwords import WrongPasswords

_JOBS_PER_PAGE = 50
MAX_LOGIN_FORM_BYTES = 1000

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

_BACK_TO_LAB = '<nav><a href="{lab}">Back to the lab</a></nav>\n'
_FOOTER = """<p>{name}. To lend a computer to this project:
<code>boinccmd --project_attach {url} ACCOUNT_KEY</code></p>"""


class Pages:
    """The request handlers for browsers."""

    def __init__(
        self,
        project: ServedProject,
        transfers: Transfers,
        wrong_passwords: WrongPasswords,
        jobs: JobQueries | None = None,
        is_in_lab: bool = False,
    ) -> None:
        self._is_in_lab = is_in_lab
        self.jobs = jobs or JobQueries(project.directory, project.emulator.batch)
        self.overview = Overview(self.jobs, project.registry.host_named)
        self._project = project
        self._transfers = transfers
        self._wrong_passwords = wrong_passwords
        self._query_lock = asyncio.Lock()
        static = files("pyboinc.backends.served") / "static"
        self._files = {name: (static / name).read_text("utf-8") for name in _CONTENT_TYPES}
        self._template = (static / "index.html").read_text("utf-8")

    def routes(self, path: str) -> list[Route]:
        methods, visitors, readers = ("GET", "HEAD"), Audience.VISITORS, Audience.READERS
        sequence = "{sequence:[0-9]{1,12}}"
        return [
            Route(methods, path, self._get_page, Audience.ANYBODY),
            Route(methods, f"{path}jobs/{sequence}", self._get_page, visitors),
            *(Route(methods, f"{path}{name}", self._get_file, visitors) for name in _CONTENT_TYPES),
            Route(("POST",), f"{path}login", self._log_in, visitors, MAX_LOGIN_FORM_BYTES),
            Route(methods, f"{path}api/batch", self._get_batch, readers),
            Route(methods, f"{path}api/jobs", self._get_jobs, readers),
            Route(methods, f"{path}api/jobs/{sequence}", self._get_job, readers),
        ]

    # The HTML holds no secrets.  BOINC clients read it too, to find the scheduler's URL.

    async def _get_page(self, request: web.Request) -> web.Response:
        path = escape(self._project.public_path)
        assets = (
            f'<link rel="stylesheet" href="{path}page.css">\n'
            f'<script src="{path}page.js" type="module"></script>'
        )
        html = self._render(assets)
        return web.Response(text=html, content_type="text/html", headers=SECURITY_HEADERS)

    def render_snapshot(self) -> str:
        """Return the page as a self-contained file, with style, script and data inlined."""
        lists = {
            state or "": self.jobs.list_jobs(state, 0, _JOBS_PER_PAGE)
            for state in (None, *JobState)
        }
        data = json.dumps({"batch": self.overview.compute(), "lists": lists})
        data = data.replace("<", "\\u003c")  # so that a job's text can't close the script element
        return self._render(
            f"<style>{self._files['page.css']}</style>\n"
            f'<script id="snapshot" type="application/json">{data}</script>\n'
            f'<script type="module">{self._files["page.js"]}</script>'
        )

    def _render(self, assets: str) -> str:
        project = self._project
        name, path, url = map(escape, (project.name, project.public_path, project.url))
        back = footer = ""
        if self._is_in_lab:
            back = _BACK_TO_LAB.format(lab=urljoin(path, ".."))
        else:
            footer = _FOOTER.format(name=name, url=url)
        return self._template.format(
            name=name, path=path, url=url, assets=assets, back=back, footer=footer
        )

    async def _get_file(self, request: web.Request) -> web.Response:
        name = request.path.rpartition("/")[2]
        return web.Response(
            text=self._files[name], content_type=_CONTENT_TYPES[name], headers=SECURITY_HEADERS
        )

    async def _log_in(self, request: web.Request) -> web.Response:
        async with self._transfers.read_body(request) as body:
            form = parse_qs(body.decode(errors="replace"))
        key = form.get("key", [""])[0]
        if not self._project.registry.is_valid_key(key):
            if key:
                await self._wrong_passwords.log_and_delay(request, "account key")
            raise web.HTTPForbidden(text="this is not an account key of the project\n")
        response = web.json_response({}, headers=SECURITY_HEADERS)
        set_key_cookie(request, response, COOKIE, key, self._project.public_path)
        return response

    # The data that the page shows.

    async def _answer_query(self, query: Callable[[], Any]) -> web.Response:
        async with self._query_lock:  # one query at a time, to leave the disk to the project
            data = await asyncio.to_thread(query)
        if data is None:
            raise web.HTTPNotFound(text="there is no such job\n")
        return web.json_response(data, headers=SECURITY_HEADERS)

    async def _get_batch(self, request: web.Request) -> web.Response:
        return await self._answer_query(self.overview.cached)

    async def _get_jobs(self, request: web.Request) -> web.Response:
        try:
            state = JobState(request.query["state"]) if request.query.get("state") else None
        except ValueError:
            raise web.HTTPBadRequest(text=f"state must be one of {', '.join(JobState)}\n") from None
        first = _integer_parameter(request, "first", 0)
        limit = _integer_parameter(request, "most", _JOBS_PER_PAGE)
        return await self._answer_query(lambda: self.jobs.list_jobs(state, first, limit))

    async def _get_job(self, request: web.Request) -> web.Response:
        sequence = int(request.match_info["sequence"])
        return await self._answer_query(lambda: self.jobs.describe_job(sequence))


def _integer_parameter(request: web.Request, name: str, default: int) -> int:
    text = request.query.get(name, "")
    if not text:
        return default
    if not (text.isascii() and text.isdecimal() and len(text) <= 12):
        raise web.HTTPBadRequest(text=f"{name} must be a whole number, not {text[:40]!r}\n")
    return int(text)
