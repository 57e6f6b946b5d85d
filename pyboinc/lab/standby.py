"""Answers in the place of a lab that was killed, until it is started again.

A BOINC client that finds no account manager asks again after five to ten minutes, and each time it
waits twice as long, up to a day.  So a second process has a copy of the lab's listening socket.  If
the lab is killed, it tells clients to come again soon.  Files that they want to send or fetch wait,
because a client that fails with one asks for no more work for minutes.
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
"""How long the transfer of a file waits before its client is sent here once more.

A client gives up after five minutes without an answer, and after being sent on fifty times.
"""


class Standby:
    """The second process of the lab in *folder*, whose lock this process has.

    An earlier standby gives up the lab's address when it sees that lock; the constructor waits for
    that.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = open(folder / "keys" / "stand_in", "a")  # noqa: SIM115  # held while it lives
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
                stdout=subprocess.DEVNULL,  # who reads what the lab says should see that it ends
                stderr=subprocess.DEVNULL,
                pass_fds=descriptors,
            )

    def end(self) -> None:
        """Let the process end with the lab."""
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
    """Tell clients to come again soon, until the lab is there, or its folder has gone."""
    text = write_reply("Lab", load_or_make_key(folder / "keys" / "account_manager"), (), "")
    lab_is_back = asyncio.Event()

    async def answer_account_manager(request: web.Request) -> web.Response:
        return web.Response(text=text, content_type="text/xml")

    async def hold_transfer(request: web.Request) -> web.Response:
        async for _ in request.content.iter_any():
            pass  # the client sends it again
        with suppress(TimeoutError):
            async with asyncio.timeout(_HOLD_SECONDS):
                await lab_is_back.wait()
        raise web.HTTPTemporaryRedirect(request.raw_path)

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
    app.router.add_post("/rpc.php", answer_account_manager)
    for path in ("download", "file_upload_handler"):
        app.router.add_route("*", f"/{{project}}/{path}{{rest:.*}}", hold_transfer)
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
