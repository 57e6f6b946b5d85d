"""The lab's HTTP API for masters.  Its path is ``door/``.

    POST door/                      check the key; list the packages available to jobs
    POST door/TOKEN/begin           begin or resume the batch identified by TOKEN
    POST door/TOKEN/packages        say which packages the code needs, and wait for them
    POST door/TOKEN/wheel           upload a package that the lab can't fetch
    POST door/TOKEN/archive         upload the code that the jobs run
    POST door/TOKEN/calls           append job inputs
    POST door/TOKEN/do              run a backend command, such as "reissue"
    POST door/TOKEN/look-up         query job status; allowed while another master is active
    POST door/TOKEN/news            long-poll for job counts and outputs
    POST door/TOKEN/leave           release the batch when the master exits

Each body is a line of JSON *fields* followed by raw data, as in ``{"digest": "9f86..."}\\nPK...``.
The ``Authorization`` header carries the user's key.  This module authenticates and decodes the
requests; :class:`MasterSession` carries them out.  A request with the *session* of an earlier lab
process gets the reply ``{"expired": true}``, and the master begins again.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from tempfile import TemporaryFile
from typing import Any

from aiohttp import web

from pyboinc.backends.boinc.archives import NotSigned
from pyboinc.backends.lab import OWN_FUNCTION, PROTOCOL
from pyboinc.backends.lab.door_client import pack, unpack
from pyboinc.backends.served.routes import Audience, Route
from pyboinc.backends.served.transfers import Transfers
from pyboinc.backends.served.wrong_passwords import WrongPasswords
from pyboinc.errors import (
    BackendError,
    ConfigurationError,
    JobDirectoryError,
    PyboincError,
    RejectedRequest,
)
from pyboinc.jobdir import RunRecord
from pyboinc.lab.access_keys import AccessKeys
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.lab_batch import LabBatch
from pyboinc.lab.master_session import MasterSession
from pyboinc.lab.program_packages import ProgramPackages
from pyboinc.lab.real_project import NO_SIGNING_KEY, OWN_COMPARE_NOTE
from pyboinc.log import log

_POLL_SECONDS = 0.25
_MAX_LONG_POLL_SECONDS = 30.0

_MAX_GREETING_BYTES = 10_000
_MAX_COMMAND_BYTES = 64_000_000  # room for the numbers of millions of jobs
_MAX_DATA_BYTES = 1 << 30  # for an archive, or a single large input

_METADATA_FIELDS = ("computer", "process", "program", "folder", "compare")
"""The fields of a "begin" request that are stored as :attr:`LabBatch.metadata`."""

_Fields = Mapping[str, Any]


class MasterApi:
    """Handles masters' requests."""

    def __init__(
        self,
        keys: AccessKeys,
        batches: BatchManager,
        packages: ProgramPackages,
        transfers: Transfers,
        wrong_passwords: WrongPasswords,
    ) -> None:
        self._transfers = transfers
        self._wrong_passwords = wrong_passwords
        self._keys = keys
        self._batches = batches
        self._packages = packages
        self._sessions: dict[LabBatch, MasterSession] = {}

    def routes(self, path: str) -> list[Route]:
        limits = {
            "door/": _MAX_GREETING_BYTES,
            "door/{token}/{action:archive|calls|wheel}": _MAX_DATA_BYTES,
            "door/{token}/{action}": _MAX_COMMAND_BYTES,
        }
        return [
            Route(("POST",), path + name, self._handle, Audience.SUBMITTERS, limit)
            for name, limit in limits.items()
        ]

    async def authenticate(self, request: web.Request) -> str:
        """Return the invited person who sent *request*, or respond with 401."""
        key = request.headers.get("Authorization", "").removeprefix("Bearer ")
        owner = self._keys.owner_of(key)
        if owner is not None and not owner.is_administrator:
            return owner.name
        if key and owner is None:
            await self._wrong_passwords.log_and_delay(request, "invitation key")
        error = ConfigurationError(
            "the lab does not know your key, or has withdrawn it; ask its administrator for a "
            "`pyboinc join ...` command"
        )
        raise web.HTTPUnauthorized(text=_pack_error(error).decode())

    async def _handle(self, request: web.Request) -> web.Response:
        """Handle a request to ``door/``.  Errors are serialised for the master to re-raise."""
        try:
            fields, data = unpack(await self._read_body(request))
            person = await self.authenticate(request)  # again: it may be withdrawn by now
            if fields.get("protocol", PROTOCOL) > PROTOCOL:
                raise ConfigurationError(
                    "the lab has an older PyBOINC than this program; ask its administrator to "
                    "upgrade it"
                )
            if "token" in request.match_info:
                token = request.match_info["token"]
                await self._batches.forget_if_deleted(self._batches.get_or_create(person, token))
                batch = self._batches.get_or_create(person, token)
                body = await self._dispatch(request, batch, fields, data)
            else:
                body = pack(self._capabilities())
        except NotSigned as error:  # its advice is for somebody who is at the project's server
            log.warning("%s", error)
            return _error_response(ConfigurationError(NO_SIGNING_KEY), 400)
        except PyboincError as error:
            # 503 makes the master retry until a failing disk is repaired.  Retrying would not help
            # with the subclasses: a busy or a damaged batch.
            if type(error) is JobDirectoryError:
                return _error_response(JobDirectoryError(self._batches.space.explain(error)), 503)
            return _error_response(error, 400)
        except (KeyError, TypeError, ValueError) as error:  # a field is missing or malformed
            log.warning("a master's request was not understood", exc_info=error)
            return _error_response(BackendError(f"the lab rejected a request: {error!r}"), 400)
        return web.Response(body=body, content_type="application/octet-stream")

    async def _read_body(self, request: web.Request) -> bytes:
        chunks = self._transfers.read_chunks(request)
        if request.content_length is not None:
            return b"".join([chunk async for chunk in chunks])
        with TemporaryFile() as file:  # it may turn out to be too large, so keep it out of memory
            async for chunk in chunks:
                file.write(chunk)
            file.seek(0)
            return file.read()

    async def _dispatch(
        self, request: web.Request, batch: LabBatch, fields: _Fields, data: bytes
    ) -> bytes | AsyncIterator[bytes]:
        await self._batches.ready.wait()
        if batch not in self._sessions:
            self._sessions[batch] = MasterSession(batch)
        session, call = self._sessions[batch], batch.in_thread
        action = request.match_info["action"]
        if action != "look-up":
            if fields.get("session") not in (None, session.id):
                return pack({"expired": True})
            await call(session.claim, request.headers.get("PyBOINC-Master", ""))
        match action:
            case "begin":
                metadata = {name: fields[name] for name in _METADATA_FIELDS}
                max_backups = fields.get("max_backups")  # None for the default
                metadata["max_backups"] = None if max_backups is None else int(max_backups)
                record, revision = self._new_record(batch, fields), int(fields.get("revision", 0))
                stored = await call(session.begin, record, metadata, revision)
                await batch.make_jobs()
                stored["takes_packages"] = self._packages.is_offered_to(batch)
                if fields["compare"] == OWN_FUNCTION and not batch.is_in_own_project:
                    stored["note"] = OWN_COMPARE_NOTE
                counts = await call(session.count)
                stored |= await asyncio.to_thread(session.read_inventory, stored["bytes"], counts)
                return pack(stored | self._capabilities() | {"makes_backups": True})
            case "packages":
                return pack(await self._packages.prepare(batch, fields))
            case "wheel":
                await call(batch.open)  # raises unless the batch has begun
                await asyncio.to_thread(self._packages.wheels.add, data)
            case "archive":
                await call(session.add_archive, fields["digest"], data)
            case "calls":
                limits = fields["limits"], fields["in_program"], fields["max_output"]
                await call(session.set_limits, *limits)
                calls = fields["first"], fields["last"], fields["at"], data
                await call(session.add_calls, *calls, fields.get("settled", {}))
                await batch.make_jobs()
            case "do":
                command = fields["number"], fields["command"], fields["arguments"]
                answer = await call(session.execute, *command)
                return pack({"answer": answer, "revision": session.revision})
            case "look-up":
                answer = await call(session.look_up, fields["what"], fields["arguments"])
                return pack({"answer": answer, **session.counts.to_message()})
            case "news":
                await call(session.acknowledge, fields["received"], fields.get("answers", {}))
                await _wait_for_updates(session, fields["counts"], fields["seconds"])
                await self._batches.forget_if_deleted(batch)
                if not batch.metadata and fields.get("session"):
                    return pack({"expired": True})
                counts = await call(session.count)
                updates, chunks = await asyncio.to_thread(session.read_updates, counts)
                return _stream(pack(updates | {"errors": await call(session.take_errors)}), chunks)
            case "leave":
                await call(session.acknowledge, fields["received"], fields.get("answers", {}))
                await call(session.release)
            case _:
                raise RejectedRequest(f"the lab has no action {action!r}")
        return pack({})

    def _new_record(self, batch: LabBatch, fields: _Fields) -> RunRecord:
        return RunRecord(
            token=batch.token,
            backend="local" if batch.is_in_own_project else "boinc",
            seed=int(fields["seed"]),
            program=fields["program"],
            max_output=int(fields["max_output"]),
            directory=fields["folder"],
        )

    def _capabilities(self) -> dict[str, Any]:
        """Return the platforms and packages that jobs can use, and how to add a package."""
        return {"add_package": self._packages.add_command, **self._batches.platforms_and_modules()}


async def _wait_for_updates(session: MasterSession, counts: list[float], seconds: float) -> None:
    deadline = time.monotonic() + min(seconds, _MAX_LONG_POLL_SECONDS)
    while not await asyncio.to_thread(session.has_updates, counts) and time.monotonic() < deadline:
        await asyncio.sleep(_POLL_SECONDS)


async def _stream(head: bytes, chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    yield head
    for chunk in chunks:
        yield chunk
        await asyncio.sleep(0)  # a fast receiver would otherwise hold up the event loop


def _error_response(error: PyboincError, status: int) -> web.Response:
    return web.Response(body=_pack_error(error), status=status)


def _pack_error(error: PyboincError) -> bytes:
    return pack({"kind": type(error).__name__, "message": str(error)})
