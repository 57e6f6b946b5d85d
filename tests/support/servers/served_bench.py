"""A served project that a test drives step by step, without a main loop or HTTP.

Clients' requests go straight to the scheduler and the upload handler.  As in the real loop, a reply
is returned only after the database has committed.  ``emulator_bench.py`` does the same for the
emulator.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from hashlib import md5, sha256
from pathlib import Path
from typing import Any

from job_hosts.fake_client import FakeClient

from pyboinc import codec
from pyboinc.backends import Counts
from pyboinc.config.limits import Limits
from pyboinc.errors import RejectedRequest
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.spool import SpooledCall, checksum
from pyboinc.jobs.project import Outcome, ServerState
from pyboinc.server.addresses import Address
from pyboinc.server.batch import reruns
from pyboinc.server.batch.jobs import BatchJobs
from pyboinc.server.batch.uploads import Uploads
from pyboinc.server.batch_database.running_progress import counts_of
from pyboinc.server.batch_database.store import Store
from pyboinc.server.scheduler.batch_dispatcher import BatchDispatcher
from pyboinc.server.scheduler.dispatcher import DispatchOptions
from pyboinc.server.scheduler.files.keys import Key, from_hex_lines
from pyboinc.server.scheduler.files.upload_handler import (
    IncomingUploads,
    UploadHandler,
    refusal_reply,
)
from pyboinc.server.scheduler.protocol.scheduler_reply import write_reply
from pyboinc.server.scheduler.protocol.scheduler_request import parse_request
from pyboinc.server.scheduler.protocol.upload_request import read_upload_request
from pyboinc.server.scheduler.scheduler_rpc import Scheduler
from pyboinc.server.scheduler.served_project import ServedProject
from pyboinc.shipping.archive import large_files
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.shipping.validation.output_rules import OutputValidator, UserRules
from pyboinc.shipping.validation.user_classes import UserClasses
from pyboinc.slave.large_files import stored_name
from pyboinc.utils.filesystem.disk import AppendLog
from servers.served_masters import install_keys

MAX_OUTPUT = 100_000
INPUT = b"an input"

LARGE_CONTENT = b"reference data" * 1000
LARGE_FILE = stored_name(sha256(LARGE_CONTENT).hexdigest())
HAS_LARGE_FILE = f"<file_info>\n<name>{LARGE_FILE}</name>\n<status>1</status>\n</file_info>\n"
"""What a client's request says once it has downloaded that file."""

HERE = Address("127.0.0.1", 8080)


