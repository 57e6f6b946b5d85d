"""The lab's copy of one batch of jobs, submitted by a user's program (the *master*).

The copy is an ordinary job directory, so the lab recovers from a crash the same way a master does.
The lab appends the master's *calls* (job inputs) to it and passes them to a backend.  *Outcomes*
(outputs or failure reports) stay in new/ until the master has fetched them, then move to old/.

A batch has one master at a time.  Methods may block on I/O, so the event loop calls them through
:meth:`LabBatch.run`.  A *head* parameter is always the JSON header of the master's request.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict, astuple, replace
from itertools import islice
from pathlib import Path
from typing import Any, TypeVar

from pyboinc import disk
from pyboinc.backends import Backend, Counts
from pyboinc.backends.pace import Rate, time_left
from pyboinc.errors import BackendError, DirectoryBusy, RejectedRequest
from pyboinc.jobdir import ERROR, OUTPUT, JobDirectory, OutcomeFile, RunRecord
from pyboinc.lab.fair_share import Program
from pyboinc.lab.output_comparison import Verdicts
from pyboinc.lab.project_process import LabProject

_MASTER_TIMEOUT_SECONDS = 60.0
"""Another master may take over a batch whose master has been silent for this long."""

_MAX_NEWS_BYTES = 16_000_000
"""The size limit of the outcomes in one response.  A single outcome may exceed it."""

_MAX_RETRIED = 100

OpenBackend = Callable[[JobDirectory, Mapping[str, Any]], Backend]
"""Opens the backend for a job directory, given the batch's metadata."""

_T = TypeVar("_T")


