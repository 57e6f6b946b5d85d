"""The master's end of a lab: the jobs are done by the lab's computers, also while this one is off.

The lab has a copy of the calls (:mod:`pyboinc.lab`).  Masters and pools use this backend as any
other.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple
from typing import Any

from pyboinc import disk
from pyboinc.app.output_rules import load_app_rules
from pyboinc.app.user_classes import Classes
from pyboinc.backends import Attempt, Backend, Counts
from pyboinc.backends.lab.door_client import DoorClient, LabUnreachable, unpack
from pyboinc.backends.lab.membership import joined_lab
from pyboinc.codec.agreement import CloseTo, bitwise
from pyboinc.config import Settings
from pyboinc.errors import CheckpointMismatch, ConfigurationError
from pyboinc.jobdir import JobDirectory, copies
from pyboinc.jobdir.spool_and_journal import checksum
from pyboinc.worker.isolated_validator import Validator

PROTOCOL = 1
"""The version of the messages between masters and labs; a lab answers all earlier ones."""

OWN_FUNCTION = "own"
"""Stands for a ``compare`` of the program's: the lab asks the master, for it runs nobody's code."""

_MAX_REQUEST = 32_000_000
"""The most bytes of calls in one request, unless a single call has more."""

_NEWS_SECONDS = 20
"""How long the lab waits for news before it answers that there are none."""


class LabBackend(Backend):
    """The batch of one job directory, at the lab that the user has joined."""

    def __init__(self, directory: JobDirectory, settings: Settings) -> None:
        self._directory = directory
        self._settings = settings
        # The lock of the directory keeps a second master out, wherever its first one has died.
        place = f"{os.uname().nodename} {copies.identity_of(directory.state)}"
        self._client = DoorClient(joined_lab(), f"{checksum(place.encode())}-{os.getpid()}")
        self.first_errors: list[str] = []
        self._counts = Counts()
        self._received: list[str] = []
        """The outcomes of the last news; the next request acknowledges them."""
        self._answers: dict[str, bool] = {}
        """The verdicts on the questions of the last news; the next request carries them."""
        self._validator: Validator | None = None
        self._command_count = 0
        self._lab: Mapping[str, Any] = {}
        """What the lab has: the batch, its calls and archives, and packages for slaves."""

    # The batch and its jobs.

    def check_settings(self) -> None:
        self._comparison()
        self._client.request_or_fail("/", {"protocol": PROTOCOL})

    def begin_batch(self, token: str) -> str:
        if not self._lab:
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
            # A new batch is not worth waiting for: the address may be wrong.
            request = self._client.request if record.batch else self._client.request_or_fail
            self._lab, _ = request(f"/{token}/begin", head)
            size, checksum = self._lab["bytes"], self._lab["checksum"]
            if size > spool.start_of(len(spool)) or checksum != spool.checksum(size):
                raise CheckpointMismatch(
                    f"the lab has other jobs of this batch than {spool.path}, which may come from "
                    "an older backup; start a new batch with --fresh"
                )
        return str(self._lab["batch"])

    def _comparison(self) -> str:
        """Return how the lab is to compare the outputs of a job, without the author's code."""
        compare = load_app_rules(self._directory.path).compare
        if isinstance(compare, CloseTo):
            return f"{compare.relative!r} {compare.absolute!r}"
        if compare not in (None, bitwise):
            return OWN_FUNCTION
        return "bitwise" if compare is bitwise else ""

    def submit(self, first: int, last: int) -> None:
        """Send the calls first <= sequence < last to the lab, and wait until they have jobs."""
        spool, record = self._directory.spool, self._directory.run_record
        self._send_archives({call.bundle: call.slave for call in spool.calls(first, last)})
        settings = {
            "limits": record.limits,
            "in_program": record.in_program,
            "max_output": record.max_output,
        }
        while True:
            end = first + 1
            while end < last and spool.start_of(end + 1) - spool.start_of(first) < _MAX_REQUEST:
                end += 1
            end = min(end, last)
            head = {"first": first, "last": end, "at": spool.start_of(first), **settings}
            self._request("calls", head, spool.records(first, end))
            if end >= last:
                return
            first = end

    def _send_archives(self, slaves: Mapping[str, str]) -> None:
        """Send the archives that the lab lacks; *slaves* has their names by their digests."""
        for digest in slaves.keys() - {*self._lab["archives"]}:
            self._check_packages(digest, slaves[digest])
            self._request("archive", {"digest": digest}, self._directory.bundle(digest))
            self._lab["archives"].append(digest)

    def _check_packages(self, digest: str, slave: str) -> None:
        """Raise if a slave imports a package that no computer of the lab has."""
        modules = self._lab["modules"]
        missing = sorted({*self._directory.imports_of(digest)} - {*(modules or ())})
        if missing and modules is not None:
            raise ConfigurationError(
                f"{slave} imports {', '.join(missing)}, which the lab's computers don't have; its "
                f"administrator types: {self._lab['add_package']} {missing[0]}"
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

    # What comes back.

    def wait(self, timeout: float) -> None:
        """Return when outcomes have come into new/, or after *timeout* seconds."""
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
            self._validator = Validator(path, Classes(path), record.max_output)
        self._validator.add(self._directory.run_record.modules)
        head, data = unpack(question)
        first = head["sizes"][0]
        return self._validator.same(data[:first], data[first:])

    def _publish(self, name: str, data: bytes) -> None:
        """Put an outcome into new/, unless it is here: the lab sends again what may be lost."""
        directory = self._directory
        if not any((folder / name).exists() for folder in (directory.new, directory.old)):
            disk.publish(directory.new / name, data)
        self._received.append(name)

    def counts(self) -> Counts:
        """Return the counts of the last news; a command such as `status`, which gets none, asks."""
        if not self._lab and self._directory.batch_number:
            return Counts(*self._look_up("counts"))
        return self._counts

    def describe(self, name: str) -> tuple[Attempt, ...]:
        return _attempts(self._look_up("describe", name))

    def retried(self) -> Iterator[tuple[str, tuple[Attempt, ...]]]:
        return ((name, _attempts(attempts)) for name, attempts in self._look_up("retried"))

    def platforms(self) -> tuple[list[str], bool]:
        """Return the platforms that the lab has a version of the slave's program for."""
        lab = self._lab or self._client.request_or_fail("/", {"protocol": PROTOCOL})[0]
        return lab["platforms"], False

    def close(self) -> None:
        """Tell the lab that this master ends; its computers go on."""
        self._client.cancel_poll()
        if self._lab:
            with suppress(LabUnreachable):
                self._client.request_once(f"/{self._token}/leave", self._acknowledgement())
            self._lab, self._received, self._answers = {}, [], {}

    # Requests.

    @property
    def _token(self) -> str:
        return self._directory.run_record.token

    def _request(self, what: str, head: Mapping[str, Any], data: bytes = b"") -> Any:
        return self._client.request(f"/{self._token}/{what}", head, data)[0]

    def _look_up(self, what: str, *arguments: Any) -> Any:
        """Return what the lab knows; another master may be at work for the batch."""
        return self._request("look-up", {"what": what, "arguments": arguments})["answer"]

    def _execute(self, command: str, *arguments: Any) -> Any:
        """Let the lab's backend carry out a command, once, and return its answer."""
        self._command_count += 1
        head = {"command": command, "arguments": arguments, "number": self._command_count}
        return self._request("do", head)["answer"]


def _attempts(attempts: Iterable[Mapping[str, Any]]) -> tuple[Attempt, ...]:
    return tuple(Attempt(**fields) for fields in attempts)
