"""A small reverse proxy, as an administrator puts one before a server: with TLS, or a path."""

from __future__ import annotations

import math
import ssl
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

NOT_PASSED_ON = {"host", "connection", "transfer-encoding", "accept-encoding"}


def self_made_certificate(workdir: Path) -> Path:
    """A file with a certificate for this computer and its key, which nobody has signed."""
    path = workdir / "certificate.pem"
    command = f"""openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=localhost
        -addext subjectAltName=IP:127.0.0.1,DNS:localhost -keyout {path}"""
    made = subprocess.run(command.split(), check=True, capture_output=True)
    path.write_bytes(path.read_bytes() + made.stdout)
    return path


class Proxy(ThreadingHTTPServer):
    """Passes on what comes below *prefix* to the server at *port*; notes what was asked for."""

    daemon_threads = True

    def __init__(self, prefix: str = "", certificate: Path | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Passing)
        self.prefix = prefix
        self.port = 0
        self.max_body = math.inf
        self.asked: list[str] = []
        scheme = "http"
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True)
            scheme = "https"
        self.url = f"{scheme}://127.0.0.1:{self.server_address[1]}{prefix}/"

    @contextmanager
    def serving(self) -> Iterator[Proxy]:
        """Serve in a thread."""
        thread = threading.Thread(target=self.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield self
        finally:
            self.shutdown()
            thread.join()
            self.server_close()


class Passing(BaseHTTPRequestHandler):
    """One request, passed on; the server gets its own address as Host, as nginx does it."""

    server: Proxy
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.server.asked.append(f"{self.command} {self.path}")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if len(body) > self.server.max_body:
            self.send_error(413)
            return
        url = f"http://127.0.0.1:{self.server.port}{self.path.removeprefix(self.server.prefix)}"
        named = {k: v for k, v in self.headers.items() if k.lower() not in NOT_PASSED_ON}
        request = urllib.request.Request(url, body or None, named, method=self.command)
        try:
            answer = urllib.request.urlopen(request, timeout=60)
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            data = answer.read()
            self.send_response(answer.status)
            for name, value in answer.headers.items():
                if name.lower() not in (*NOT_PASSED_ON, "content-length", "date", "server"):
                    self.send_header(name, value)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        """Say nothing."""
