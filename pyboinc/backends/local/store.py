"""The emulated project's database: its workunits and results, in SQLite.

Only the server process writes; write-ahead logging lets other processes read concurrently.  A
commit is durable on return, and costs one fsync however many rows it writes.

A *job* is a workunit with its results; an *instance* is one of those results.  Each job comes from
a *call* of ``pyboinc_call``, logged in the *spool* file under a *sequence* number.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Container, Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, fields
from itertools import count, starmap
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.config.limits import Limits
from pyboinc.errors import BackendError, DirectoryDamaged
from pyboinc.jobdir.spool import SpooledCall
from pyboinc.project import (
    AssimilateState,
    Outcome,
    Result,
    Results,
    ServerState,
    ValidateState,
    Workunit,
)
from pyboinc.project.states import EXIT_ABORTED_BY_PROJECT


@dataclass(slots=True)
class WorkunitDetails:
    """What the emulator knows about a workunit, in addition to BOINC's columns.

    *sequence* is its number in the batch, *slave* its program, and *bundle* the digest of its
    original code archive.  Its input is the *size* bytes at *offset* in the spool.  *memory* and
    *disk* are limits in bytes, and *fpops* is the estimated work.
    """

    sequence: int
    slave: str
    bundle: str
    offset: int
    size: int
    crc32: str
    memory: float
    disk: float
    fpops: float

    @classmethod
    def from_call(cls, call: SpooledCall, limits: Limits) -> WorkunitDetails:
        return cls(
            sequence=call.sequence,
            slave=call.slave,
            bundle=call.bundle,
            offset=call.offset,
            size=call.size,
            crc32=call.crc32,
            memory=limits.memory,
            disk=limits.disk,
            fpops=limits.fpops,
        )


class StoredCall(NamedTuple):
    """The columns of a workunit that identify the call it was created for."""

    slave: str
    size: int
    crc32: str
    offset: int
    bundle: str


@dataclass(slots=True)
class Execution:
    """What the emulator knows about a result, in addition to BOINC's columns: how it ran."""

    slot: int | None = None
    signal: int = 0
    elapsed: float = 0.0
    stderr: str = ""
    python: str = ""
    platform: str = ""


@dataclass(slots=True)
class StoredJob:
    """A workunit with its results, and how each of them ran.

    The instance number indexes both *results* and *executions*; an unsent one needs no execution.
    """

    workunit: Workunit
    results: Results
    details: WorkunitDetails
    executions: dict[int, Execution]


class JobResult(NamedTuple):
    """A result, and the job that it belongs to."""

    job: StoredJob
    result: Result


class QueueEntry(NamedTuple):
    """The place of an unsent result in the queue: the smallest entry is sent first."""

    minus_priority: int
    calls_before: int
    """The number of calls sent first; a retry goes behind all calls that existed at its time."""
    sequence: int
    instance: int
    workunit: int


@dataclass(slots=True)
class Tally:
    """The numbers of all, successful and failed workunits, and of retries."""

    total: int = 0
    done: int = 0
    failed: int = 0
    retries: int = 0

    @property
    def unfinished(self) -> int:
        return self.total - self.done - self.failed


_WORKUNIT_COLUMNS = [field.name for field in fields(Workunit)]
_TYPED_WORKUNIT_COLUMNS = {"id": "id integer primary key", "name": "name text"}
_RESULT_COLUMNS = [field.name for field in fields(Result) if field.name != "workunit_name"]
_DETAIL_COLUMNS = [field.name for field in fields(WorkunitDetails)]
_EXECUTION_COLUMNS = [field.name for field in fields(Execution)]

IS_UNFINISHED = "w.canonical_instance is null and w.error_mask = 0"
"""The SQL condition for a workunit ``w`` that has neither succeeded nor failed."""

_OUTCOMES_WITHOUT_ERROR = (Outcome.INIT, Outcome.SUCCESS, Outcome.DIDNT_NEED)

# The table "replaced" maps original code archives ("called") to their replacements ("runs").
# The table "again" holds the DisregardedCounts of workunits that were run again.
_SCHEMA = f"""
create table if not exists project (version integer, clock real);
create table if not exists batch (id integer primary key autoincrement, token text unique);
create table if not exists workunit (
    {", ".join(_TYPED_WORKUNIT_COLUMNS.get(name, name) for name in _WORKUNIT_COLUMNS)},
    {", ".join(_DETAIL_COLUMNS)}
);
create table if not exists result (
    {", ".join(_RESULT_COLUMNS)}, {", ".join(_EXECUTION_COLUMNS)},
    primary key (workunit, instance)
) without rowid;
create table if not exists trickle (
    workunit, instance, time, variety, text, primary key (workunit, instance, time)
) without rowid;
create table if not exists replaced (called text primary key, runs text);
create table if not exists again (workunit integer primary key, errors integer, results integer);
"""