class ServedBench:
    """A served project with one batch, and methods for the steps of the server's loop."""

    def __init__(
        self,
        path: Path,
        clients: int = 0,
        address: Address = HERE,
        slave: str = "app_slave.py",
    ) -> None:
        self.path = path
        self.address = address
        self.clients = clients
        self.signing_key: Path | None = None
        self.options = DispatchOptions()
        for name in ("new", "old", ".pyboinc/local", ".pyboinc/bundles"):
            (path / name).mkdir(parents=True, exist_ok=True)
        self._slave = slave
        archive = uncompressed_zip({slave: b"pass\n"})
        self.bundle = sha256(archive).hexdigest()
        (path / f".pyboinc/bundles/{self.bundle}.zip").write_bytes(archive)
        (path / ".pyboinc/spool").write_bytes(INPUT)
        local = path / ".pyboinc/local"
        install_keys(local)
        self.open()

    def open(self) -> None:
        """Open the project, as a starting server does."""
        state = self.path / ".pyboinc"
        uploads = Uploads(state / "local/upload", self.path / "new", self.path / "old")
        store = Store(state / "local/project.sqlite")
        rules = OutputValidator(UserClasses(self.path), MAX_OUTPUT, UserRules())
        self.jobs = BatchJobs(1, store, uploads, rules, MAX_OUTPUT)
        reruns.recover(self.jobs)
        spool = AppendLog(state / "spool")
        self.project = ServedProject(
            self.jobs,
            self.path,
            spool,
            self.address,
            signing_key=self.signing_key,
        )
        self.work = BatchDispatcher(self.project, lambda: False, self.options)
        incoming = IncomingUploads(self.project.paths.incoming)
        self.scheduler = Scheduler(self.project, incoming, self.work)
        record_sealed = self.scheduler.record_sealed
        self.uploads = UploadHandler(self.project, CallsAtOnce(), incoming, record_sealed)
        registry = self.project.registry
        self.keys = [registry.volunteer_account().key]
        self.keys += [registry.client_account(n + 1).key for n in range(self.clients)]
        self.jobs.commit()

    def reopen(self) -> None:
        """Lose everything that was not committed, and start again."""
        self.jobs.store.close()
        self.open()

    def create(self, number: int = 1, **limits: Any) -> None:
        """Make *number* workunits and commit them."""
        first = self.jobs.tally.total
        input_location = 0, len(INPUT), checksum(INPUT)
        for n in range(first, first + number):
            call = SpooledCall(n, self._slave, self.bundle, 1, {}, *input_location)
            self.jobs.create_job(call, Limits(**{"fpops": 1e9, **limits}))
        self.jobs.commit()

    def use_large_file(self, is_of_call: bool = False, content: bytes = LARGE_CONTENT) -> bytes:
        """Make the jobs that are created from now on need a file; return their archive."""
        (self.path / "data.bin").write_bytes(content)
        directory = JobDirectory(self.path)
        sources = large_files.describe(self.path, {"data.bin": self.path / "data.bin"}, is_of_call)
        large_files.store(sources, directory)
        archive = uncompressed_zip({"app_slave.py": b"pass\n", **large_files.as_members(sources)})
        self.bundle = sha256(archive).hexdigest()
        directory.archives.add(self.bundle, archive)
        return archive

    def change_slave(self) -> None:
        """Have the jobs that are not done run another archive, as after ``--trust-old-results``."""
        changed = uncompressed_zip({"app_slave.py": b"changed = 1\n"})
        digest = sha256(changed).hexdigest()
        (self.path / f".pyboinc/bundles/{digest}.zip").write_bytes(changed)
        reruns.replace_archives(self.jobs, {self.bundle: digest})
        self.jobs.commit()
        self.reopen()

    def post(self, address: str, body: bytes) -> bytes:
        """Handle a client's request, commit, and return the reply. "cgi" is the scheduler."""
        if address == "cgi":
            answer = write_reply(self.scheduler.answer(parse_request(body)))
        else:
            answer = asyncio.run(self._receive(body))
        self.jobs.commit()
        return answer

    async def _receive(self, body: bytes) -> bytes:
        async def chunks() -> AsyncIterator[bytes]:
            for start in range(0, len(body), 1000):
                yield body[start : start + 1000]

        return await answer_upload(self.uploads, chunks())

    def client(self, number: int = 0, **fields: Any) -> FakeClient:
        """A new client of the account *number*."""
        fields.setdefault("cpid", f"{number:032x}")
        return FakeClient(self.keys[number], self.post, **fields)

    def pass_deadlines(self) -> None:
        """Let the deadline of everything that is in progress pass."""
        for identifier in self.jobs.store.in_progress_job_ids(1):
            for row in self.jobs.job(identifier).results:
                self.jobs.expire(identifier, row.instance)
        self.jobs.commit()

    def counts(self) -> Counts:
        return counts_of(self.jobs.tally, self.project.held_results.instances())

    def states(self, sequence: int = 0) -> list[tuple[str, str]]:
        """The results of a workunit: server state and outcome of each."""
        rows = self.jobs.store.find_job(f"1_{sequence}")
        assert rows is not None
        return [
            (ServerState(row.server_state).name, Outcome(row.outcome).name) for row in rows.results
        ]

    def check(self) -> None:
        """Assert the database invariants that must hold whatever clients do."""
        rows = list(self._rows())
        assert len(rows) == self.jobs.tally.total
        assert Counter(row.workunit.succeeded for row in rows)[True] == self.jobs.tally.done
        delivered = {*self._names("new"), *self._names("old")}
        for row in rows:
            workunit = row.workunit
            results = row.results
            assert [result.instance for result in results] == list(range(len(results)))
            for result in results:
                self._check_result(result)
            if workunit.delivered and workunit.succeeded:
                assert f"{workunit.name}.out" in delivered
            running = [r.host for r in results if r.server_state == ServerState.IN_PROGRESS]
            assert len(set(running)) == len(running), "two live instances on one host"

    def _check_result(self, result: Any) -> None:
        sent = result.server_state in (ServerState.IN_PROGRESS, ServerState.OVER)
        never = result.outcome == Outcome.DIDNT_NEED
        assert (result.host is not None) == (sent and not never), result
        if result.server_state == ServerState.IN_PROGRESS:
            assert self.project.registry.host_named(result.host) is not None, result
        if result.outcome == Outcome.SUCCESS:
            assert result.server_state == ServerState.OVER and result.exit_status == 0

    def _rows(self) -> Iterator[Any]:
        for sequence in range(self.jobs.tally.total):
            stored = self.jobs.store.find_job(f"1_{sequence}")
            assert stored is not None
            yield stored

    def _names(self, directory: str) -> list[str]:
        return [path.name for path in (self.path / directory).iterdir()]


async def answer_upload(uploads: UploadHandler, chunks: AsyncIterator[bytes]) -> bytes:
    """Return the reply to an upload request, as its route does."""
    try:
        return await uploads.answer(await read_upload_request(chunks))
    except RejectedRequest as error:
        return refusal_reply(error)


class CallsAtOnce:
    """A replacement for ``ActionQueue`` that runs each call at once, in this thread."""

    async def run(self, action: Callable[[], Any]) -> Any:
        return action()


def output(value: Any) -> bytes:
    """The bytes of an output."""
    return codec.encode(value)


def has_signed(key: Key, data: bytes, signature: str) -> bool:
    """Whether *signature* is that of *data*, as clients check it with the public key."""
    number = int.from_bytes(from_hex_lines(signature), "big")
    digest = md5(data, usedforsecurity=False).hexdigest().encode()
    block = b"\0\1" + b"\xff" * (125 - len(digest)) + b"\0" + digest
    return number < key.modulus and pow(number, 65537, key.modulus) == int.from_bytes(block, "big")


def finish_one_job(bench: ServedBench, client: FakeClient, elapsed: float) -> None:
    """Let *client* do a job in *elapsed* seconds, and report it without asking for more."""
    bench.create()
    client.ask()
    (name,) = client.tasks
    bench.jobs._clock_offset += elapsed
    client.finish(name, output(1), elapsed)
    client.ask(seconds=0)


def checked_bench(path: Path, **options: Any) -> Iterator[ServedBench]:
    """Yield a bench for a fixture, and check its consistency at the end of the test."""
    bench = ServedBench(path, **options)
    yield bench
    bench.check()
    bench.jobs.store.close()
