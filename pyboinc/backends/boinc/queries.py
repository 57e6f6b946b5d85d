"""Reads and changes batches, workunits and results in the project's database.

A *job* is identified by its *sequence*, its number within the batch.  Reissuing a job creates a new
workunit that supersedes the old one.  An *instance* is a row of BOINC's ``result`` table: one run
of a workunit on one host.

Queries that may return a million rows are paginated.  The only query that runs every second looks
up a single row by ID.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from html import unescape
from typing import NamedTuple, TypeVar

from pyboinc.backends.boinc.database import Database, Row, as_text
from pyboinc.backends.boinc.permissions import user_name
from pyboinc.backends.boinc.workunit_names import JobName, parse_workunit, workunit_name
from pyboinc.errors import ConfigurationError
from pyboinc.project.states import (
    EXIT_ABORTED_BY_PROJECT,
    AssimilateState,
    ErrorMask,
    Outcome,
    ServerState,
    ValidateState,
)

PAGE_SIZE = 2000
"""The maximum number of workunits that one query reads or changes."""

FEEDER_SLOTS = 100
"""How many results BOINC's feeder offers at a time, unless config.xml overrides it."""

_MAX_CANCELLED_PER_SECOND = 100
"""Throttles cancellations, because the transitioner handles only about 300 workunits a second."""

INIT, IN_PROGRESS, COMPLETE, ABORTED, RETIRED = range(5)
"""The states of a batch (``html/inc/common_defs.inc``)."""

UNDECIDED = "canonical_resultid=0 and error_mask=0"
"""The SQL condition for workunits that have neither succeeded nor been given up."""

_FAILED = "canonical_resultid=0 and error_mask<>0"
_UNSENT, _RUNNING = int(ServerState.UNSENT), int(ServerState.IN_PROGRESS)
_FAILED_OUTCOMES = (
    Outcome.CLIENT_ERROR,
    Outcome.NO_REPLY,
    Outcome.VALIDATE_ERROR,
    Outcome.CLIENT_DETACHED,
)

_MAX_RANDOM = 2**31 - 1
"""The highest value of the column ``result.random``; the feeder offers such results last."""

_SELECT_STATE = "select state from batch where id=%s"
_RESULTS_OF_WORKUNIT = "select * from result r where r.workunitid=w.id and"

_MAX_MESSAGES_SEARCHED = 10_000
"""How many of the project's most recent trickle messages :meth:`Batch.last_trickle` searches."""

# A workunit's XML lists two files: first the archive with the user's code, then the input.
_ARCHIVE_COLUMN = "substring_index(substring_index(xml_doc, '</name>', 1), '<name>', -1)"
_INPUT_MD5_COLUMN = (
    "substring_index(substring_index(xml_doc, '<md5_cksum>', -1), '</md5_cksum>', 1)"
)
_WORKUNIT_COLUMNS = (
    f"id, name, canonical_resultid, error_mask, {_ARCHIVE_COLUMN}, {_INPUT_MD5_COLUMN}"
)


_Value = TypeVar("_Value")


@dataclass(frozen=True, slots=True)
class Workunit:
    """A workunit that PyBOINC has made for a job."""

    id: int
    #: the job's number within the batch
    sequence: int
    #: how many earlier workunits the same job had
    reissue_number: int
    succeeded: bool
    error_mask: int
    #: file name of the archive with the user's code; None if the project has purged the row
    archive: str | None = None
    input_md5: str | None = None

    @property
    def finished(self) -> bool:
        """Whether the job has succeeded or was given up."""
        return self.succeeded or self.error_mask != 0


class InstanceRow(NamedTuple):
    """An instance that was sent to a host: columns of the tables ``result`` and ``host``."""

    workunit_id: int
    name: str
    server_state: int
    outcome: int
    validate_state: int
    exit_status: int
    stderr: str | bytes
    host_id: int
    sent_time: int
    received_time: int
    elapsed_time: float
    host_name: str | None
    os_name: str | None
    has_output: int


class OutcomeCounts(NamedTuple):
    """The number of jobs in a batch, in total and by outcome."""

    total: int = 0
    done: int = 0
    failed: int = 0
    #: jobs that succeeded, but whose outputs have not been delivered yet
    arriving: int = 0


def split_into_pages(values: Sequence[_Value]) -> Iterator[Sequence[_Value]]:
    """Split *values* into parts that are short enough for one query."""
    for start in range(0, len(values), PAGE_SIZE):
        yield values[start : start + PAGE_SIZE]


