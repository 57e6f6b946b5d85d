"""A standby process that answers BOINC clients from the time a lab is killed until it restarts.

A client that can't reach its account manager (the lab) retries after five to ten minutes, then
doubles the delay each time, up to a day.  To avoid that, the standby inherits the lab's listening
socket and tells clients to poll again soon.  It stalls file transfers instead of failing them,
because a failed transfer stops a client from requesting work for minutes.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from socket import SHUT_RDWR, socket

from aiohttp import web

from pyboinc.backends.served.certificate import Certificate
from pyboinc.backends.served.connections import Connections, service_unavailable
from pyboinc.backends.served.keys import load_or_make_key
from pyboinc.jobdir import locks
from pyboinc.lab.account_manager import write_reply
from pyboinc.worker import processes
from pyboinc.worker.channel import channel_to_parent, open_channel

_POLL_SECONDS = 0.1

_HOLD_SECONDS = 60.0
"""How long a file transfer is stalled before the client is redirected to the same URL.

A client gives up after five minutes without a response, or after fifty redirects.
"""


class Standby:
    """The lab's handle on its standby process.  The caller must hold the lock of *folder*.

    A standby left by an earlier lab releases the port when it sees that the lock is taken.  The
    constructor blocks until then.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = open(folder / "keys" / "stand_in", "a")  # noqa: SIM115  # stays open as a lock
        fcntl.flock(self._lock, fcntl.LOCK_EX)

    def start(self, listener: socket, *certificate: Path) -> None:
        """Start the process; *certificate* are the two files for HTTPS, if there are any."""
        self._channel, child_end = open_channel()
        descriptors = listener.fileno(), self._lock.fileno()
        with child_end:
            self._process = processes.start_python(
                "the process that stands in for a lab",
                *("-m", "pyboinc.lab.standby", str(self._folder)),
                *map(str, [*descriptors, *certificate]),
                stdin=child_end.fileno(),
                stdout=subprocess.DEVNULL,  # so that readers of the lab's output see its EOF
                stderr=subprocess.DEVNULL,
                pass_fds=descriptors,
            )

    def end(self) -> None:
        """Tell the standby that the lab is shutting down normally, and wait for it to exit."""
        self._channel.send("the lab has ended")
        self._process.wait()


def main(folder: str, listener: str, lock: str, *certificate_files: str) -> None:
    """Wait until the lab in *folder* ends; if it was killed, answer in its place."""
    certificate = Certificate(*map(Path, certificate_files)) if certificate_files else None
    if channel_to_parent().wait_for_message() is None:
        asyncio.run(_serve(Path(folder), socket(fileno=int(listener)), int(lock), certificate))


async def _serve(
    folder: Path, listener: socket, lock: int, certificate: Certificate | None
) -> None:
    """Answer clients until the lab restarts or its folder is deleted."""
    text = write_reply("Lab", load_or_make_key(folder / "keys" / "account_manager"), (), "")
    lab_is_back = asyncio.Event()

    async def answer_account_manager(request: web.Request) -> web.Response:
        return web.Response(text=text, content_type="text/xml")

    async def hold_transfer(request: web.Request) -> web.Response:
        async for _ in request.content.iter_any():
            pass  # discard the upload; the client resends it after the redirect
        with suppress(TimeoutError):
            async with asyncio.timeout(_HOLD_SECONDS):
                await lab_is_back.wait()
        # Relative, because a proxy may have removed the beginning of the path.
        raise web.HTTPTemporaryRedirect(f"./{request.rel_url.raw_name}")

    async def refuse(request: web.Request) -> web.Response:
        raise service_unavailable()

    async def hand_over() -> None:
        lab_lock = folder / "keys" / "lock"
        while lab_lock.exists() and locks.lock_holder(lab_lock) is None:
            await asyncio.sleep(_POLL_SECONDS)
        host, port = listener.getsockname()[:2]
        listener.shutdown(SHUT_RDWR)
        os.close(lock)
        with suppress(TimeoutError):
            async with asyncio.timeout(_HOLD_SECONDS):
                while not await _is_listening(host, port):
                    await asyncio.sleep(_POLL_SECONDS)
        lab_is_back.set()

    app = web.Application()
    app.router.add_post("/{proxy_path:(?:.*/)?}rpc.php", answer_account_manager)
    for path in ("download", "file_upload_handler"):
        app.router.add_route("*", f"/{{project:.+}}/{path}{{rest:.*}}", hold_transfer)
    app.router.add_route("*", "/{path:.*}", refuse)
    async with Connections(certificate).serve(app, listener):
        await hand_over()


async def _is_listening(host: str, port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection(host, port)
    except OSError:
        return False
    writer.close()
    return True


if __name__ == "__main__":
    main(*sys.argv[1:])
