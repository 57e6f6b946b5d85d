"""The served backend: the emulated project, opened to real BOINC clients over HTTP.

This module is the side used by the master (the user's program).  The server process
(:mod:`.server`) extends the emulator's with a web server (:mod:`.web_server`) and a BOINC scheduler
(:mod:`.scheduler`).  Clients that PyBOINC starts itself are supervised by a separate process, the
*keeper* (:mod:`.client_keeper`), so that they survive a killed server.
"""

from __future__ import annotations

import json
import subprocess
import sys
from contextlib import suppress
from dataclasses import asdict, dataclass
from importlib.util import find_spec
from pathlib import Path
from shutil import which
from stat import S_IXOTH
from typing import Any

from pyboinc.backends.local import LocalBackend
from pyboinc.backends.local.connection import ServerOptions
from pyboinc.backends.served.addresses import split_address
from pyboinc.backends.served.certificate import certificate_files
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import JobDirectory
from pyboinc.log import say
from pyboinc.worker import processes

_NEEDED_PACKAGES = ("aiohttp", "cryptography")

SNAPSHOT = "local/page.html"
"""The file, relative to ``.pyboinc``, in which the server saves its web page on shutdown."""


@dataclass(frozen=True, slots=True)
class ServedOptions(ServerOptions):
    """The emulator's options, plus those of a project that serves BOINC clients.

    *clients* is the number of clients that PyBOINC starts itself; if the project *is_open*, people
    may attach more.  *app* names the application built by ``pyboinc build``.  *signing_key* is the
    path of the key that signs code archives (default: the project's own key).  *public_url* is the
    URL of a reverse proxy.  *tls_files* are the certificate and the private key for HTTPS.

    A server that outlives its masters inherits two descriptors: *listener*, an already bound
    socket, and *lifeline*, a connection whose closing tells the server to exit.
    """

    host: str = "127.0.0.1"
    port: int = 0
    clients: int = 0
    is_open: bool = False
    app: str = "pyboinc"
    signing_key: str = ""
    public_url: str = ""
    tls_files: tuple[str, ...] = ()
    listener: int | None = None
    lifeline: int | None = None