def _tried_by_all_hosts(distinct_column: str) -> str:
    """Return an SQL condition: every active host has already had a result of the workunit ``w``.

    The condition takes the same timestamp as both of its parameters.  A host is active if it has
    contacted the project since that time.
    """
    host_column = "id" if distinct_column == "hostid" else "userid"
    active_hosts = (
        "select * from host h where h.rpc_time>%s "
        "and exists (select * from result a where a.hostid=h.id and a.appid=w.appid)"
    )
    return (
        f"exists ({_RESULTS_OF_WORKUNIT} r.hostid<>0) and exists ({active_hosts}) "
        f"and not exists ({active_hosts} and not exists "
        f"({_RESULTS_OF_WORKUNIT} r.{distinct_column}=h.{host_column}))"
    )


class BatchTable:
    """Finds and creates batches, and looks up the apps and accounts that they refer to."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def find(self, name: str) -> int | None:
        """Return the number of the batch called *name*, or None."""
        rows = self._database.select("select id from batch where name=%s order by id limit 1", name)
        return int(rows[0][0]) if rows else None

    def create(self, name: str, app: str, user: str | None, description: str) -> int:
        """Create a batch called *name* unless it exists, and return its number."""
        columns = {
            "user_id": self.owner_id(user),
            "create_time": int(time.time()),
            "name": name,
            "app_id": self.app_id(app),
            "state": INIT,
            "description": description.encode("utf-8", "replace").decode(),
        }
        # BOINC's columns have no defaults.  "insert ignore" makes a strict server fill in the
        # omitted columns and truncate an overlong description.
        self._database.change(
            f"insert ignore into batch ({', '.join(columns)}) "
            f"select {', '.join(['%s'] * len(columns))} "
            "from dual where not exists (select * from batch where name=%s)",
            *columns.values(),
            name,
        )
        number = self.find(name)
        assert number is not None
        return number

    def app_id(self, name: str) -> int:
        """Return the ID of the application called *name*."""
        rows = self._database.select("select id from app where name=%s", name)
        if not rows:
            raise ConfigurationError(
                f"the project has no application {name!r}; its owner types pyboinc setup, or name "
                "another one with --app"
            )
        return int(rows[0][0])

    def platforms(self, app: str) -> tuple[list[str], bool]:
        """Return the platforms that *app* has versions for, and whether one job may go to several.

        The administrator can prevent that with homogeneous redundancy or homogeneous app versions.
        """
        app_id = self.app_id(app)
        names = self._database.select(
            "select distinct p.name from app_version v join platform p on p.id=v.platformid "
            "where v.appid=%s and not v.deprecated",
            app_id,
        )
        homogeneous = self._database.select(
            "select homogeneous_redundancy or homogeneous_app_version from app where id=%s", app_id
        )
        return [as_text(name) for (name,) in names], not homogeneous[0][0]

    def owner_id(self, user: str | None) -> int:
        """Return the ID of the account for a new batch; *user* is the setting `batch_user`."""
        if user is None:
            return self.account_id(user_name(os.geteuid()))
        column = "id" if user.isdecimal() else "email_addr"
        rows = self._database.select(f"select id from user where {column}=%s", user)
        if not rows:
            raise ConfigurationError(
                f"the project has no user {user!r}; give the e-mail address or the number of one "
                "with --batch-user"
            )
        return int(rows[0][0])

    def account_id(self, login: str) -> int:
        """Return the ID of the BOINC account that matches the Unix user *login*, or 0.

        An account matches if its name, or the local part of its e-mail address, equals *login*.
        Anybody can register such an account, and a batch's owner can abort it and delete its
        outputs on the web pages.  So the account must also be the only match that is allowed to
        submit jobs.
        """
        rows = self._database.select(
            "select u.id from user u join user_submit s on s.user_id=u.id "
            "where u.name=%s or substring_index(u.email_addr, '@', 1)=%s limit 2",
            login,
            login,
        )
        return int(rows[0][0]) if len(rows) == 1 else 0


class Batch:
    """One batch in the database, and its workunits."""

    def __init__(self, database: Database, number: int) -> None:
        self._database = database
        self.number = number
        self.reissue_counts = self._read_reissue_counts()
        """Maps the sequence of each reissued job to the number of times it was reissued."""

    def state(self) -> int:
        """Return the state of the batch, or ``INIT`` if somebody has removed its row."""
        rows = self._database.select(_SELECT_STATE, self.number)
        return int(rows[0][0]) if rows else INIT

    def state_if_available(self) -> int | None:
        """Like :meth:`state`, but return None if the database is currently unavailable."""
        rows = self._database.select_if_available(_SELECT_STATE, self.number)
        if rows is None:
            return None
        return int(rows[0][0]) if rows else INIT

    def update(self, **columns: float) -> None:
        """Change columns in the row of the batch."""
        assignments = ", ".join(f"{name}=%s" for name in columns)
        query = f"update batch set {assignments} where id=%s"
        self._database.change(query, *columns.values(), self.number)

    # Names of workunits.

    def _read_reissue_counts(self) -> dict[int, int]:
        rows = self._database.select(
            "select name from workunit where batch=%s and name regexp '^pyb_[0-9]+_[0-9]+_[0-9]+$' "
            "order by id",
            self.number,
        )
        jobs = [parse_workunit(str(name)) for (name,) in rows]
        return {job.sequence: job.reissue_number for job in jobs if job is not None}

    def is_latest(self, job: Workunit | JobName) -> bool:
        """Return whether this is the newest workunit of its job."""
        return job.reissue_number == self.reissue_counts.get(job.sequence, 0)

    def workunit_names(self, sequence: int) -> list[str]:
        """Return the names of all workunits that were made for a job, the latest one last."""
        numbers = range(self.reissue_counts.get(sequence, 0) + 1)
        return [workunit_name(self.number, sequence, number) for number in numbers]

    def latest_names(self, sequences: Iterable[int]) -> list[str]:
        """Return the name of the latest workunit of each of these jobs."""
        return [self.workunit_names(sequence)[-1] for sequence in sequences]

    def superseded_names(self) -> list[str]:
        """Return the names of the workunits that were replaced by reissuing their jobs."""
        names = []
        for sequence in self.reissue_counts:
            names += self.workunit_names(sequence)[:-1]
        return names

    # Workunits.

    def read_pages(self, only_failed: bool = False) -> Iterator[list[Workunit]]:
        """Yield the workunits of the batch page by page, in the order in which they were made."""
        condition = f"and {_FAILED}" if only_failed else ""
        last_id = 0
        query = (
            f"select {_WORKUNIT_COLUMNS} from workunit where batch=%s and id>%s {condition} "
            f"order by id limit {PAGE_SIZE}"
        )
        while rows := self._database.select(query, self.number, last_id):
            last_id = int(rows[-1][0])
            yield self._parse_workunits(rows)

    def find_by_name(self, names: Sequence[str]) -> list[Workunit]:
        """Return the workunits that have one of these names."""
        return self._find_by("name", names)

    def find_by_id(self, workunit_ids: Sequence[int]) -> list[Workunit]:
        """Return the workunits that have one of these IDs."""
        return self._find_by("id", workunit_ids)

    def _find_by(self, column: str, values: Sequence[object]) -> list[Workunit]:
        query = f"select {_WORKUNIT_COLUMNS} from workunit where {column} in %s"
        workunits: list[Workunit] = []
        for page in split_into_pages(values):
            workunits += self._parse_workunits(self._database.select(query, list(page)))
        return workunits

    def _parse_workunits(self, rows: Iterable[Row]) -> list[Workunit]:
        workunits = []
        for workunit_id, name, canonical_result, error_mask, archive, input_md5 in rows:
            job = parse_workunit(str(name))
            if job is None or job.batch != self.number:
                continue
            workunit = Workunit(
                id=int(workunit_id),
                sequence=job.sequence,
                reissue_number=job.reissue_number,
                succeeded=bool(canonical_result),
                error_mask=int(error_mask),
                archive=as_text(archive),
                input_md5=as_text(input_md5),
            )
            workunits.append(workunit)
        return workunits

    def count_workunits(self) -> int:
        """Return how many workunits the batch has."""
        return self._database.count("workunit where batch=%s", self.number)

    def has_quorum(self) -> bool:
        """Return whether a job of the batch has a quorum above 1."""
        query = "select 1 from workunit where batch=%s and min_quorum>1 limit 1"
        return bool(self._database.select(query, self.number))

    def count_outcomes(self, is_aborted: bool, only_delivered: bool) -> OutcomeCounts:
        """Count the jobs by outcome, considering only the latest workunit of each.

        With *only_delivered*, an outcome counts only once the assimilator has delivered it.
        Failures in an aborted batch always count, because workunits that were never sent can take
        days to reach the assimilator.
        """
        if_delivered = f" and assimilate_state={AssimilateState.DONE:d}" if only_delivered else ""
        is_failed = _FAILED if is_aborted else _FAILED + if_delivered
        sums = (
            f"count(*), coalesce(sum(canonical_resultid<>0{if_delivered}), 0), "
            f"coalesce(sum({is_failed}), 0), coalesce(sum(canonical_resultid<>0), 0)"
        )
        rows = self._database.select(f"select {sums} from workunit where batch=%s", self.number)
        counts = [int(number) for number in rows[0]]
        # Subtract the superseded workunits, which belong to the batch too.
        for page in split_into_pages(self.superseded_names()):
            rows = self._database.select(f"select {sums} from workunit where name in %s", page)
            counts = [count - int(old) for count, old in zip(counts, rows[0], strict=True)]
        total, done, failed, succeeded = counts
        return OutcomeCounts(total, done, failed, arriving=succeeded - done)

    def count_running_and_retries(self) -> tuple[int, int]:
        """Return the number of jobs with a running instance, and the number of retries.

        Withdrawn instances don't count as retries: a cancelled job that is run after all may still
        succeed on its first try.
        """
        rows = self._database.select(
            "select coalesce(sum(is_running), 0), coalesce(sum(greatest(made-min_quorum, 0)), 0) "
            "from ("
            f"select w.min_quorum, max(r.server_state={_RUNNING}) as is_running, "
            f"sum(r.outcome<>{Outcome.DIDNT_NEED:d} "
            f"and r.exit_status<>{EXIT_ABORTED_BY_PROJECT}) as made "
            "from workunit w join result r on r.workunitid=w.id where w.batch=%s "
            "group by w.id, w.min_quorum) as jobs",
            self.number,
        )
        running, retries = rows[0]
        return int(running), int(retries)

    def unfinished_ids(self) -> list[int]:
        """Return the IDs of all undecided workunits, in ascending order."""
        rows = self._database.select(
            f"select id from workunit where batch=%s and {UNDECIDED} order by id", self.number
        )
        return [int(number) for (number,) in rows]

    def cancel(self, workunit_ids: Sequence[int], reason: ErrorMask = ErrorMask.CANCELLED) -> None:
        """Cancel the workunits that are still undecided, adding *reason* to their error masks.

        ``bin/cancel_jobs`` is similar, but makes the assimilator start a script for each workunit,
        which delays all other batches.  This method marks the workunits as assimilated instead,
        since the program that submitted them finds them by itself.

        A validator that read a row earlier may write the old error mask back minutes later.  It
        never writes the limits, so lowering ``max_total_results`` still prevents further instances.
        """
        for page in split_into_pages(workunit_ids):
            self._database.change(
                "update result "
                f"set server_state={ServerState.OVER:d}, outcome={Outcome.DIDNT_NEED:d} "
                f"where server_state<={_UNSENT} and workunitid in %s",
                list(page),
            )
            self._database.change(
                f"update workunit set error_mask=error_mask|{reason:d}, "
                f"transition_time=%s+id mod %s, assimilate_state={AssimilateState.DONE:d}, "
                "max_total_results="
                "(select count(*) from result r where r.workunitid=workunit.id) "
                f"where id in %s and {UNDECIDED}",
                int(time.time()),
                1 + len(workunit_ids) // _MAX_CANCELLED_PER_SECOND,
                list(page),
            )

    def wake_daemons(self) -> None:
        """Schedule aborted workunits for the daemons, which the project's web pages fail to do."""
        condition = "batch=%s and assimilate_state=0 and error_mask<>0"
        count = self._database.count(f"workunit where {condition}", self.number)
        self._database.change(
            "update workunit set transition_time=%s+id mod %s, "
            f"assimilate_state=if(canonical_resultid=0, {AssimilateState.DONE:d}, 0) "
            f"where {condition}",
            int(time.time()),
            1 + count // _MAX_CANCELLED_PER_SECOND,
            self.number,
        )

    def ids_tried_by_all_hosts(
        self, distinct_column: str, active_since: float, min_wait: float
    ) -> list[int]:
        """Return the IDs of undecided workunits with an unsent result that no host is eligible for.

        The results of a workunit must differ in *distinct_column* (``hostid`` or ``userid``), so a
        workunit is stuck once every host has tried it.  A host counts only if it has contacted the
        project after *active_since* and has run this app before, since other hosts may have no app
        version.  The result must be *min_wait* seconds old, to give new hosts time to join.
        """
        rows = self._database.select(
            "select w.id from workunit w "
            "where w.batch=%s and w.canonical_resultid=0 and w.error_mask=0 "
            f"and not exists ({_RESULTS_OF_WORKUNIT} r.server_state={_RUNNING}) "
            f"and exists ({_RESULTS_OF_WORKUNIT} r.server_state={_UNSENT} and r.create_time<%s) "
            f"and {_tried_by_all_hosts(distinct_column)}",
            self.number,
            int(time.time() - min_wait),
            int(active_since),
            int(active_since),
        )
        return [int(number) for (number,) in rows]

    def offer_tried_results_last(self, app: str, distinct_column: str, active_since: float) -> None:
        """Move results of *app* that no host is eligible for to the back of the feeder's queue.

        This covers all batches.  The feeder reads twice as many results as it has slots, in
        ascending order of ``random``; if all of them are stuck, no job is sent at all.  See
        :meth:`ids_tried_by_all_hosts` for the arguments.
        """
        if self._database.count(f"result where server_state={_UNSENT}") <= FEEDER_SLOTS:
            return
        rows = self._database.select(
            "select u.id from result u join workunit w on w.id=u.workunitid "
            f"where u.server_state={_UNSENT} and u.random<%s "
            "and w.appid=(select id from app where name=%s) "
            f"and {_tried_by_all_hosts(distinct_column)}",
            _MAX_RANDOM,
            app,
            int(active_since),
            int(active_since),
        )
        for page in split_into_pages([result_id for (result_id,) in rows]):
            self._database.change(
                f"update result set random={_MAX_RANDOM} where id in %s", list(page)
            )

    def sent_instances(self, workunit_ids: Sequence[int]) -> list[InstanceRow]:
        """Return the instances of these workunits that were sent to hosts."""
        return self._select_instances("r.workunitid in %s", workunit_ids)

    def _select_instances(self, condition: str, ids: Sequence[int]) -> list[InstanceRow]:
        if not ids:
            return []
        rows = self._database.select(
            "select r.workunitid, r.name, r.server_state, r.outcome, r.validate_state, "
            "r.exit_status, r.stderr_out, r.hostid, r.sent_time, r.received_time, r.elapsed_time, "
            "h.domain_name, h.os_name, r.xml_doc_out<>'' "
            "from result r left join host h on h.id=r.hostid "
            f"where r.server_state>={_RUNNING} and r.hostid<>0 and {condition} order by r.id",
            list(ids),
        )
        return [InstanceRow(*row) for row in rows]

    def latest_failed_instances(self, limit: int) -> list[InstanceRow]:
        """Return the *limit* newest failed instances, excluding withdrawn ones."""
        rows = self._database.select(
            f"select id from result where batch=%s and (outcome={Outcome.CLIENT_ERROR:d} "
            f"or outcome={Outcome.VALIDATE_ERROR:d} and xml_doc_out='') "  # nothing was uploaded
            f"and exit_status<>{EXIT_ABORTED_BY_PROJECT} order by id desc limit %s",
            self.number,
            limit,
        )
        return self._select_instances("r.id in %s", [result_id for (result_id,) in rows])

    def last_trickle(self) -> tuple[str, float, str] | None:
        """Return the batch's latest trickle-up message as (result name, time, text), or None.

        Only the latest rows of the table are searched, because it has no index for the batch.
        """
        rows = self._database.select(
            "select xml from msg_from_host where id>(select coalesce(max(id), 0) from "
            f"msg_from_host)-{_MAX_MESSAGES_SEARCHED} and xml like %s order by id desc limit 1",
            f"%<result\\_name>pyb\\_{self.number}\\_%",
        )
        if not rows:
            return None
        match = re.search(
            r"<result_name>pyb_(.*?)</result_name>\s*<time>([0-9]+)</time>(.*)",
            as_text(rows[0][0]),
            re.DOTALL,
        )
        if match is None:
            return None
        result_name, sent_time, text = match.groups()
        return result_name, float(sent_time), unescape(text.strip())

    def jobs_with_failed_instances(self) -> list[int]:
        """Return the jobs that were not given up, but have a failed or an inconclusive result."""
        rows = self._database.select(
            "select distinct w.name from workunit w join result r on r.workunitid=w.id "
            "where w.batch=%s and w.error_mask=0 "
            f"and (r.outcome in %s or r.validate_state={ValidateState.INCONCLUSIVE:d})",
            self.number,
            [int(outcome) for outcome in _FAILED_OUTCOMES],
        )
        jobs = [parse_workunit(str(name)) for (name,) in rows]
        return sorted({job.sequence for job in jobs if job is not None})

    def output_file_name(self, workunit: Workunit) -> str | None:
        """Return the file name of the workunit's output, or None if it has not succeeded."""
        rows = self._database.select(
            "select r.xml_doc_in from workunit w join result r on r.id=w.canonical_resultid "
            "where w.id=%s",
            workunit.id,
        )
        if not rows:
            return None
        _, _, rest = as_text(rows[0][0]).partition("<name>")
        name, _, _ = rest.partition("</name>")
        return name.strip() or None
