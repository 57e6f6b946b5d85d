"""Carries out the requests that a master makes for its batch at the lab.

The master appends *calls* (job inputs) to the batch's *spool*, a file that is a byte-for-byte copy
of its own.  Outcomes stay in new/ until the master has acknowledged them, then move to old/.  Every
request can be repeated, since a response may be lost.

:mod:`pyboinc.lab.door` lists the requests.  Each method blocks, so it runs in the batch's thread.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from itertools import islice
from typing import Any

from pyboinc.backends import Counts
from pyboinc.errors import DirectoryBusy, RejectedRequest
from pyboinc.jobdir import ERROR, OUTPUT, OutcomeFile, RunRecord
from pyboinc.lab.lab_batch import LabBatch
from pyboinc.lab.output_comparison import Verdicts

_MASTER_TIMEOUT_SECONDS = 60.0
"""Another master may take over a batch whose master has been silent for this long."""

_MAX_RESPONSE_BYTES = 16_000_000
"""The size limit of the outcomes in one response.  A single outcome may exceed it."""

_MAX_RETRIED_JOBS_LISTED = 100


class MasterSession:
    """The conversation with the master of *batch*; there is one master at a time."""

    def __init__(self, batch: LabBatch) -> None:
        self._batch = batch
        self._directory = batch.directory
        self._verdicts = Verdicts(batch.directory.path)
        self._master: str | None = None
        self._last_request_time = 0.0
        self._last_command_id = 0
        self._last_command_result: int | None = None

    def claim(self, master: str) -> None:
        """Record a request from *master*, or raise :class:`DirectoryBusy` if another is active."""
        if master != self._master:
            if self._is_held_against(master):
                metadata = self._batch.metadata
                raise DirectoryBusy(
                    f"a master on {metadata.get('computer')} (process {metadata.get('process')}) "
                    "is already running this batch; stop it with ^C (nothing is lost), and run "
                    "this command again after a minute"
                )
            self._master, self._last_command_id = master, 0
        self._last_request_time = time.time()

    def _is_held_against(self, master: str) -> bool:
        if self._master is None or time.time() >= self._last_request_time + _MASTER_TIMEOUT_SECONDS:
            return False
        # A master's ID is HASH-PID, with a hash of its job directory.  A new process in the same
        # directory holds that directory's lock, so its predecessor must have ended.
        return master.partition("-")[0] != self._master.partition("-")[0]

    def release(self) -> None:
        """Let another master claim the batch at once."""
        self._master = None

    def begin(self, record: RunRecord, metadata: Mapping[str, Any]) -> dict[str, Any]:
        """Begin or resume the batch; return which calls and archives the lab has."""
        self._batch.begin(record, metadata)
        spool = self._directory.spool
        spool_size = spool.start_of(len(spool))
        return {
            "batch": self._directory.run_record.batch,
            "bytes": spool_size,
            "checksum": spool.checksum(spool_size),
            "archives": [path.stem for path in (self._directory.state / "bundles").glob("*.zip")],
        }

    def add_archive(self, digest: str, data: bytes) -> None:
        self._batch.open()
        self._directory.archives.add(digest, data)

    def set_limits(self, limits: dict[str, Any], in_program: list[str], max_output: int) -> None:
        """Store the limits of the jobs; *in_program* names those that the program's code set."""
        self._batch.open()
        record = self._directory.run_record
        stored = record.limits, record.limits_in_program, record.max_output
        if stored != (limits, in_program, max_output):
            record.limits, record.limits_in_program = limits, in_program
            record.max_output = max_output
            self._directory.save(record)
        if stored[2] != max_output:
            self._batch.close()  # a backend reads this limit when it starts

    def add_calls(self, first: int, end: int, offset: int, data: bytes) -> None:
        """Make jobs of the calls in ``range(first, end)``; *data* is the spool from *offset* on."""
        backend = self._batch.open()
        spool = self._directory.spool
        if len(spool) < end:
            already_stored = spool.start_of(len(spool)) - offset
            spool.append_records(data[already_stored:], end - len(spool))
            spool.sync()
            self._directory.journal.commit_calls(phase=1, call_count=len(spool))
        backend.submit(first, end)
        self._directory.write_checkpoint()

    def execute(self, command_id: int, command: str, arguments: Sequence[Any]) -> int | None:
        """Call the backend's method *command*, unless this repeats the last *command_id*."""
        backend = self._batch.open()
        if command_id == self._last_command_id:
            return self._last_command_result
        result = None
        match command, arguments:
            case "start", []:
                self._batch.release_jobs()
            case "start_early", []:
                backend.start_early()
            case "use_archives", [archives]:
                self._use_archives(archives)
            case "reissue", [sequences, reuse_outcomes]:
                self._reissue(sequences, reuse_outcomes)
            case "withdraw", [sequences]:
                backend.withdraw(sequences)
            case "cancel", []:
                result = self._batch.cancel(self._batch.person)
            case _:
                raise RejectedRequest(f"the lab has no command {command!r}")
        self._last_command_id, self._last_command_result = command_id, result
        return result

    def _use_archives(self, archives: Mapping[str, str]) -> None:
        record = self._directory.run_record
        # Setting the same archives again would make computers lose their current jobs.
        if archives != record.replacement_archives():
            record.replacements = dict(archives)
            self._directory.save(record)
            self._batch.open().use_archives(archives)

    def _reissue(self, sequences: list[int], reuse_outcomes: bool) -> None:
        """Rerun the jobs numbered *sequences*; with *reuse_outcomes*, only those that have none."""
        directory = self._directory
        outcomes = [directory.outcome(job, kind) for job in sequences for kind in (OUTPUT, ERROR)]
        if reuse_outcomes:
            directory.move_to_new(outcomes)
            present = {outcome.sequence for outcome in self._unsent_outcomes()}
            sequences = [job for job in sequences if job not in present]
        else:
            directory.discard(outcomes)
        if sequences:
            self._batch.open().reissue(sequences, reuse_outcomes)

    def look_up(self, query: str, arguments: Sequence[Any]) -> Any:
        """Return the batch's counts, its hosts, a job's attempts, or the jobs that were retried."""
        backend = self._batch.open()
        match query, arguments:
            case "counts", []:
                self._batch.poll()
                return self._batch.counts.to_message()["counts"]
            case "describe", [name]:
                return list(map(asdict, backend.describe(name)))
            case "host_cores", [since]:
                return backend.host_cores(float(since))
            case "retried", []:
                retried = islice(backend.retried(), _MAX_RETRIED_JOBS_LISTED)
                return [(name, list(map(asdict, attempts))) for name, attempts in retried]
        raise RejectedRequest(f"the lab cannot look up {query!r}")

    def acknowledge(self, received: list[str], answers: Mapping[str, bool]) -> None:
        """Move the outcome files *received* to old/, and store *answers* (:class:`Verdicts`)."""
        self._directory.move_to_old(self._directory.of_this_batch(received))
        self._verdicts.store(answers)

    def has_updates(self, known_counts: list[float]) -> bool:
        """Return whether outcomes or questions are waiting, or the master's counts are stale."""
        has_files = self._unsent_outcomes() or self._verdicts.questions()
        return bool(has_files) or self._batch.counts.to_message()["counts"] != known_counts

    def updates(self) -> tuple[dict[str, Any], bytes]:
        """Return the job counts and as many outcomes and :class:`Verdicts` questions as fit."""
        self._batch.poll()
        counts = self._batch.counts  # read first: an outcome is written before it is counted
        errors: list[str] = []
        if backend := self._batch.backend:  # early warnings only, so they are not sent again
            errors = list(backend.first_errors)
            backend.first_errors.clear()  # the backend may keep adding to this very list
        outcomes = self._unsent_outcomes()
        paths = [self._directory.new / outcome.file for outcome in outcomes]
        sizes: list[tuple[str, int]] = []
        body = bytearray()
        for path in paths + self._verdicts.questions():
            data = path.read_bytes()
            if sizes and len(body) + len(data) > _MAX_RESPONSE_BYTES:
                break
            sizes.append((path.name, len(data)))
            body += data
        counts = _count_as_unfinished(counts, outcomes[len(sizes) :])
        return {**counts.to_message(), "errors": errors, "outcomes": sizes}, bytes(body)

    def _unsent_outcomes(self) -> list[OutcomeFile]:
        directory = self._directory
        return [] if directory.record is None else sorted(directory.outcomes_in(directory.new))


def _count_as_unfinished(counts: Counts, left_out: Sequence[OutcomeFile]) -> Counts:
    """Return *counts* as if the jobs whose outcomes did not fit in a response were still queued."""
    failed = min(sum(outcome.kind == ERROR for outcome in left_out), counts.failed)
    done = min(len(left_out) - failed, counts.done)
    return replace(
        counts,
        done=counts.done - done,
        failed=counts.failed - failed,
        queued=counts.queued + done + failed,
        arriving=done + failed,
    )
