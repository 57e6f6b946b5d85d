"""Logs in to lent computers with the user's ``ssh``, which handles passwords and host keys."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress

from pyboinc.server.clients.host_shell import ConnectionLost, HostShell, HostUnusable

_CONNECT_SECONDS = 12
_LOGIN_SECONDS = 20.0

_OPTIONS = (
    "-T",
    "-a",  # jobs must not get the user's ssh agent
    "-x",
    "-oRemoteCommand=none",
    "-oServerAliveInterval=10",
    "-oLogLevel=VERBOSE",  # so ssh reports the tunnel's port, also over a master connection
)
_WITHOUT_PROMPTS = ("-oBatchMode=yes", f"-oConnectTimeout={_CONNECT_SECONDS}")


class Logins:
    """Opens shells.  Logins run in parallel, except those at which ssh may prompt."""

    def __init__(self) -> None:
        self._terminal = asyncio.Lock()
        self._prompted: set[str] = set()
        self._postponed: list[Callable[[], object]] = []

    def when_terminal_is_free(self, show: Callable[[], object]) -> None:
        """Call *show* now, or after the present login, so that it does not bury a prompt."""
        if self._terminal.locked():
            self._postponed.append(show)
        else:
            show()

    async def open(self, name: str | None, server_port: int | None, is_first: bool) -> HostShell:
        """Log in to *name*, with a tunnel to the local *server_port*.  None is this computer."""
        if name is None:
            return await HostShell.open(["sh"], _LOGIN_SECONDS)
        if name.startswith("-"):
            raise HostUnusable("a name cannot begin with '-'; put ssh's options into ~/.ssh/config")
        tunnel = ["-R", f"127.0.0.1:0:127.0.0.1:{server_port}"] if server_port else []
        shell = await self._log_in(name, [*_OPTIONS, *tunnel, "--", name, "exec sh"], is_first)
        if tunnel:  # a master connection (ControlMaster) would keep it open
            shell.cleanup = ["ssh", "-O", "cancel", *tunnel, "--", name]
        return shell

    async def _log_in(self, name: str, arguments: list[str], is_first: bool) -> HostShell:
        began_at = time.monotonic()
        try:
            return await HostShell.open(["ssh", *_WITHOUT_PROMPTS, *arguments], _LOGIN_SECONDS)
        except ConnectionLost:
            has_timed_out = time.monotonic() - began_at >= _CONNECT_SECONDS
            if has_timed_out or not (_can_prompt() and (is_first or name in self._prompted)):
                raise
        async with self._terminal:
            try:
                shell = await HostShell.open(["ssh", *arguments], seconds=None)
            finally:
                while self._postponed:
                    self._postponed.pop(0)()
        self._prompted.add(name)
        return shell


def _can_prompt() -> bool:
    """In the background, a prompt would stop the whole run."""
    with suppress(OSError), open("/dev/tty", "rb") as terminal:
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return "SSH_ASKPASS" in os.environ