SCHEMA_VERSION = 2

_SEQUENCE_BITS = 40


def upsert(table: str, columns: Sequence[str]) -> str:
    """Return an SQL statement that inserts a row, replacing any row with the same key."""
    marks = ", ".join("?" * len(columns))
    return f"insert or replace into {table} ({', '.join(columns)}) values ({marks})"


_UPSERT_WORKUNIT = upsert("workunit", [*_WORKUNIT_COLUMNS, *_DETAIL_COLUMNS])
_UPSERT_RESULT = upsert("result", [*_RESULT_COLUMNS, *_EXECUTION_COLUMNS])
_SELECT_WORKUNITS = f"select {', '.join([*_WORKUNIT_COLUMNS, *_DETAIL_COLUMNS])} from workunit"
_SELECT_RESULTS = f"select {', '.join([*_RESULT_COLUMNS, *_EXECUTION_COLUMNS])} from result"


class DisregardedCounts(NamedTuple):
    """The numbers of errors and results that predate a workunit's rerun, and no longer count.

    Its ``max_error_results`` is the limit that the user has set, plus these *errors*.
    """

    errors: int = 0
    results: int = 0


class Store:
    """The SQLite file of the project; all processes but the server open it *read_only*."""

    def __init__(self, path: Path, read_only: bool = False) -> None:
        self.path = path
        if read_only:
            mode = _read_only_mode(path)
        else:
            mode = "rwc"
            with suppress(FileNotFoundError):  # SQLite will say what is wrong
                path.touch(0o600)  # only the owner may read the inputs in it
        with ExitStack() as on_error:
            try:
                self._database = sqlite3.connect(
                    f"{path.absolute().as_uri()}?mode={mode}",
                    uri=True,
                    isolation_level=None,
                    timeout=30,
                )
                on_error.callback(self.close)
                if not read_only:
                    self._create_tables()
                (version,) = self._database.execute("select version from project").fetchone()
            except sqlite3.Error as error:
                raise self._wrap_error(error) from error
            if version != SCHEMA_VERSION:
                raise DirectoryDamaged(
                    f"{path} was written by another version of PyBOINC ({version}, this one knows "
                    f"{SCHEMA_VERSION}); use that version, or remove the batch with pyboinc clean"
                )
            on_error.pop_all()

    def _create_tables(self) -> None:
        database = self._database
        database.execute("pragma journal_mode = wal")
        database.execute("pragma synchronous = full")
        database.executescript(_SCHEMA)
        if database.execute("select count(*) from project").fetchone() == (0,):
            database.execute("insert into project values (?, 0)", (SCHEMA_VERSION,))

    def _wrap_error(self, error: sqlite3.Error) -> BackendError | DirectoryDamaged:
        """Translate an SQLite error into a PyBOINC error with advice for the user."""
        if isinstance(error, sqlite3.OperationalError):
            return BackendError(
                f"the emulated project's database {self.path} can not be used: {error}; mend that "
                "(is the disk full or read-only?) and run the same command"
            )
        return DirectoryDamaged(
            f"the emulated project's database {self.path} is damaged: {error}; restore it from a "
            "backup, or remove the batch with pyboinc clean"
        )

    def execute(self, statement: str, values: tuple[object, ...] = ()) -> list[Any]:
        """Run an SQL statement and return its rows; SQLite errors become PyBOINC errors."""
        try:
            return self._database.execute(statement, values).fetchall()
        except sqlite3.Error as error:
            raise self._wrap_error(error) from error

    def begin_batch(
        self, token: str, earlier_id: int | None = None, taken_ids: Container[int] = ()
    ) -> int:
        """Return the ID of the batch with this *token*; begin the batch if there is none.

        If the database was lost, pass the batch's *earlier_id* to keep the names of its delivered
        files valid.  Otherwise the batch gets a new ID that is not in *taken_ids*.
        """
        query = "select id from batch where token = ?"
        if not self.execute(query, (token,)):
            new_id = self._next_batch_id(taken_ids) if earlier_id is None else earlier_id
            self.execute("insert into batch values (?, ?)", (new_id, token))
        ((batch_id,),) = self.execute(query, (token,))
        return int(batch_id)

    def _next_batch_id(self, taken_ids: Container[int]) -> int:
        ((last_id,),) = self.execute("select coalesce(max(id), 0) from batch")
        return next(number for number in count(int(last_id) + 1) if number not in taken_ids)

    def time_of_last_commit(self) -> float:
        """Return the project's time at the last commit (s), 0 if there was none."""
        ((clock,),) = self.execute("select clock from project")
        return float(clock)

    def write(
        self,
        jobs: Iterable[StoredJob],
        results: Iterable[tuple[StoredJob, Result]],
        now: float,
        statements: Iterable[tuple[str, tuple[object, ...]]] = (),
    ) -> None:
        """Write workunits and single results in one transaction; durable when it returns.

        *now* is the project's time.  *statements* are extra (SQL, values) pairs for other tables.
        """
        try:
            self._database.execute("begin immediate")
            self._database.executemany(_UPSERT_WORKUNIT, map(_workunit_values, jobs))
            self._database.executemany(_UPSERT_RESULT, starmap(_result_values, results))
            for statement, values in statements:
                self._database.execute(statement, values)
            self._database.execute("update project set clock = ?", (now,))
            self._database.execute("commit")
        except sqlite3.Error as error:
            raise self._wrap_error(error) from error

    def find_calls(self, batch: int, start: int, stop: int) -> dict[int, StoredCall]:
        """Return the stored calls with start <= sequence < stop, keyed by sequence."""
        rows = self.execute(
            "select sequence, slave, size, crc32, offset, bundle from workunit "
            "where id >= ? and id < ?",
            (workunit_id(batch, start), workunit_id(batch, stop)),
        )
        return {sequence: StoredCall(*call) for sequence, *call in rows}

    def load_jobs(self, workunits: Sequence[int]) -> list[StoredJob]:
        """Return the jobs whose workunits have these IDs."""
        ids = f"({','.join(map(str, workunits))})"
        jobs: dict[int, StoredJob] = {}
        details_start = len(_WORKUNIT_COLUMNS)
        for row in self.execute(f"{_SELECT_WORKUNITS} where id in {ids}"):
            workunit = Workunit(*row[:details_start])
            details = WorkunitDetails(*row[details_start:])
            jobs[workunit.id] = StoredJob(workunit, (), details, {})
        execution_start = len(_RESULT_COLUMNS)
        query = f"{_SELECT_RESULTS} where workunit in {ids} order by workunit, instance"
        for row in self.execute(query):
            identifier, *values = row[:execution_start]
            job = jobs[identifier]
            result = Result(identifier, job.workunit.name, *values)
            job.results += (result,)
            job.executions[result.instance] = Execution(*row[execution_start:])
        return [jobs[identifier] for identifier in workunits if identifier in jobs]

    def disregarded_counts(self, workunit: int) -> DisregardedCounts:
        """Return how many errors and results of a workunit don't count."""
        rows = self.execute("select errors, results from again where workunit = ?", (workunit,))
        return DisregardedCounts(*rows[0]) if rows else DisregardedCounts()

    def unsent_results(self, batch: int) -> list[QueueEntry]:
        """Return a queue entry for every unsent result."""
        rows = self.execute(
            "select -w.priority, case when r.instance < w.min_quorum then w.sequence "
            "else (select count(*) from workunit where batch = ?) end, "
            "w.sequence, r.instance, w.id from result r join workunit w "
            "on w.id = r.workunit where r.server_state = ? and w.batch = ?",
            (batch, int(ServerState.UNSENT), batch),
        )
        return [QueueEntry(*row) for row in rows]

    def _workunits_with_result(self, batch: int, condition: str, *values: int) -> list[int]:
        """Return the IDs of workunits *w* with a result *r* for which *condition* is true."""
        rows = self.execute(
            "select distinct w.id from workunit w join result r on r.workunit = w.id "
            f"where w.batch = ? and {condition} order by w.id",
            (batch, *values),
        )
        return [identifier for (identifier,) in rows]

    def workunits_in_progress(self, batch: int) -> list[int]:
        """Return the IDs of workunits with an instance in progress."""
        in_progress = int(ServerState.IN_PROGRESS)
        return self._workunits_with_result(batch, "r.server_state = ?", in_progress)

    def workunits_at_hosts(self, batch: int) -> list[int]:
        """Return the IDs of sent workunits that may still receive a result.

        This includes finished workunits with an instance that was never reported.
        """
        return self._workunits_with_result(
            batch, f"r.sent_time is not null and (r.received_time is null or ({IS_UNFINISHED}))"
        )

    def retried_workunits(self, batch: int) -> list[int]:
        """Return the IDs of workunits that survived a failed instance.

        An instance whose output disagrees with the others counts as failed.
        """
        has_failed = "(r.outcome not in (?, ?, ?) or r.validate_state in (?, ?))"
        disagrees = ValidateState.INVALID, ValidateState.INCONCLUSIVE
        values = map(int, (*_OUTCOMES_WITHOUT_ERROR, *disagrees))
        return self._workunits_with_result(batch, f"w.error_mask = 0 and {has_failed}", *values)

    def unfinished_workunits(self, batch: int) -> list[int]:
        """Return the IDs of workunits with neither a canonical result nor an error mask."""
        query = f"select id from workunit w where batch = ? and {IS_UNFINISHED} order by id"
        return [identifier for (identifier,) in self.execute(query, (batch,))]

    def assimilated_jobs(self, batch: int) -> list[tuple[int, bool]]:
        """Return the sequence of each assimilated job, and whether it has succeeded."""
        rows = self.execute(
            "select sequence, canonical_instance is not null from workunit "
            "where batch = ? and assimilate_state = ? order by sequence",
            (batch, int(AssimilateState.DONE)),
        )
        return [(sequence, bool(has_succeeded)) for sequence, has_succeeded in rows]

    def tally(self, batch: int) -> Tally:
        """Count the workunits of a batch, and the retries, as :func:`count_retries` does."""
        ((total, done, failed),) = self.execute(
            "select count(*), count(canonical_instance), "
            "coalesce(sum(canonical_instance is null and error_mask != 0), 0) "
            "from workunit where batch = ?",
            (batch,),
        )
        ((retries,),) = self.execute(
            "select coalesce(sum(max(0, made - min_quorum)), 0) from ("
            "select w.min_quorum, sum(r.outcome != ? and r.exit_status != ?) as made "
            "from result r join workunit w on w.id = r.workunit where w.batch = ? group by w.id)",
            (int(Outcome.DIDNT_NEED), EXIT_ABORTED_BY_PROJECT, batch),
        )
        return Tally(total, done, failed, retries)

    def find_job(self, name: str) -> StoredJob | None:
        """Return the job whose workunit has this *name*; None if there is none."""
        batch, _, sequence = name.partition("_")
        jobs = self.load_jobs([workunit_id(int(batch), int(sequence))])
        return jobs[0] if jobs else None

    def replaced_archives(self) -> dict[str, str]:
        """Return a map from the digest of each replaced code archive to its replacement."""
        return dict(self.execute("select called, runs from replaced"))

    def close(self) -> None:
        self._database.close()


