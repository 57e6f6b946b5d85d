"""Accepts the web server's connections, and limits their number and duration.

aiohttp would accept connections until no descriptor is left for the project's own files, so this
module accepts them itself.  At the limit it closes the connection that has been *silent* (waiting
for its client) longest, even in mid-request; that client will reconnect if it needs to.  If too
many connections are busy instead, new requests get HTTP status 503.
"""

from __future__ import annotations

import asyncio
import logging
import resource
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from socket import MSG_PEEK, socket

from aiohttp import web
from aiohttp.web_protocol import RequestHandler

from pyboinc.backends.served.certificate import Certificate
from pyboinc.log import log

MAX_SILENCE_SECONDS = 30.0
"""How long a connection may be silent in the middle of a request, or before its first one."""

MAX_REQUEST_SECONDS = 600.0
"""The time limit for a whole request, including its response."""

_RETRY_SECONDS = 10
"""The Retry-After value of a 503 response."""

_MAX_DESCRIPTORS = 1024
"""The project's loop uses ``select``, which can't handle more file descriptors than this."""

_TLS_HANDSHAKE = b"\x16"
"""The first byte that a client sends if it uses TLS; no HTTP request begins with it."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

_SILENCE_CHECK_SECONDS = 5.0
"""The interval between sweeps for silent connections."""

_ACCEPT_RETRY_SECONDS = 1.0
"""The pause after a failed ``accept``."""

_LAST_REQUESTS_SECONDS = 0.1
"""At shutdown, the grace period for just-connected clients to send their request."""

_SHUTDOWN_SECONDS = 5.0
"""How long open requests may take when the server stops."""

_SILENT_LOG = logging.Logger("aiohttp", logging.CRITICAL)
"""A logger that discards aiohttp's messages; every malformed request would produce one."""


