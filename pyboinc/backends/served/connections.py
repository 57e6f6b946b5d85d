"""Accepts the web server's connections, and limits their number and the time that each may take.

aiohttp accepts all connections, until no descriptor is left for the project's own files.  So this
module accepts them itself, one by one.  When there are too many, it closes the one that has been
silent the longest, even in the middle of a request: the client will open another one if it needs
it.  If the others are all busy, it tells clients to come again later (HTTP status 503).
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
"""How long a request may take in all, with its answer."""

_RETRY_SECONDS = 10
"""How long a client should wait before it comes again, if there was no room for it."""

_MAX_DESCRIPTORS = 1024
"""The project's loop uses ``select``, which can't handle more file descriptors than this."""

_TLS_HANDSHAKE = b"\x16"
"""The first byte that a client sends if it uses TLS; no HTTP request begins with it."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

_SILENCE_CHECK_SECONDS = 5.0
"""How long to wait between two searches for silent connections."""

_ACCEPT_RETRY_SECONDS = 1.0
"""How long to wait if a connection could not be accepted."""

_LAST_REQUESTS_SECONDS = 0.1
"""How long clients that have just connected may send a request when the server stops."""

_SHUTDOWN_SECONDS = 5.0
"""How long open requests may take when the server stops."""

_SILENT_LOG = logging.Logger("aiohttp", logging.CRITICAL)
"""A log for aiohttp that keeps nothing, because each broken request would fill it."""


def max_connections() -> int:
    """Return how many connections there may be; first raise this process's limit of descriptors.

    Connections may use a third of all descriptors, because each of them may need another one for a
    file, and the project needs the rest.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    descriptors = (
        _MAX_DESCRIPTORS if hard == resource.RLIM_INFINITY else min(hard, _MAX_DESCRIPTORS)
    )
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
        """Connections with a request that is not answered yet."""
        self._handshakes: dict[asyncio.Task[None], None] = {}
        """Tasks that wait for a connection's first byte, or for the end of its TLS handshake.

        The oldest task comes first.  This is a dictionary because a set has no order.
        """
        self._silent: dict[RequestHandler, float] = {}
        """Connections that wait for their clients, and since when; the longest silent comes first.

        A connection with a request is here, too, while its client has to send more of the request,
        or to read the answer.
        """
        self._logged_error_lines: set[tuple[str, int | None]] = set()

    @asynccontextmanager
    async def serve(self, app: web.Application, listener: socket) -> AsyncIterator[None]:
        """Let *app* answer the clients of *listener* in this context, and then close it."""
        app.middlewares.append(self._handle_request)
        # Compressed bodies are not unpacked.  No client sends any, and a small one could be huge.
        runner = web.AppRunner(app, access_log=None, logger=_SILENT_LOG, auto_decompress=False)
        await runner.setup()
        assert runner.server is not None
        listener.setblocking(False)
        tasks = [
            asyncio.create_task(self._accept(listener, runner.server)),
            asyncio.create_task(self._close_silent()),
        ]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            listener.close()  # the next server, if there is one, answers new clients
            await asyncio.sleep(_LAST_REQUESTS_SECONDS)
            runner._shutdown_timeout = 1.0
            with suppress(TimeoutError):
                async with asyncio.timeout(_SHUTDOWN_SECONDS):
                    await runner.cleanup()

    async def _accept(self, listener: socket, server: web.Server) -> None:
        """Let *server* answer all clients that connect to *listener*, until cancelled."""
        while True:
            await _wait_until_readable(listener)
            # If this task is cancelled now, the client that was accepted still gets an answer.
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
            return  # the client has gone
        except OSError as error:
            # The connection stays in the listener's queue until there is a descriptor for it.
            log.warning("a connection could not be accepted: %s", error)
            self._close_longest_silent()
            await asyncio.sleep(_ACCEPT_RETRY_SECONDS)

    def _mark_silent(self, connection: RequestHandler) -> None:
        if connection not in self._active:
            self._silent.setdefault(connection, asyncio.get_running_loop().time())

    async def _handshake(self, sock: socket, server: web.Server, certificate: Certificate) -> None:
        """Find out whether the client at *sock* uses HTTPS, and let *server* answer it."""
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

    async def _close_silent(self) -> None:
        """Close connections that have sent no request for a while, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(_SILENCE_CHECK_SECONDS)
            for connection, since in list(self._silent.items()):
                is_late = (
                    since < loop.time() - MAX_SILENCE_SECONDS and connection not in self._active
                )
                if is_late:
                    _close(connection)
                if is_late or connection.transport is None:
                    del self._silent[connection]

    @contextmanager
    def waits_for_client(self, request: web.Request) -> Iterator[None]:
        """Note that *request* waits for its client, which has to send or read something."""
        self._silent[request.protocol] = asyncio.get_running_loop().time()
        try:
            yield
        finally:
            self._silent.pop(request.protocol, None)

    @web.middleware
    async def _handle_request(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Let *handler* answer *request*, if there is room, and in time."""
        protocol = request.protocol
        # A quarter of the connections is kept for clients that are told to come again.
        if len(self._active - self._silent.keys()) >= self._max_connections * 3 // 4:
            raise service_unavailable()
        self._silent.pop(protocol, None)
        self._active.add(protocol)
        try:
            async with asyncio.timeout(MAX_REQUEST_SECONDS):
                response = await handler(request)
                with self.waits_for_client(request):
                    await response.prepare(request)
                    await response.write_eof()
                return response
        except ConnectionError:
            return web.Response()  # the client has gone, and does not read it
        except web.HTTPException:
            raise
        except TimeoutError:
            if request.content.is_eof():  # part of an answer may have been sent already
                protocol.force_close()
            timeout_response = web.Response(status=408)
            timeout_response.force_close()
            return timeout_response
        except Exception as error:  # noqa: BLE001  # one client's request stops no others
            self._log_once(error)
            if request.writer.output_size:  # part of an answer was sent already
                protocol.force_close()
            return web.Response(status=500)
        finally:
            self._active.discard(protocol)
            self._silent[protocol] = asyncio.get_running_loop().time()

    def _log_once(self, error: Exception) -> None:
        """Log a mistake of PyBOINC's own, but only once, so that strangers can't fill the log."""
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
    """Close *connection*; return False if it was closed before."""
    if connection.transport is None:
        return False
    connection.transport.abort()
    return True


def service_unavailable() -> web.HTTPServiceUnavailable:
    """Return the answer to a client for which there is no room now, so that it can be raised."""
    return web.HTTPServiceUnavailable(headers={"Retry-After": str(_RETRY_SECONDS)})