def _read_only_mode(path: Path) -> str:
    """Return the mode in which SQLite can read a database, even if its directory is not writable.

    A reader normally creates a shared-memory file next to the database.  If it can't, and no
    write-ahead log exists, then nobody is writing, and the file can be opened as immutable.
    """
    if os.access(path.parent, os.W_OK) or os.path.exists(f"{path}-wal"):
        return "ro"
    return "ro&immutable=1"


def workunit_id(batch: int, sequence: int) -> int:
    """Return the ID of a batch's workunit: IDs of one batch are adjacent, in call order."""
    return (batch << _SEQUENCE_BITS) | sequence


def sequence_of(workunit: int) -> int:
    """Return the sequence number encoded in a workunit ID."""
    return workunit % (1 << _SEQUENCE_BITS)


def _workunit_values(job: StoredJob) -> list[object]:
    return _values(job.workunit, _WORKUNIT_COLUMNS) + _values(job.details, _DETAIL_COLUMNS)


def _result_values(job: StoredJob, result: Result) -> list[object]:
    execution = job.executions.get(result.instance) or Execution()
    return _values(result, _RESULT_COLUMNS) + _values(execution, _EXECUTION_COLUMNS)


def _values(row: object, columns: Sequence[str]) -> list[object]:
    return [getattr(row, column) for column in columns]


def count_retries(workunit: Workunit, results: Results) -> int:
    """Return how many instances were made beyond the quorum; withdrawn ones don't count.

    :meth:`Store.tally` does the same in SQL for a whole batch.
    """
    if len(results) <= workunit.min_quorum:
        return 0
    instance_count = sum(
        result.outcome != Outcome.DIDNT_NEED and result.exit_status != EXIT_ABORTED_BY_PROJECT
        for result in results
    )
    return max(0, instance_count - workunit.min_quorum)
