"""Checks who may use a route of the served project; each route has its audience.

If only this computer can reach the project, all of its users may use it.  But web pages that they
read must not use it, and a browser sends the requests of a page to any address.  Three headers show
whether another page has sent a request:

* ``Host``: the page can let its own name lead to 127.0.0.1 (DNS rebinding).  Then this header has
  that name, and not an address.
* ``Origin`` and ``Sec-Fetch-Site``: in these, browsers say which page has sent the request.

If other computers can reach the project, people and clients need the key of an account.  Clients
also need a certificate for each upload, and the secret URL of each input.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from urllib.parse import urlsplit

from aiohttp import web

from pyboinc.backends.served.addresses import is_loopback
from pyboinc.backends.served.connections import Handler
from pyboinc.backends.served.served_project import ServedProject

COOKIE = "pyboinc_key"


class Audience(Enum):
    """The people or programs that may use a route."""

    CLIENTS = "BOINC clients and their tools"
    ANYBODY = "people who follow a link from anywhere: it tells nothing of the batch"
    READERS = "people who may see the batch"


@dataclass(frozen=True, slots=True)
class Route:
    """A path of the web server, with its methods, its handler, and those who may use it."""

    methods: str
    path: str
    handler: Handler
    audience: Audience


def add_routes(app: web.Application, project: ServedProject, routes: Iterable[Route]) -> None:
    """Add *routes* to *app*, and let each answer only its audience."""
    for route in routes:
        for method in route.methods.split():
            app.router.add_route(method, route.path, _guard_handler(project, route))


def key_of(request: web.Request, cookie: str) -> str:
    """Return the key that *request* has in this *cookie*, or as a bearer token."""
    key = request.cookies.get(cookie) or request.headers.get("Authorization", "")
    return key.removeprefix("Bearer ")


def set_key_cookie(
    request: web.Request, response: web.Response, cookie: str, key: str, path: str = "/"
) -> None:
    """Let the browser that has sent *request* keep *key*, out of the reach of scripts."""
    is_https = request.headers.get("Origin", "").startswith("https:")
    response.set_cookie(
        cookie, key, path=path, httponly=True, samesite="Strict", secure=is_https, max_age=10**7
    )


def _guard_handler(project: ServedProject, route: Route) -> Handler:
    needs_key = route.audience is Audience.READERS

    async def answer(request: web.Request) -> web.StreamResponse:
        if project.is_private:
            _refuse_web_pages(request, route.audience, project.url)
        elif needs_key and not project.registry.is_key(key_of(request, COOKIE)):
            raise web.HTTPUnauthorized(text="the key of an account is wanted\n")
        return await route.handler(request)

    return answer


def _refuse_web_pages(request: web.Request, audience: Audience, url: str) -> None:
    """Raise if another page than the project's own, which is at *url*, has sent *request*."""
    public = url.removesuffix(urlsplit(url).path)  # a proxy may have replaced the header Host
    host = request.headers.get("Host", "")
    if not is_loopback(host):
        raise web.HTTPForbidden(text="ask for this server by its address\n")
    origin = request.headers.get("Origin")
    site = request.headers.get("Sec-Fetch-Site", "none")
    follows_link = (
        audience is Audience.ANYBODY
        and request.method != "POST"
        and request.headers.get("Sec-Fetch-Mode") == "navigate"
    )
    own_origins = (f"{request.scheme}://{host}".lower(), public)
    has_other_origin = origin is not None and origin.lower() not in own_origins
    is_cross_site = site not in ("none", "same-origin") and not follows_link
    if has_other_origin or is_cross_site:
        raise web.HTTPForbidden(text="other pages may not ask this server\n")