def max_connections() -> int:
    """Raise this process's descriptor limit if possible, and return the connection limit.

    Connections get a third of the descriptors: each may need a second one for a file, and the
    project needs the rest.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    descriptors = _MAX_DESCRIPTORS
    if hard != resource.RLIM_INFINITY:
        descriptors = min(descriptors, hard)
    if soft != resource.RLIM_INFINITY and soft < descriptors:
        resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, hard))
    return descriptors // 3


class Connections:
    """All connections of one web server.

    If there is a *certificate*, clients on other computers have to use HTTPS.
    """

    def __init__(self, certificate: Certificate | None = None) -> None:
        self._max_connections = max_connections()
        self._certificate = certificate
        self._active: set[RequestHandler] = set()
        """Connections with a request in progress."""
        self._handshakes: dict[asyncio.Task[None], None] = {}
        """An ordered set, oldest first, of tasks awaiting a first byte or a TLS handshake."""
        self._silent: dict[RequestHandler, float] = {}
        """Maps connections that wait for their client to the start of the wait, oldest first.

        This includes active connections while the client has more to send or to read.
        """
        self._logged_error_lines: set[tuple[str, int | None]] = set()

    @asynccontextmanager
    async def serve(self, app: web.Application, listener: socket) -> AsyncIterator[None]:
        """Serve *app* on *listener* for the duration of the context, then close *listener*."""
        app.middlewares.append(self._handle_request)
        # No BOINC client compresses requests, and decompressing would invite zip bombs.
        runner = web.AppRunner(app, access_log=None, logger=_SILENT_LOG, auto_decompress=False)
        await runner.setup()
        assert runner.server is not None
        listener.setblocking(False)
        tasks = [
            asyncio.create_task(self._accept(listener, runner.server)),
            asyncio.create_task(self._close_timed_out()),
        ]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            listener.close()  # leave new clients to the next server, if any
            await asyncio.sleep(_LAST_REQUESTS_SECONDS)
            runner._shutdown_timeout = 1.0
            with suppress(TimeoutError):
                async with asyncio.timeout(_SHUTDOWN_SECONDS):
                    await runner.cleanup()

    async def _accept(self, listener: socket, server: web.Server) -> None:
        """Accept connections on *listener* and hand them to *server*, until cancelled."""
        while True:
            await _wait_until_readable(listener)
            # Shielded, so that an accepted client is still served if this task is cancelled.
            await asyncio.shield(self._accept_next(listener, server))

    async def _accept_next(self, listener: socket, server: web.Server) -> None:
        try:
            sock, _ = listener.accept()
            sock.setblocking(False)
            open_count = sum(other.transport is not None for other in server.connections)
            if open_count + len(self._handshakes) >= self._max_connections:
                self._close_longest_silent()
            if self._certificate is None:
                loop = asyncio.get_running_loop()
                _, connection = await loop.connect_accepted_socket(server, sock)
                self._mark_silent(connection)
            else:  # in a task, so that other clients need not wait for this handshake
                task = asyncio.create_task(self._handshake(sock, server, self._certificate))
                self._handshakes[task] = None
                task.add_done_callback(self._handshakes.pop)
        except BlockingIOError:
            return  # the client disconnected before it was accepted
        except OSError as error:
            # The connection stays in the listener's queue until there is a descriptor for it.
            log.warning("a connection could not be accepted: %s", error)
            self._close_longest_silent()
            await asyncio.sleep(_ACCEPT_RETRY_SECONDS)

    def _mark_silent(self, connection: RequestHandler) -> None:
        if connection not in self._active:
            self._silent.setdefault(connection, asyncio.get_running_loop().time())

    async def _handshake(self, sock: socket, server: web.Server, certificate: Certificate) -> None:
        """Detect whether *sock* speaks TLS, and hand it to *server*; only local peers may not."""
        try:
            async with asyncio.timeout(MAX_SILENCE_SECONDS):
                await _wait_until_readable(sock)
                begins_tls = sock.recv(1, MSG_PEEK) == _TLS_HANDSHAKE
                is_local = sock.getpeername()[0] == sock.getsockname()[0]
                if not begins_tls and not is_local:
                    raise ConnectionRefusedError
                _, connection = await asyncio.get_running_loop().connect_accepted_socket(
                    server, sock, ssl=certificate.context() if begins_tls else None
                )
        except (OSError, TimeoutError):
            sock.close()
        except asyncio.CancelledError:
            sock.close()
            raise
        else:
            self._mark_silent(connection)

    def _close_longest_silent(self) -> None:
        if self._handshakes:
            next(iter(self._handshakes)).cancel()
            return
        while self._silent:
            connection = next(iter(self._silent))
            del self._silent[connection]
            if _close(connection):
                return

    async def _close_timed_out(self) -> None:
        """Close connections that have sent no request for a while, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(_SILENCE_CHECK_SECONDS)
            for connection, since in list(self._silent.items()):
                is_idle = connection not in self._active
                is_timed_out = is_idle and since < loop.time() - MAX_SILENCE_SECONDS
                if is_timed_out:
                    _close(connection)
                if is_timed_out or connection.transport is None:
                    del self._silent[connection]

    @contextmanager
    def waiting_for_client(self, request: web.Request) -> Iterator[None]:
        """Mark the connection of *request* as silent for the duration of the context."""
        self._silent[request.protocol] = asyncio.get_running_loop().time()
        try:
            yield
        finally:
            self._silent.pop(request.protocol, None)

    @web.middleware
    async def _handle_request(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Run *handler* within the limits on concurrent requests and on time."""
        protocol = request.protocol
        # Reserve a quarter of the connections for answering with 503.
        busy = self._active - self._silent.keys()
        if len(busy) >= self._max_connections * 3 // 4:
            raise service_unavailable()
        self._silent.pop(protocol, None)
        self._active.add(protocol)
        try:
            async with asyncio.timeout(MAX_REQUEST_SECONDS):
                response = await handler(request)
                with self.waiting_for_client(request):
                    await response.prepare(request)
                    await response.write_eof()
                return response
        except ConnectionError:
            return web.Response()  # the client has disconnected, so this is never read
        except web.HTTPException:
            raise
        except TimeoutError:
            if request.content.is_eof():  # part of an answer may have been sent already
                protocol.force_close()
            timeout_response = web.Response(status=408)
            timeout_response.force_close()
            return timeout_response
        except Exception as error:  # noqa: BLE001  # one failing request must not affect others
            self._log_once(error)
            if request.writer.output_size:  # part of an answer was sent already
                protocol.force_close()
            return web.Response(status=500)
        finally:
            self._active.discard(protocol)
            self._silent[protocol] = asyncio.get_running_loop().time()

    def _log_once(self, error: Exception) -> None:
        """Log an internal error once per source line, so that clients can't flood the log."""
        place = traceback.extract_tb(error.__traceback__)[-1]
        if (place.filename, place.lineno) not in self._logged_error_lines:
            self._logged_error_lines.add((place.filename, place.lineno))
            log.error("a client's request failed", exc_info=error)


async def _wait_until_readable(sock: socket) -> None:
    """Wait until *sock* has something to read, or to accept."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sock, is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(sock)


def _close(connection: RequestHandler) -> bool:
    """Abort *connection*; return False if it was already closed."""
    if connection.transport is None:
        return False
    connection.transport.abort()
    return True


def service_unavailable() -> web.HTTPServiceUnavailable:
    """Return the 503 exception that tells a client to retry later."""
    return web.HTTPServiceUnavailable(headers={"Retry-After": str(_RETRY_SECONDS)})
