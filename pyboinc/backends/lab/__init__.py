"""The backend that sends a program's jobs to a lab, a shared server with office computers.

The lab (:mod:`pyboinc.lab`) keeps a copy of the *calls* (job inputs), so work continues while the
*master* (the user's program) is offline.  The master long-polls the lab for *news*: job counts,
outcomes (outputs or failure reports), and *questions* (pairs of outputs for it to compare).
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple
from typing import Any

from pyboinc import disk
from pyboinc.app.user_classes import UserClasses
from pyboinc.app.user_rules import load_user_rules
from pyboinc.backends import Attempt, Backend, Counts
from pyboinc.backends.lab.door_client import DoorClient, LabUnreachable, unpack
from pyboinc.backends.lab.membership import joined_lab
from pyboinc.codec.agreement import CloseTo, bitwise
from pyboinc.config import Settings
from pyboinc.errors import CheckpointMismatch, ConfigurationError
from pyboinc.jobdir import JobDirectory, copies
from pyboinc.jobdir.spool import checksum
from pyboinc.worker.isolated_validator import Validator

PROTOCOL = 1
"""The version of the protocol between masters and labs.  A lab supports all earlier versions."""

OWN_FUNCTION = "own"
"""Marks a custom ``compare``.  The lab runs no user code, so it asks the master to compare."""

_MAX_REQUEST_BYTES = 32_000_000
"""The size limit, in bytes, of the calls in one request.  A single call may exceed it."""

_NEWS_SECONDS = 20
"""The timeout of the long poll for news."""


class LabBackend(Backend):
    """Runs the batch of one job directory at the lab that the user has joined."""

    def __init__(self, directory: JobDirectory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        # The ID names the job directory so that the lab lets a restarted master take over at once.
        location = f"{os.uname().nodename} {copies.inode_of(directory.state)}"
        self._client = DoorClient(joined_lab(), f"{checksum(location.encode())}-{os.getpid()}")
        self.first_errors: list[str] = []
        self._counts = Counts()
        self._received: list[str] = []
        """The file names of the outcomes last received; the next request acknowledges them."""
        self._answers: dict[str, bool] = {}
        """The answers to the questions last received; the next request carries them."""
        self._validator: Validator | None = None
        self._command_count = 0
        self._lab_state: Mapping[str, Any] = {}
        """The lab's reply to "begin": the batch, its calls and archives, and the packages."""

    # The batch and its jobs.

    def check_settings(self) -> None:
        self._comparison()
        self._client.request_or_fail("/", {"protocol": PROTOCOL})

    def begin_batch(self, token: str) -> str:
        if not self._lab_state:
            record, spool = self._directory.run_record, self._directory.spool
            head = {
                "protocol": PROTOCOL,
                "computer": os.uname().nodename,
                "process": os.getpid(),
                "program": record.program or "a notebook",
                "folder": self._directory.path.name,
                "seed": record.seed,
                "compare": self._comparison(),
                "max_output": record.max_output,
            }
            # For a new batch, fail instead of retrying: the lab's address may be wrong.
            request = self._client.request if record.batch else self._client.request_or_fail
            self._lab_state, _ = request(f"/{token}/begin", head)
            size, checksum = self._lab_state["bytes"], self._lab_state["checksum"]
            if size > spool.start_of(len(spool)) or checksum != spool.checksum(size):
                raise CheckpointMismatch(
                    f"the lab has other jobs of this batch than {spool.path}, which may come from "
                    "an older backup; start a new batch with --fresh"
                )
        return str(self._lab_state["batch"])

    def _comparison(self) -> str:
        """Return the rule by which the lab compares a job's outputs, encoded as a string."""
        compare = load_user_rules(self._directory.path).compare
        if isinstance(compare, CloseTo):
            return f"{compare.relative!r} {compare.absolute!r}"
        if compare not in (None, bitwise):
            return OWN_FUNCTION
        return "bitwise" if compare is bitwise else ""

    def submit(self, first: int, last: int) -> None:
        """Send the calls numbered first <= n < last, and wait until the lab has made their jobs."""
        spool, record = self._directory.spool, self._directory.run_record
        self._send_archives({call.bundle: call.slave for call in spool.calls(first, last)})
        settings = {
            "limits": record.limits,
            "in_program": record.limits_in_program,
            "max_output": record.max_output,
        }
        while True:
            end = first + 1
            while (
                end < last and spool.start_of(end + 1) - spool.start_of(first) < _MAX_REQUEST_BYTES
            ):
                end += 1
            end = min(end, last)
            head = {"first": first, "last": end, "at": spool.start_of(first), **settings}
            self._request("calls", head, spool.records(first, end))
            if end >= last:
                return
            first = end

    def _send_archives(self, slaves: Mapping[str, str]) -> None:
        """Upload the code archives that the lab lacks.  *slaves* maps digests to script names."""
        for digest in slaves.keys() - {*self._lab_state["archives"]}:
            self._check_packages(digest, slaves[digest])
            self._request("archive", {"digest": digest}, self._directory.archives.read(digest))
            self._lab_state["archives"].append(digest)

    def _check_packages(self, digest: str, slave: str) -> None:
        """Raise if the job script *slave* imports a package that no computer of the lab has."""
        modules = self._lab_state["modules"]
        missing = sorted({*self._directory.archives.imports_of(digest)} - {*(modules or ())})
        if missing and modules is not None:
            raise ConfigurationError(
                f"{slave} imports {', '.join(missing)}, which the lab's computers don't have; its "
                f"administrator types: {self._lab_state['add_package']} {missing[0]}"
            )

    def use_archives(self, archives: Mapping[str, str]) -> None:
        self.begin_batch(self._directory.run_record.token)
        self._send_archives(dict.fromkeys(archives.values(), "the changed slave"))
        self._execute("use_archives", dict(archives))

    def reissue(self, sequences: Sequence[int], unless_there: bool = False) -> None:
        self._execute("reissue", list(sequences), unless_there)

    def withdraw(self, sequences: Sequence[int]) -> None:
        self._execute("withdraw", list(sequences))

    def cancel(self) -> int:
        return int(self._execute("cancel"))

    def start_early(self) -> None:
        self._execute("start_early")

    def start(self) -> None:
        self._execute("start")

    # Outcomes and status.

    def wait(self, timeout: float) -> None:
        """Wait up to *timeout* seconds for news, and store its outcomes in new/."""
        counts = astuple(self._counts)
        head = {**self._acknowledgement(), "counts": counts, "seconds": _NEWS_SECONDS}
        answer = self._client.poll(f"/{self._token}/news", head, timeout)
        if answer is None:
            return
        news, data = answer
        self._received, self._answers = [], {}
        position = 0
        for name, size in news["outcomes"]:
            content = data[position : position + size]
            if name.endswith(".question"):
                self._answers[name] = self._compare(content)
            else:
                self._publish(name, content)
            position += size
        self._counts = Counts(*news["counts"])
        self.first_errors += news["errors"]

    def _acknowledgement(self) -> dict[str, Any]:
        """Return what was received with the last news, so that the lab does not send it again."""
        return {"received": self._received, "answers": self._answers}

    def _compare(self, question: bytes) -> bool:
        """Return whether two outputs agree by the program's own ``compare``."""
        if self._validator is None:
            path, record = self._directory.path, self._directory.run_record
            self._validator = Validator(path, UserClasses(path), record.max_output)
        self._validator.add(self._directory.run_record.modules)
        head, data = unpack(question)
        first = head["sizes"][0]
        return self._validator.same(data[:first], data[first:])

    def _publish(self, name: str, data: bytes) -> None:
        """Write an outcome to new/, skipping duplicates: the lab resends unacknowledged ones."""
        directory = self._directory
        if not any((folder / name).exists() for folder in (directory.new, directory.old)):
            disk.publish(directory.new / name, data)
        self._received.append(name)

    def counts(self) -> Counts:
        """Return the latest job counts.  Commands that don't poll, like `status`, query the lab."""
        if not self._lab_state and self._directory.batch_number:
            return Counts(*self._look_up("counts"))
        return self._counts

    def describe(self, name: str) -> tuple[Attempt, ...]:
        return _attempts(self._look_up("describe", name))

    def retried(self) -> Iterator[tuple[str, tuple[Attempt, ...]]]:
        return ((name, _attempts(attempts)) for name, attempts in self._look_up("retried"))

    def platforms(self) -> tuple[list[str], bool]:
        """Return the platforms that the lab has a version of the slave's program for."""
        lab = self._lab_state or self._client.request_or_fail("/", {"protocol": PROTOCOL})[0]
        return lab["platforms"], False

    def close(self) -> None:
        """Tell the lab that this master is exiting.  The lab's computers keep working."""
        self._client.cancel_poll()
        if self._lab_state:
            with suppress(LabUnreachable):
                self._client.request_once(f"/{self._token}/leave", self._acknowledgement())
            self._lab_state, self._received, self._answers = {}, [], {}

    # Requests.

    @property
    def _token(self) -> str:
        return self._directory.run_record.token

    def _request(self, what: str, head: Mapping[str, Any], data: bytes = b"") -> Any:
        return self._client.request(f"/{self._token}/{what}", head, data)[0]

    def _look_up(self, what: str, *arguments: Any) -> Any:
        """Run a read-only query, which is allowed even while another master owns the batch."""
        return self._request("look-up", {"what": what, "arguments": arguments})["answer"]

    def _execute(self, command: str, *arguments: Any) -> Any:
        """Run a command on the lab's backend, numbered so that a retry does not repeat it."""
        self._command_count += 1
        head = {"command": command, "arguments": arguments, "number": self._command_count}
        return self._request("do", head)["answer"]


def _attempts(attempts: Iterable[Mapping[str, Any]]) -> tuple[Attempt, ...]:
    return tuple(Attempt(**fields) for fields in attempts)
