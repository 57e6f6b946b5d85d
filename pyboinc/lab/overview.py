"""The lab's status page: each person's programs, their progress, and the computers they use.

Invited people see the names of all programs, but details only of their own.  The page is rendered
on the server for each request and needs no JavaScript.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from html import escape
from importlib.resources import files
from urllib.parse import parse_qs

from aiohttp import web

from pyboinc.backends.pace import span_text
from pyboinc.backends.served.access_control import key_of, set_key_cookie
from pyboinc.backends.served.accounts_and_hosts import Host
from pyboinc.backends.served.pages import MAX_LOGIN_FORM_BYTES, SECURITY_HEADERS
from pyboinc.backends.served.routes import Audience, Route
from pyboinc.formatting import pluralize
from pyboinc.lab.access_keys import AccessKeys, KeyOwner
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.hosted_batch import Hosting
from pyboinc.lab.lab_batch import LabBatch

_COOKIE = "pyboinc_lab"
_REFRESH = '<meta http-equiv="refresh" content="10">\n'
_SILENT_SECONDS = 120.0
"""A computer that has not polled the lab for this long is shown as off."""

_PAGE = """\
<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="referrer" content="same-origin">
<meta name="viewport" content="width=device-width, initial-scale=1">
{refresh}<title>Lab</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="{path}page.css">
</head>
<body>
{body}
</body>
</html>
"""

_LOGIN = """\
<header><h1>PyBOINC lab</h1><p id="summary">{message}</p></header>
<form method="post" action="{path}login">
<label>Your key <input name="key" type="password" autocomplete="current-password" required></label>
<button>Log in</button>
</form>
"""


class StatusPage:
    """Serves the status page and its login form.  Browsers find them at *public_path*."""

    def __init__(
        self,
        keys: AccessKeys,
        batches: BatchManager,
        hosting: Hosting,
        public_path: str,
    ) -> None:
        self._project, self._transfers, self._wrong_passwords = hosting
        self._public_path = public_path
        self._keys = keys
        self._batches = batches
        self._style = (files("pyboinc.backends.served") / "static" / "page.css").read_bytes()

    def routes(self, path: str) -> list[Route]:
        get, anybody = ("GET", "HEAD"), Audience.ANYBODY
        return [
            Route(get, path, self._page, anybody),  # without a key, it is the login form
            Route(get, f"{path}page.css", self._send_style, anybody),
            Route(("POST",), f"{path}login", self._log_in, anybody, MAX_LOGIN_FORM_BYTES),
        ]

    def viewer(self, request: web.Request) -> KeyOwner | None:
        """Return who sent *request*, or None if it carries no valid key."""
        return self._keys.owner_of(key_of(request, _COOKIE))

    async def _send_style(self, request: web.Request) -> web.Response:
        return web.Response(body=self._style, content_type="text/css", headers=SECURITY_HEADERS)

    async def _log_in(self, request: web.Request) -> web.Response:
        async with self._transfers.read_body(request) as body:
            form = parse_qs(body.decode(errors="replace"))
        key = form.get("key", [""])[0]
        if self._keys.owner_of(key) is None:
            if key:
                await self._wrong_passwords.log_and_delay(request, "key")
            return self._login_form("That key is not valid for this lab.", status=403)
        response = web.Response(status=303, headers={"Location": self._public_path})
        set_key_cookie(request, response, _COOKIE, key, self._public_path)
        return response

    async def _page(self, request: web.Request) -> web.Response:
        viewer = self.viewer(request)
        if viewer is None:
            return self._login_form("Enter your key to see what the lab is doing.")
        return self._html(await self._project.run(self._body, viewer), refresh=_REFRESH)

    def _login_form(self, message: str, status: int = 200) -> web.Response:
        form = _LOGIN.format(message=message, path=escape(self._public_path))
        return self._html(form, status=status)

    def _html(self, body: str, refresh: str = "", status: int = 200) -> web.Response:
        text = _PAGE.format(refresh=refresh, body=body, path=escape(self._public_path))
        return web.Response(
            text=text, content_type="text/html", headers=SECURITY_HEADERS, status=status
        )

    def _body(self, viewer: KeyOwner) -> str:
        batches = [batch for batch in self._batches.open_batches() if batch.counts.total]
        batches.sort(key=lambda batch: (batch.is_finished, batch.person))
        computers = self._project.computers.registry.all_hosts()
        computers.sort(key=lambda computer: computer.name)
        online = list(filter(_is_online, computers))
        unfinished = sum(not batch.is_finished for batch in batches)
        summary = (
            f"{pluralize(len(online), 'computer')} here, "
            f"{pluralize(unfinished, 'program')} at work."
        )
        program_table = _table(
            ("Person", "Program", "Done", "Failed", "Jobs", "Backups", "Time left", "Computers"),
            [_program_row(batch, online, viewer) for batch in batches],
        )
        computer_table = _table(
            ("Computer", "Cores", "System", "Works for"),
            [_computer_row(computer, batches) for computer in computers],
        )
        return (
            f"<header><h1>PyBOINC lab</h1><p id='summary'>{summary}</p></header>\n"
            f"<h2>Programs</h2>\n{program_table}\n<h2>Computers</h2>\n{computer_table}"
        )


def _is_online(computer: Host) -> bool:
    return time.time() - computer.last_rpc < _SILENT_SECONDS


def _program_row(batch: LabBatch, computers: Iterable[Host], viewer: KeyOwner) -> list[str]:
    """Return the cells for *batch*; its name is a link if the *viewer* may see its jobs."""
    name, counts = escape(batch.title), batch.counts
    if batch.name and viewer.may_see_jobs_of(batch.person):
        name = f'<a href="{escape(batch.name)}/">{name}</a>'
    working = [computer.name for computer in computers if _runs(computer, batch)]
    return [
        escape(batch.person),
        name,
        *(f"{count:,}" for count in (counts.done, counts.failed, counts.total, counts.backups)),
        "done" if batch.is_finished else span_text(batch.time_left),
        escape(", ".join(working)),
    ]


def _computer_row(computer: Host, batches: Iterable[LabBatch]) -> list[str]:
    programs = "; ".join(
        f"{batch.person}: {batch.title}" for batch in batches if _runs(computer, batch)
    )
    works_for = (programs or "nobody") if _is_online(computer) else "off"
    return [escape(computer.name), str(computer.cpus), escape(computer.system), escape(works_for)]


def _runs(computer: Host, batch: LabBatch) -> bool:
    return batch.hosted is not None and computer.name in batch.hosted.running.values()


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return an HTML table.  *head* is plain text; the cells of *rows* must already be HTML."""
    if not rows:
        return "<p class='soft'>None.</p>"
    headings = "".join(f"<th>{escape(name)}</th>" for name in head)
    body = ""
    for row in rows:
        pairs = zip(head, row, strict=True)
        cells = "".join(f'<td data-head="{escape(name)}">{cell}</td>' for name, cell in pairs)
        body += f"<tr>{cells}</tr>"
    table = f"<table><thead><tr>{headings}</tr></thead><tbody>{body}</tbody></table>"
    return f"<div class='wide'>{table}</div>"
