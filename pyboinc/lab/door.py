"""The lab's HTTP API (the *door*) for masters, the users' programs that submit jobs.

    POST door/                      check the key; list the packages available to jobs
    POST door/TOKEN/begin           begin or resume the batch identified by TOKEN
    POST door/TOKEN/archive         upload the code that the jobs run
    POST door/TOKEN/calls           append calls, each of which becomes a job
    POST door/TOKEN/do              run a backend command, such as "reissue"
    POST door/TOKEN/look-up         query job status; allowed while another master is active
    POST door/TOKEN/news            long-poll for outcomes (outputs or failure reports)
    POST door/TOKEN/leave           release the batch when the master exits

Each body is a JSON line followed by raw bytes (:mod:`pyboinc.backends.lab.door_client`).  Requests
are safe to retry, since a response may be lost.  The ``Authorization`` header carries the key.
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
    """Handles masters' requests.  *add_package* is a shell command to quote in error messages."""

    def __init__(self, keys: AccessKeys, batches: BatchManager, add_package: str) -> None:
        self._keys = keys
        self._batches = batches
        self._add_package = add_package

    async def handle(self, request: web.Request) -> web.Response:
        """Handle a request to ``door/``.  Errors are serialised for the master to re-raise."""
        try:
            body = await self._dispatch(request)
        except PyboincError as error:
            # If the lab's disk fails, 503 makes the master retry until the disk is repaired.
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
    """Long-poll: return the news of *batch* once it has outcomes or changed counts, or time out."""
    deadline = time.monotonic() + min(head["seconds"], _MAX_NEWS_SECONDS)
    await batch.run(batch.acknowledge, head)
    while time.monotonic() < deadline and not await batch.run(batch.has_news, head["counts"]):
        await asyncio.sleep(_POLL_SECONDS)
    return pack(*await batch.run(batch.news))


def _error_response(error: PyboincError, status: int) -> web.Response:
    body = pack({"kind": type(error).__name__, "message": str(error)})
    return web.Response(body=body, status=status)
