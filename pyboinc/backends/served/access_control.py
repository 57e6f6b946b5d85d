"""Access control for the routes of the project's web server.

A *private* project is reachable only from this computer, and open to all local users.  It must
still reject requests made by foreign web pages open in a local browser.  Three headers reveal them:

* ``Host`` holds the foreign page's domain instead of a loopback address if that page resolves its
  own name to 127.0.0.1 (DNS rebinding).
* ``Origin`` and ``Sec-Fetch-Site`` are set by browsers to identify the requesting page.

If other computers can reach the project, people and BOINC clients need an account key.  Clients
also need a certificate for each upload, and the secret URL of each input.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from urllib.parse import urlsplit

from aiohttp import web

from pyboinc.backends.served.addresses import is_loopback
from pyboinc.backends.served.connections import Handler
from pyboinc.backends.served.served_project import ServedProject

COOKIE = "pyboinc_key"
_MAX_AGE = 10**7  # seconds, almost four months


class Audience(Enum):
    """The people or programs that may use a route."""

    CLIENTS = auto()  # BOINC clients and their tools; each handler checks their credentials itself
    ANYBODY = auto()  # even via a link from another site, since the route reveals nothing
    READERS = auto()  # people who may see the batch


@dataclass(frozen=True, slots=True)
class Route:
    """A URL path with its HTTP *methods*, its handler and its audience."""

    methods: tuple[str, ...]
    path: str
    handler: Handler
    audience: Audience


def add_routes(app: web.Application, project: ServedProject, routes: Iterable[Route]) -> None:
    for route in routes:
        for method in route.methods:
            app.router.add_route(method, route.path, _guard_handler(project, route))


def key_of(request: web.Request, cookie: str) -> str:
    """Return the key that *request* carries in *cookie* or as a bearer token."""
    key = request.cookies.get(cookie) or request.headers.get("Authorization", "")
    return key.removeprefix("Bearer ")


def set_key_cookie(
    request: web.Request, response: web.Response, cookie: str, key: str, path: str = "/"
) -> None:
    """Store *key* in a browser cookie that scripts can't read."""
    is_https = request.headers.get("Origin", "").startswith("https:")
    response.set_cookie(
        cookie, key, path=path, httponly=True, samesite="Strict", secure=is_https, max_age=_MAX_AGE
    )


def _guard_handler(project: ServedProject, route: Route) -> Handler:
    needs_key = route.audience is Audience.READERS

    async def guarded_handler(request: web.Request) -> web.StreamResponse:
        if project.is_private:
            _refuse_cross_site_request(request, route.audience, project.url)
        elif needs_key and not project.registry.is_valid_key(key_of(request, COOKIE)):
            raise web.HTTPUnauthorized(text="an account key is required\n")
        return await route.handler(request)

    return guarded_handler


def _refuse_cross_site_request(request: web.Request, audience: Audience, url: str) -> None:
    """Raise 403 if *request* comes from a web page other than the project's own at *url*."""
    public_origin = url.removesuffix(urlsplit(url).path)  # a proxy may have rewritten Host
    host = request.headers.get("Host", "")
    if not is_loopback(host):
        raise web.HTTPForbidden(text="use a loopback address to reach this server\n")
    origin = request.headers.get("Origin")
    site = request.headers.get("Sec-Fetch-Site", "none")
    follows_link = (
        audience is Audience.ANYBODY
        and request.method != "POST"
        and request.headers.get("Sec-Fetch-Mode") == "navigate"
    )
    own_origins = (f"{request.scheme}://{host}".lower(), public_origin)
    has_other_origin = origin is not None and origin.lower() not in own_origins
    is_cross_site = site not in ("none", "same-origin") and not follows_link
    if has_other_origin or is_cross_site:
        raise web.HTTPForbidden(text="cross-site requests are not allowed\n")
