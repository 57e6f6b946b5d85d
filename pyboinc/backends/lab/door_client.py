"""The HTTP client for a lab's API, the *door* (:mod:`pyboinc.lab.door` is the server).

Each request and response body is a line of JSON (the *head*) followed by raw bytes (the *data*).
"""

from __future__ import annotations

import json
import select
import ssl
import time
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

from pyboinc import errors
from pyboinc.backends.lab.membership import JoinedLab
from pyboinc.errors import BackendError
from pyboinc.log import log, say

_TIMEOUT_SECONDS = 60.0
"""How long the lab may be silent before it is considered unreachable."""

_RETRY_SECONDS = 2.0
"""The delay between retries while the lab is unreachable."""

Response = tuple[Any, bytes]


class LabUnreachable(Exception):  # not a PyboincError: callers retry
    """The lab can't be reached now."""


def pack(head: Mapping[str, Any], data: bytes = b"") -> bytes:
    """Serialise *head* and *data* as a message body."""
    return json.dumps(head).encode() + b"\n" + data


def unpack(message: bytes) -> Response:
    """Split a message body into its head and data; the inverse of :func:`pack`."""
    line, _, data = message.partition(b"\n")
    return json.loads(line), data


class DoorClient:
    """Sends the requests of one user's program, identified by *master* (``DIRECTORY-PID``)."""

    def __init__(self, lab: JoinedLab, master: str) -> None:
        self._lab = lab
        self._headers = {"Authorization": f"Bearer {lab.key}", "PyBOINC-Master": master}
        self._address = urlsplit(lab.url)
        self._poll_connection: HTTPConnection | None = None
        """The connection of the pending long poll, if any."""
        self._poll_start = 0.0
        self._is_unreachable = False

    def request(self, path: str, head: Mapping[str, Any], data: bytes = b"") -> Response:
        """Send a request, retrying until the lab responds, and return the response.

        Retrying is safe, because the lab detects repeated requests.
        """
        while True:
            try:
                return self.request_once(path, head, data)
            except LabUnreachable as error:
                self._report_unreachable(error)
                time.sleep(_RETRY_SECONDS)

    def request_or_fail(self, path: str, head: Mapping[str, Any]) -> Response:
        """Send a request once; raise :class:`BackendError` if the lab is unreachable."""
        try:
            return self.request_once(path, head)
        except LabUnreachable as error:
            raise BackendError(
                f"the lab at {self._lab.url} can't be reached: {error}; run the same command again "
                "when it is there"
            ) from None

    def request_once(self, path: str, head: Mapping[str, Any], data: bytes = b"") -> Response:
        """Send a request once; raise :class:`LabUnreachable` if there is no response."""
        return self._receive(self._send(path, pack(head, data)))

    def poll(self, path: str, head: Mapping[str, Any], seconds: float) -> Response | None:
        """Wait up to *seconds* for the response to a long poll; return None if none arrives.

        A poll stays open across calls.  *head* is sent only if no poll is pending.
        """
        try:
            if self._poll_connection is None:
                self._poll_connection = self._send(path, pack(head))
                self._poll_start = time.monotonic()
            if not select.select([self._poll_connection.sock], [], [], seconds)[0]:
                if time.monotonic() > self._poll_start + _TIMEOUT_SECONDS:  # e.g. after suspend
                    self.cancel_poll()
                return None
            connection, self._poll_connection = self._poll_connection, None
            return self._receive(connection)
        except LabUnreachable as error:
            self._report_unreachable(error)
            time.sleep(min(seconds, _RETRY_SECONDS))
            return None

    def cancel_poll(self) -> None:
        """Abandon the pending long poll, if any."""
        connection, self._poll_connection = self._poll_connection, None
        if connection is not None:
            connection.close()

    def _send(self, path: str, message: bytes) -> HTTPConnection:
        address = self._address
        kind = HTTPSConnection if address.scheme == "https" else HTTPConnection
        connection = kind(address.hostname or "", address.port, timeout=_TIMEOUT_SECONDS)
        try:
            connection.request("POST", f"{address.path}door{path}", message, self._headers)
        except ssl.SSLCertVerificationError as error:
            connection.close()
            raise BackendError(
                f"the certificate of {self._lab.url} is not trusted here: {error.verify_message}; "
                "add it to this computer's certificates"
            ) from None
        except (OSError, HTTPException) as error:
            connection.close()
            raise LabUnreachable(
                getattr(error, "strerror", None) or str(error) or repr(error)
            ) from error
        return connection

    def _receive(self, connection: HTTPConnection) -> Response:
        try:
            with closing(connection):
                response = connection.getresponse()
                body = response.read()
        except (OSError, HTTPException) as error:
            raise LabUnreachable(
                getattr(error, "strerror", None) or str(error) or repr(error)
            ) from error
        try:
            head, data = unpack(body)
        except ValueError:
            if response.status >= 500:  # an error page from a proxy in front of the lab
                raise LabUnreachable(f"HTTP status {response.status}") from None
            raise BackendError(
                f"{self._lab.url} is no PyBOINC lab: it answers with HTTP status {response.status}"
            ) from None
        if response.status >= 500:
            raise LabUnreachable(head["message"])
        if self._is_unreachable:
            self._is_unreachable = False
            say("pyboinc: the lab answers again")
        if response.status != 200:
            kind = getattr(errors, str(head.get("kind")), BackendError)
            raise kind(head.get("message", f"the lab refuses: HTTP status {response.status}"))
        return head, data

    def _report_unreachable(self, error: LabUnreachable) -> None:
        if not self._is_unreachable:
            self._is_unreachable = True
            log.info("the lab is away: %s", error)
            say(
                f"pyboinc: the lab at {self._lab.url} does not answer ({error}); its computers "
                "go on with the jobs that they have, and this program waits (^C stops; nothing is "
                "lost)"
            )
