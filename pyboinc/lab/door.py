"""The door: the HTTP interface at which masters send calls and fetch outcomes.

    POST door/                      checks the key; says which packages slaves have
    POST door/TOKEN/begin           begins a batch, or goes on with it
    POST door/TOKEN/archive         the files of a slave
    POST door/TOKEN/calls           more calls
    POST door/TOKEN/do              a command for the backend, such as "reissue"
    POST door/TOKEN/look-up         what is known of a job; another master may be at work
    POST door/TOKEN/news            outcomes, at once if there are any, or within some seconds
    POST door/TOKEN/leave           the master ends

Requests and responses are a line of JSON and then bytes (:mod:`pyboinc.backends.lab.door_client`).
Each may be repeated, because an answer may get lost.  The key is in the header ``Authorization``.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Any

from aiohttp import web

from pyboinc.backends.lab import PROTOCOL
from pyboinc.backends.lab.door_client import pack, unpack
from pyboinc.errors import (
    BackendError,
    ConfigurationError,
    JobDirectoryError,
    PyboincError,
    RejectedRequest,
)
from pyboinc.lab.access_keys import ADMINISTRATOR, AccessKeys
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.lab_batch import LabBatch
from pyboinc.log import log

_POLL_SECONDS = 0.25
"""How often the lab checks for outcomes while a master waits."""

_MAX_NEWS_SECONDS = 30.0


class Door:
    """Answers masters; *add_package* is the command with which an administrator adds a package."""

    def __init__(self, keys: AccessKeys, batches: BatchManager, add_package: str) -> None:
        self._keys = keys
        self._batches = batches
        self._add_package = add_package

    async def handle(self, request: web.Request) -> web.Response:
        """Answer a request to ``door/``; the master raises the error that a response names."""
        try:
            body = await self._dispatch(request)
        except PyboincError as error:
            # If the lab's own disk fails, the master waits until somebody has mended it.
            status = 503 if type(error) is JobDirectoryError else 400
            return _error_response(error, status)
        except (KeyError, TypeError, ValueError) as error:
            log.warning("a master's request was not understood", exc_info=error)
            return _error_response(BackendError(f"the lab does not understand: {error!r}"), 400)
        return web.Response(body=body, content_type="application/octet-stream")

    async def _dispatch(self, request: web.Request) -> bytes:
        person = self._keys.name_of(
            request.headers.get("Authorization", "").removeprefix("Bearer ")
        )
        if person is None or person == ADMINISTRATOR:
            raise ConfigurationError(
                "the lab does not know your key, or has withdrawn it; ask its administrator for a "
                "line `pyboinc join ...`"
            )
        head, data = unpack(await request.read())
        if head.get("protocol", PROTOCOL) > PROTOCOL:
            raise ConfigurationError(
                "the lab has an older PyBOINC than this program; its administrator upgrades it"
            )
        if not request.match_info:
            return pack(self._slave_environment())
        batch = self._batches.get(person, request.match_info["token"])
        action = request.match_info["action"]
        if action == "look-up":
            return pack({"answer": await batch.run(batch.look_up, head)})
        await batch.run(batch.admit, request.headers.get("PyBOINC-Master", ""))
        match action:
            case "begin":
                return pack(await batch.run(batch.begin, head) | self._slave_environment())
            case "do":
                return pack({"answer": await batch.run(batch.execute, head)})
            case "news":
                return await _wait_for_news(batch, head)
            case "archive":
                await batch.run(batch.add_archive, head, data)
            case "calls":
                await batch.run(batch.add_calls, head, data)
            case "leave":
                await batch.run(batch.leave, head)
            case _:
                raise RejectedRequest(f"the lab knows no {action!r}")
        return pack({})

    def _slave_environment(self) -> dict[str, Any]:
        return {**self._batches.slave_environment(), "add_package": self._add_package}


async def _wait_for_news(batch: LabBatch, head: Mapping[str, Any]) -> bytes:
    """Return the news of *batch* as soon as it has outcomes or other counts (a long poll)."""
    deadline = time.monotonic() + min(head["seconds"], _MAX_NEWS_SECONDS)
    await batch.run(batch.acknowledge, head)
    while time.monotonic() < deadline and not await batch.run(batch.has_news, head["counts"]):
        await asyncio.sleep(_POLL_SECONDS)
    return pack(*await batch.run(batch.news))


def _error_response(error: PyboincError, status: int) -> web.Response:
    body = pack({"kind": type(error).__name__, "message": str(error)})
    return web.Response(body=body, status=status)