class LabBatch:
    """The batch in the folder *path* (``people/NAME/TOKEN``); a new one uses *backend_name*."""

    def __init__(self, path: Path, backend_name: str, open_backend: OpenBackend) -> None:
        self.path = path
        self.token = path.name
        self.person = path.parent.name
        self.program = Program(f"{self.person}/{self.token}", self.person)
        self._backend_name = backend_name
        self._open_backend = open_backend
        self._lock = asyncio.Lock()
        self._directory = JobDirectory(path)
        self.backend: Backend | None = None
        self.counts = Counts()
        self.metadata: dict[str, Any] = {}
        """The contents of ``about.json``: program, folder, computer, and so on."""
        self._master, self._last_request_time = "", 0.0
        self._last_command: tuple[int, Any] = (0, None)
        self._rate = Rate()
        self._verdicts = Verdicts(path)

    async def run(self, method: Callable[..., _T], *arguments: Any) -> _T:
        """Call a *method* of this batch in a worker thread, holding the batch's lock."""
        async with self._lock:
            return await asyncio.to_thread(method, *arguments)

    @property
    def project(self) -> LabProject | None:
        """The batch's project at the lab; None if it has none, or if that is still starting."""
        backend = self.backend
        return backend if isinstance(backend, LabProject) and backend.is_serving else None

    # Opening and closing.

    def open(self) -> None:
        """Resume the batch from the disk."""
        if self.backend is not None:
            return
        directory = self._directory
        disk.make_private_directory(self.path)
        directory.lock()
        try:
            directory.load()
            record = directory.record
            if record is None:
                return
            self.metadata = read_metadata(self.path)
            self._update_metadata(is_over=False)
            backend = self._open_backend(directory, self.metadata)
            if record.replacements:
                backend.use_archives(record.replacement_archives())
            self._begin(backend)
        except BaseException:
            directory.close()
            raise

    def _begin(self, backend: Backend) -> None:
        """Begin the batch on *backend* and resubmit all calls, in case a crash left jobs unmade."""
        directory = self._directory
        batch = backend.begin_batch(self.token)
        if batch != directory.run_record.batch:
            directory.name_batch(batch)
        self.backend = backend
        if directory.spool:
            backend.submit(0, len(directory.spool))
        if self.metadata.get("is_started"):
            backend.start()

    def close(self) -> None:
        """Stop the project's process.  Clients can't report results until the batch is reopened."""
        backend, self.backend = self.backend, None
        if backend is not None:
            backend.close()
        self._directory.close()

    def end(self) -> str:
        """Close the batch, mark it as over, and return the URL that clients should detach from."""
        url = self.project.url if self.project else ""
        self.close()
        self._update_metadata(is_over=True, url=url)
        return url

    @property
    def is_over(self) -> bool:
        """Whether all jobs have an outcome."""
        counts = self.counts
        return counts.total > 0 and counts.done + counts.failed == counts.total

    def poll(self) -> None:
        """Update the job counts, and restart the project's process if it has died."""
        if self.backend is not None:
            self.backend.wait(0.0)
            self.counts = self.backend.counts()
            self._rate.observe(time.monotonic(), self.counts.done + self.counts.failed)

    @property
    def time_left(self) -> float | None:
        """The seconds that the unfinished jobs will take at the recent rate."""
        return time_left(self.counts.queued + self.counts.running, self._rate.value)

    # The master's requests.

    def admit(self, master: str) -> None:
        """Record a request from *master*, or raise :class:`DirectoryBusy` if another is active.

        *master* has the form ``DIRECTORY-PID``.  A new process in the same job directory takes over
        at once: it holds that directory's lock, so its predecessor must have ended.
        """
        if master != self._master:
            is_successor = master.partition("-")[0] == self._master.partition("-")[0]
            is_taken = (
                self._master and time.time() < self._last_request_time + _MASTER_TIMEOUT_SECONDS
            )
            if is_taken and not is_successor:
                raise DirectoryBusy(
                    f"a master on {self.metadata.get('computer')} (process "
                    f"{self.metadata.get('process')}) is at work for this batch; stop it with ^C "
                    "(nothing is lost), and run this command again after a minute"
                )
            self._master, self._last_command = master, (0, None)
        self._last_request_time = time.time()

    def begin(self, head: Mapping[str, Any]) -> dict[str, Any]:
        """Begin or resume the batch; return which calls and archives the lab has."""
        names = ("computer", "process", "program", "folder", "compare")
        metadata = {name: head[name] for name in names}
        self.open()
        directory = self._directory
        try:
            if directory.record is None:
                directory.begin(self._new_record(head))
            self._update_metadata(**metadata)
            if self.backend is None:
                self._begin(self._open_backend(directory, self.metadata))
        except BaseException:
            self.close()
            raise
        size = directory.spool.start_of(len(directory.spool))
        return {
            "batch": directory.run_record.batch,
            "bytes": size,
            "checksum": directory.spool.checksum(size),
            "archives": [path.stem for path in (directory.state / "bundles").glob("*.zip")],
        }

    def _new_record(self, head: Mapping[str, Any]) -> RunRecord:
        record = RunRecord(
            token=self.token,
            backend=self._backend_name,
            seed=int(head["seed"]),
            program=head["program"],
        )
        record.max_output = int(head["max_output"])
        record.directory = head["folder"]
        return record

    def add_archive(self, head: Mapping[str, Any], data: bytes) -> None:
        """Store an archive of the code that jobs run."""
        self._require_backend()
        self._directory.archives.add(head["digest"], data)

    def add_calls(self, head: Mapping[str, Any], data: bytes) -> None:
        """Append the calls that are not stored yet, and submit the whole range as jobs."""
        backend = self._require_backend()
        directory, first, last = self._directory, head["first"], head["last"]
        spool, record = directory.spool, directory.run_record
        settings = {name: head[name] for name in ("limits", "in_program", "max_output")}
        if any(getattr(record, name) != value for name, value in settings.items()):
            for name, value in settings.items():
                setattr(record, name, value)
            directory.save(record)
        if len(spool) < last:
            start = spool.start_of(len(spool)) - head["at"]
            spool.append_records(data[start:], last - len(spool))
            spool.sync()
            directory.journal.commit_calls(1, len(spool))
        backend.submit(first, last)
        directory.write_checkpoint()

    def execute(self, head: Mapping[str, Any]) -> Any:
        """Execute a backend command and return its result.  A retry gets the cached result."""
        backend = self._require_backend()
        if head["number"] == self._last_command[0]:
            return self._last_command[1]
        result = None
        match head["command"], *head["arguments"]:
            case ["start"]:
                backend.start()
                self._update_metadata(is_started=True)
            case ["start_early"]:
                backend.start_early()
            case ["use_archives", archives]:
                self._use_archives(archives)
            case ["reissue", sequences, unless_there]:
                self._reissue(sequences, unless_there)
            case ["withdraw", sequences]:
                backend.withdraw(sequences)
            case ["cancel"]:
                result = backend.cancel()
            case _:
                raise RejectedRequest(f"the lab knows no command {head['command']!r}")
        self._last_command = head["number"], result
        return result

    def look_up(self, head: Mapping[str, Any]) -> Any:
        """Return the batch's counts, the attempts of a job, or the jobs that were retried."""
        backend = self._require_backend()
        match head["what"], *head["arguments"]:
            case ["counts"]:
                self.poll()
                return astuple(self.counts)
            case ["describe", name]:
                return list(map(asdict, backend.describe(name)))
            case ["retried"]:
                retried = islice(backend.retried(), _MAX_RETRIED)
                return [(name, list(map(asdict, attempts))) for name, attempts in retried]
        raise RejectedRequest(f"the lab can't look up {head['what']!r}")

    def _require_backend(self) -> Backend:
        self.open()
        if self.backend is None:
            self.close()
            raise BackendError("this batch has not begun at the lab")
        return self.backend

    def _use_archives(self, archives: Mapping[str, str]) -> None:
        record = self._directory.run_record
        # Setting the same archives again would make computers lose their current jobs.
        if archives != record.replacement_archives():
            record.replacements = dict(archives)
            self._directory.save(record)
            self._require_backend().use_archives(archives)

    def _reissue(self, sequences: list[int], unless_there: bool) -> None:
        """Rerun the jobs numbered *sequences*; *unless_there* resends stored outcomes instead."""
        directory = self._directory
        outcomes = [directory.outcome(job, kind) for job in sequences for kind in (OUTPUT, ERROR)]
        if unless_there:
            directory.move_to_new(outcomes)
            present = {outcome.sequence for outcome in directory.outcomes_in(directory.new)}
            sequences = [job for job in sequences if job not in present]
        else:
            directory.discard(outcomes)
        if sequences:
            self._require_backend().reissue(sequences, unless_there)

    # Outcomes.

    def acknowledge(self, head: Mapping[str, Any]) -> None:
        """Move the outcomes that the master has received to old/, and store its verdicts."""
        self._directory.move_to_old(self._directory.of_this_batch(head["received"]))
        self._verdicts.note(head.get("answers", {}))

    def has_news(self, counts: list[float]) -> bool:
        """Return whether outcomes or questions are waiting, or the master's *counts* are stale."""
        has_files = self._waiting_outcomes() or self._verdicts.questions()
        return bool(has_files) or list(astuple(self.counts)) != counts

    def leave(self, head: Mapping[str, Any]) -> None:
        """Process the master's final acknowledgement and release the batch for another master."""
        self.acknowledge(head)
        self._master = ""

    def _waiting_outcomes(self) -> list[OutcomeFile]:
        """Return the outcomes that the master does not have yet."""
        directory = self._directory
        return [] if directory.record is None else sorted(directory.outcomes_in(directory.new))

    def news(self) -> tuple[dict[str, Any], bytes]:
        """Return the job counts and as many outcomes and :class:`Verdicts` questions as fit.

        The counts are read first, because an outcome is written before it is counted.
        """
        self.poll()
        counts, errors = self.counts, []
        if self.backend is not None:
            errors, self.backend.first_errors = self.backend.first_errors, []
        waiting = self._waiting_outcomes()
        paths = [self._directory.new / outcome.file for outcome in waiting]
        sizes: list[tuple[str, int]] = []
        body = bytearray()
        for path in paths + self._verdicts.questions():
            data = path.read_bytes()
            if sizes and len(body) + len(data) > _MAX_NEWS_BYTES:
                break
            sizes.append((path.name, len(data)))
            body += data
        # Report outcomes that did not fit as unfinished until the master receives them.
        left_out = waiting[len(sizes) :]
        failed = min(sum(outcome.kind == ERROR for outcome in left_out), counts.failed)
        done = min(len(left_out) - failed, counts.done)
        counts = replace(
            counts,
            done=counts.done - done,
            failed=counts.failed - failed,
            queued=counts.queued + done + failed,
            arriving=done + failed,
        )
        return {"counts": astuple(counts), "errors": errors, "outcomes": sizes}, bytes(body)

    def _update_metadata(self, **changes: Any) -> None:
        metadata = {**self.metadata, **changes}
        if metadata != self.metadata:
            disk.publish(self.path / ".pyboinc" / "about.json", json.dumps(metadata).encode())
            self.metadata = metadata


def read_metadata(folder: Path) -> dict[str, Any]:
    """Return the metadata (``about.json``) of the batch in *folder*; empty if there is none."""
    path = folder / ".pyboinc" / "about.json"
    return dict(json.loads(path.read_bytes())) if path.exists() else {}
