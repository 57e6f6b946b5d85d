"""Generates requests by changing valid ones, so that they get past a server's first checks."""

from __future__ import annotations

import re
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

from pyboinc.jobs.jobdir.spool import checksum
from servers.master_requests import CALLS, MasterRequest, call_header, header_line

NUMBERS = [-1, 0, 1, 2, 0.5, 999, 2**31, 2**32, 2**40, 2**63 - 1, 2**63, 10**400, 1e308, -1e308]
NUMBERS += [float("nan"), float("inf")]
OTHERS = [None, True, [], {}, [[]], [[0, 2 * 10**9]], [0, 0, 0], {"": None}]
PARAMETERS = ["state", "first", "most", "key", "token", "cancel", "delete", "clean", "remove"]
PARAMETERS += ["status", "email_addr", "passwd_hash", "user_name", "unknown"]
HEADERS = ["Range", "Accept", "Content-Type", "Content-Encoding", "Origin", "PyBOINC-Master"]


class Mutator:
    """Draws from *seed*.  Its texts include *names*, and paths that stay in *sandbox*."""

    def __init__(self, seed: int, sandbox: Path, names: list[str]) -> None:
        self.random = Random(seed)
        self._texts = [
            "",
            ".",
            "..",
            "../x",
            "../../x",
            f"{sandbox}/outside",
            "a/b",
            "a\\b",
            "%2e%2e",
            "\0",
            "a\nforged",
            "\x1b[2J",
            "\udcff",
            "é",
            "x" * 255,
            "x" * 300,
            "<b>",
            "{0}",
            "1_0",
            "1_0_0",
            "1_0.out",
            "1_0.in",
            "9" * 12,
            "0" * 64,
            "bytes=1-",
            "bytes=-9",
            "a" * 300 + ".b.call.py",
            "own",
            "bitwise",
            "1e999 0",
            "1 2 3",
            "text/html",
            *names,
        ]

    def text(self) -> str:
        return self.random.choice([*self._texts, *map(str, NUMBERS)])

    def value(self, value: Any) -> Any:
        """Return a copy of the JSON *value* with one part replaced, removed or added."""
        choice = self.random.random()
        if isinstance(value, dict) and value and choice < 0.9:
            name = self.random.choice(list(value))
            others = {key: value[key] for key in value if key != name}
            if choice < 0.1:
                return others
            if choice < 0.2:
                return {**others, self.text(): value[name]}
            return {**value, name: self.value(value[name])}
        if isinstance(value, list) and value and choice < 0.8:
            index = self.random.randrange(len(value))
            return [*value[:index], self.value(value[index]), *value[index + 1 :]]
        if choice < 0.85 and isinstance(value, str):
            return self.text()
        if choice < 0.85 and isinstance(value, int | float):
            return self.random.choice(NUMBERS)
        return self.random.choice([*NUMBERS, *OTHERS, self.text()])

    def bytes(self, data: bytes) -> bytes:
        """Return *data* with a slice removed, repeated or replaced."""
        start = self.random.randint(0, len(data))
        end = self.random.randint(start, min(len(data), start + 40))
        new = self.random.choice([b"", data[start:end] * 2, self.random.randbytes(3), b"[" * 2000])
        return data[:start] + new + data[end:]

    def master_request(self, request: MasterRequest) -> bytes:
        choice = self.random.random()
        if choice < 0.15:
            return self.bytes(request.body)
        if choice < 0.6 and request.action == CALLS.action:
            header = self.value(call_header(0, 2, checksum(b"in")))
            fields = {**request.fields, "last": 1}
            return MasterRequest(request.action, fields, header_line(header) + b"in\n").body
        return request._replace(fields=self.value(request.fields)).body

    def xml(self, body: bytes) -> bytes:
        """Return the request of a BOINC client with the contents of some elements changed."""
        for _ in range(self.random.randint(1, 3)):
            contents = list(re.finditer(b"(?<=>)[^<>]*(?=</)", body))
            if not contents or self.random.random() < 0.2:
                body = self.bytes(body)
                continue
            start, end = self.random.choice(contents).span()
            body = body[:start] + _encoded(self.text()) + body[end:]
        return body

    def form(self) -> str:
        names = self.random.sample(PARAMETERS, self.random.choice([0, 1, 1, 2]))
        return "&".join(f"{name}={quote(_encoded(self.text()), safe='')}" for name in names)

    def path(self, path: str) -> str:
        """Return *path*, perhaps with one of its last two segments changed, and with a query."""
        segments = path.partition("?")[0].split("/")
        if self.random.random() < 0.4 and len(segments) > 2:
            segments[self.random.choice([-1, -2])] = quote(_encoded(self.text()), safe="")
        return f"{'/'.join(segments)}?{self.form()}"

    def headers(self) -> dict[str, bytes]:
        value = re.sub(b"[\0-\x1f]", b"", _encoded(self.text()))
        return {self.random.choice(HEADERS): value}


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
