"""Forwards requests to the projects' processes, so that a lab needs only one address."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlsplit

import aiohttp
from aiohttp import web

from pyboinc.backends.served.connections import service_unavailable

_HOP_BY_HOP_HEADERS = {"connection", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}
_DROPPED_HEADERS = _HOP_BY_HOP_HEADERS | {"content-length", "host"}
"""Headers that describe one connection, and that aiohttp sets anew for the next."""

_CHUNK_SIZE = 1 << 16
_TIMEOUT = aiohttp.ClientTimeout(total=None, sock_connect=5, sock_read=60)


class ReverseProxy:
    """Forwards HTTP requests to servers on this computer."""

    def __init__(self) -> None:
        connector = aiohttp.TCPConnector(limit=0, keepalive_timeout=30)
        self._session = aiohttp.ClientSession(
            connector=connector, timeout=_TIMEOUT, auto_decompress=False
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
            async for chunk in upstream.content.iter_chunked(_CHUNK_SIZE):
                await response.write(chunk)
            await response.write_eof()
            return response


def _end_to_end_headers(headers: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return pairs rather than a dict, because a header such as Set-Cookie may repeat."""
    return [(name, text) for name, text in headers.items() if name.lower() not in _DROPPED_HEADERS]