class ServedBackend(LocalBackend):
    """The emulated project of one job directory, for real BOINC clients."""

    _server_module = "pyboinc.backends.served.server"

    def __init__(self, directory: JobDirectory, settings: Settings) -> None:
        super().__init__(directory, settings)
        check_installed()
        self._client_program = _find_client_program() if settings.boinc_clients else ""
        self._client_keeper: subprocess.Popen[bytes] | None = None
        self._server_address: dict[str, Any] = {}
        """The server's URLs and account keys: the ``serving`` message of :mod:`.server`."""
        self._has_printed_address = False

    def options(self) -> ServedOptions:
        """Return the options that the server is started with."""
        settings = self._settings
        host, port = split_address(settings.serve or "127.0.0.1:0")
        if settings.public_url and not port:
            raise ConfigurationError(
                f"{settings.public_url} leads here through a proxy, which has to know the port: "
                "give one, as in --serve 127.0.0.1:8080"
            )
        tls_files = certificate_files(settings.tls_certificate, settings.tls_key)
        emulator_options = asdict(super().options())
        if settings.origin("workers") == "default":
            # The clients do the work, unless the user also wants workers.
            emulator_options["workers"] = 0
        return ServedOptions(
            **emulator_options,
            host=host,
            port=port,
            clients=settings.boinc_clients,
            is_open=settings.serve is not None,
            app=settings.app,
            signing_key=str(settings.signing_key or ""),
            public_url=settings.public_url or "",
            tls_files=tuple(map(str, tls_files)),
        )

    def start(self) -> None:
        """Let the emulated hosts start working, and start the BOINC clients."""
        super().start()
        if self._settings.serve is not None:
            self.print_address()
        if self._server is not None and not self._server.is_shared:
            self.start_clients()

    def _handle_message(self, message: dict[str, Any]) -> None:
        if "serving" in message:
            self.set_address(message["serving"])
        super()._handle_message(message)

    def set_address(self, address: dict[str, Any]) -> None:
        """Store the server's address, and restart the clients if it has changed."""
        has_moved = self._client_keeper is not None and self._server_address != address
        self._server_address = address
        if has_moved:
            self.stop_clients()
            self.start_clients()

    def print_address(self) -> None:
        """Print the project's URL and how to attach a client, once only."""
        if self._settings.quiet or self._has_printed_address:
            return
        self._has_printed_address = True
        url, key = self._server_address["url"], self._server_address["keys"][0]
        sys.stderr.write(
            f"pyboinc: BOINC clients find the project at {url}\n"
            f"pyboinc: to attach one: boinccmd --project_attach {url} {key}\n"
        )
        if not _other_users_can_start(sys.executable):
            sys.stderr.write(
                "pyboinc: a client that is another user, as Debian's is, can't start this Python: "
                "its jobs take python3, with its packages (apt install python3-numpy, say)\n"
            )
        if not (self.options().workers or self._settings.boinc_clients):
            sys.stderr.write(
                "pyboinc: jobs wait for such clients; with --workers 2 this computer helps\n"
            )

    def start_clients(self) -> None:
        """Start the requested BOINC clients, unless they are already running."""
        if not self._settings.boinc_clients or self._client_keeper is not None:
            return
        keeper_settings = {
            "directory": str(self._directory.state / "local" / "clients"),
            "program": self._client_program,
            "url": self._server_address["near"],
            "keys": self._server_address["keys"][1:],
        }
        self._client_keeper = processes.start_python(
            "the process that looks after the BOINC clients",
            *("-m", "pyboinc.backends.served.client_keeper"),
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
        )
        assert self._client_keeper.stdin is not None
        with suppress(BrokenPipeError):  # a keeper that died at once has printed the reason
            self._client_keeper.stdin.write(json.dumps(keeper_settings).encode() + b"\n")
            self._client_keeper.stdin.flush()

    def stop_clients(self) -> None:
        """Stop the clients by closing the pipe to their keeper, and wait for it to exit."""
        keeper, self._client_keeper = self._client_keeper, None
        if keeper is not None and keeper.stdin is not None:
            with suppress(OSError):
                keeper.stdin.close()
            keeper.wait()

    def close(self) -> None:
        """Stop the clients and the server; the batch can be resumed later."""
        self.stop_clients()
        had_own_server = self._server is not None and not self._server.is_shared
        super().close()
        if had_own_server:
            self.print_snapshot_path()

    def print_snapshot_path(self) -> None:
        """Print the path of the saved web page, if the live page's URL was printed earlier."""
        path = self._directory.state / SNAPSHOT
        if self._has_printed_address and path.exists():
            say(f"pyboinc: the last state of the project's page is in {path}")


_FOLDERS_HIDDEN_FROM_SERVICES = {Path("/home"), Path("/root"), Path("/run/user")}
"""Directories that systemd's ``ProtectHome`` hides from services."""


def check_installed() -> None:
    """Raise :class:`ConfigurationError` if a package needed for serving is missing."""
    missing = [name for name in _NEEDED_PACKAGES if find_spec(name) is None]
    if missing:
        raise ConfigurationError(
            f"serving needs {' and '.join(missing)}: python -m pip install {' '.join(missing)}"
        )


def _find_client_program() -> str:
    """Return the path of BOINC's client; raises :class:`ConfigurationError` if there is none."""
    program = which("boinc") or which("boinc_client")
    if program is None:
        raise ConfigurationError(
            "--boinc-clients needs BOINC's client, and there is no program boinc on PATH; "
            "on Debian or Ubuntu: apt-get install boinc-client"
        )
    return program


def _other_users_can_start(program: str) -> bool:
    """Whether a client that runs as another user can start *program*.

    Home directories are often closed to other users, and invisible to a systemd service.
    """
    paths = Path(program).absolute(), Path(program).resolve()  # the program may be a symlink
    components = {component for path in paths for component in (path, *path.parents)}
    if not components.isdisjoint(_FOLDERS_HIDDEN_FROM_SERVICES):
        return False
    return all(component.stat().st_mode & S_IXOTH for component in components)
