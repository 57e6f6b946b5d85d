"""The routes of a web server, each with its audience and the size limit of its request body.

A request is checked after the router has chosen its route and before its body is read.  The check
never looks at the path, so no spelling of a path can reach a handler under another route's rules.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from enum import Enum, auto

from aiohttp import web

from pyboinc.backends.served.connections import Handler


class Audience(Enum):
    """The people or programs that may use a route."""

    ANYBODY = auto()  # even via a link from another site, since the route reveals nothing
    CLIENTS = auto()  # BOINC clients, whose credentials are in the body or URL; the handler checks
    VOLUNTEERS = auto()  # people who look up or create an account
    VISITORS = auto()  # people who open the batch's page, which is empty without READERS' routes
    READERS = auto()  # people who may see the batch
    MEMBERS = auto()  # a lab's invited people and its administrator
    SUBMITTERS = auto()  # people who may submit jobs to a lab


@dataclass(frozen=True, slots=True)
class Route:
    """A URL path with its HTTP *methods*, its handler and its audience."""

    methods: tuple[str, ...]
    path: str
    handler: Handler
    audience: Audience
    max_body: int | None = 0
    """The limit in bytes; None if the handler passes the request on to another route."""

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Answer a *request* from the route's audience, unless its body is too large."""
        limit = self.max_body
        if limit is not None and request.body_exists:
            # A chunked body declares no length, so Transfers counts it against the same limit.
            if limit == 0 or (request.content_length or 0) > limit:
                raise too_large(limit)
            request = request.clone(client_max_size=limit)
        return await self.handler(request)


Guard = Callable[[web.Request, Audience], Awaitable[None]]
"""Raises an HTTP error unless the sender of the request belongs to the audience."""


def add_routes(app: web.Application, routes: Iterable[Route], guard: Guard) -> None:
    for route in routes:
        for method in route.methods:
            app.router.add_route(method, route.path, _guarded_handler(route, guard))


def _guarded_handler(route: Route, guard: Guard) -> Handler:
    async def handle(request: web.Request) -> web.StreamResponse:
        await guard(request, route.audience)
        return await route.handle(request)

    return handle


def too_large(limit: int) -> web.HTTPRequestEntityTooLarge:
    text = f"the body of this request may have at most {limit:,} bytes\n"
    return web.HTTPRequestEntityTooLarge(limit, limit + 1, text=text)
