"""The rows of a BOINC project's database: what a workunit and its results can be.

A *workunit* is a job.  A *result* is one instance of it: one host's turn at doing it.  A project
decides everything from these rows and the time, and everything that it does changes these rows.
The numbers of the enumerations are BOINC's own (``db/boinc_db_types.h``, ``lib/common_defs.h``), so
a row of a real project's database means the same here.  It may have plain integers, because the
rules compare with ``==``.

The rows are plain records.  No rule changes a row that it is given: it makes a copy.  So a caller
sees by identity (``old is new``) which rows have to be written back.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, IntFlag
from math import inf
from operator import attrgetter
from typing import TypeAlias

from pyboinc.errors import PyboincError

#: The transition time of a workunit for which nothing is due.  BOINC writes INT_MAX, which is also
#: a moment in January 2038, and so can not stand for "never" in a model that may be used after
#: that.
NEVER = inf

#: What stands for the content of a result's output: its bytes, or a digest of them.
Output: TypeAlias = Hashable


class ServerState(IntEnum):
    """How far the server is with a result."""

    INACTIVE = 1
    UNSENT = 2
    IN_PROGRESS = 4
    OVER = 5


class Outcome(IntEnum):
    """How a result ended; INIT until it has."""

    INIT = 0
    SUCCESS = 1
    COULDNT_SEND = 2
    CLIENT_ERROR = 3
    NO_REPLY = 4
    DIDNT_NEED = 5
    VALIDATE_ERROR = 6
    CLIENT_DETACHED = 7


class ClientState(IntEnum):
    """How far the client said it was when it reported."""

    NEW = 0
    FILES_DOWNLOADING = 1
    FILES_DOWNLOADED = 2
    COMPUTE_ERROR = 3
    FILES_UPLOADING = 4
    FILES_UPLOADED = 5
    ABORTED = 6
    UPLOAD_FAILED = 7


class ValidateState(IntEnum):
    """What the validator, or the transitioner in its place, made of an output."""

    INIT = 0
    VALID = 1
    INVALID = 2
    NO_CHECK = 3
    INCONCLUSIVE = 4
    TOO_LATE = 5


NOT_YET_JUDGED = (ValidateState.INIT, ValidateState.INCONCLUSIVE)
"""The states of an output that the validator has yet to judge."""


class AssimilateState(IntEnum):
    """Whether the workunit has been handed to its owner."""

    INIT = 0
    READY = 1
    DONE = 2


class FileDeleteState(IntEnum):
    """Whether the files of a workunit (inputs) or a result (outputs) are still there."""

    INIT = 0
    READY = 1
    DONE = 2
    ERROR = 3


class ErrorMask(IntFlag):
    """Why a workunit was given up; several reasons may hold at once."""

    NONE = 0
    COULDNT_SEND_RESULT = 1
    TOO_MANY_ERROR_RESULTS = 2
    TOO_MANY_SUCCESS_RESULTS = 4
    TOO_MANY_TOTAL_RESULTS = 8
    CANCELLED = 16
    NO_CANONICAL_RESULT = 32


OUTCOME_TEXTS = {
    Outcome.INIT: "in progress",
    Outcome.SUCCESS: "success",
    Outcome.COULDNT_SEND: "could not be sent",
    Outcome.CLIENT_ERROR: "client error",
    Outcome.NO_REPLY: "no reply",
    Outcome.DIDNT_NEED: "not needed",
    Outcome.VALIDATE_ERROR: "validate error",
    Outcome.CLIENT_DETACHED: "client detached",
}
"""What people are told of the outcome of a result."""


def describe_outcome(outcome: int, validate_state: int) -> str:
    """Return what people are told of a result's *outcome*, and of what the validator found."""
    if outcome == Outcome.SUCCESS and validate_state == ValidateState.INVALID:
        return "outvoted"
    if outcome == Outcome.SUCCESS and validate_state in (
        ValidateState.INCONCLUSIVE,
        ValidateState.NO_CHECK,
    ):
        return "inconclusive"
    return OUTCOME_TEXTS[Outcome(outcome)] if outcome in OUTCOME_TEXTS else f"outcome {outcome}"


REASONS_OF_ERRORS = {
    ErrorMask.COULDNT_SEND_RESULT: "no host is left that has not tried it",
    ErrorMask.TOO_MANY_ERROR_RESULTS: "too many errors",
    ErrorMask.TOO_MANY_SUCCESS_RESULTS: "too many results without consensus",
    ErrorMask.TOO_MANY_TOTAL_RESULTS: "too many total results",
    ErrorMask.CANCELLED: "cancelled",
    ErrorMask.NO_CANONICAL_RESULT: "no canonical result",
}
"""What people are told of each bit of a workunit's error mask."""

#: Exit statuses that BOINC treats specially (``lib/error_numbers.h``).
EXIT_ABORTED_BY_PROJECT = 202
EXIT_ABORTED_VIA_GUI = 203


@dataclass(slots=True)
class Workunit:
    """One job: its limits as given by the scientist, and how far the project is with it.

    ``delay_bound`` is in seconds, ``transition_time`` in the seconds of the caller's clock
    (the transitioner is due from then on; :data:`NEVER` if nothing is awaited), and
    ``canonical_instance`` is the number of the result that was chosen as the right one.
    """

    id: int
    name: str
    batch: int = 0
    priority: int = 0
    delay_bound: float = 604800.0
    min_quorum: int = 1
    target_nresults: int = 1
    max_error_results: int = 1
    max_total_results: int = 1
    max_success_results: int = 1
    need_validate: bool = False
    canonical_instance: int | None = None
    transition_time: float = NEVER
    error_mask: ErrorMask = ErrorMask.NONE
    assimilate_state: AssimilateState = AssimilateState.INIT
    file_delete_state: FileDeleteState = FileDeleteState.INIT

    @property
    def succeeded(self) -> bool:
        """Whether there is a canonical result; test this first, a mask may stand beside it."""
        return self.canonical_instance is not None

    @property
    def finished(self) -> bool:
        """Whether the job has been decided, for good or ill (running instances may go on)."""
        return self.canonical_instance is not None or self.error_mask != 0

    @property
    def delivered(self) -> bool:
        """Whether the assimilator has handed over what was decided."""
        return self.assimilate_state == AssimilateState.DONE

    def copy(self) -> Workunit:
        """Return an equal row that may be changed."""
        return Workunit(*workunit_columns(self))


@dataclass(slots=True)
class Result:
    """One instance of a workunit: where it went, what came back, what was made of it.

    Times are in seconds, None if it has not happened.  ``output`` is None when the host
    uploaded nothing, and again when the file deleter has removed the file.
    """

    workunit: int
    workunit_name: str
    instance: int
    server_state: ServerState = ServerState.UNSENT
    outcome: Outcome = Outcome.INIT
    client_state: ClientState = ClientState.NEW
    validate_state: ValidateState = ValidateState.INIT
    exit_status: int = 0
    host: str | None = None
    sent_time: float | None = None
    report_deadline: float = NEVER
    received_time: float | None = None
    file_delete_state: FileDeleteState = FileDeleteState.INIT
    output: Output = None
    credited: bool = False

    @property
    def name(self) -> str:
        """The name of the result on the wire and in file names: ``<workunit>_<instance>``."""
        return f"{self.workunit_name}_{self.instance}"

    @property
    def reported(self) -> bool:
        """Whether the server has closed it at a host's word (a report, or a detach)."""
        return self.received_time is not None

    @property
    def is_error(self) -> bool:
        """Whether it counts against ``max_error_results``.

        A time-out does not, and neither does a volunteer's abort: the job is not to blame for them.
        """
        if self.outcome == Outcome.CLIENT_ERROR:
            return self.exit_status != EXIT_ABORTED_VIA_GUI
        return self.outcome == Outcome.VALIDATE_ERROR

    def as_not_needed(self) -> Result:
        """Return this unsent result as one that will never be sent."""
        return replace(self, server_state=ServerState.OVER, outcome=Outcome.DIDNT_NEED)

    def copy(self) -> Result:
        """Return an equal row that may be changed."""
        return Result(*result_columns(self))


# Return the values of a row, in the order of its fields.
workunit_columns = attrgetter(*Workunit.__slots__)
result_columns = attrgetter(*Result.__slots__)

#: The results of one workunit, in the order of their numbers.
Results: TypeAlias = tuple[Result, ...]


def find_index(workunit: Workunit, results: Sequence[Result], instance: int) -> int:
    """Return the index of *instance* among *results*.

    Raises :class:`PyboincError` if there is no such row.
    """
    for index, result in enumerate(results):
        if result.instance == instance:
            return index
    raise PyboincError(
        f"workunit {workunit.name}: there is no result {workunit.name}_{instance} among its "
        f"{len(results)} rows; the project's database has lost rows or mixed up workunits"
    )


def changed(before: Sequence[Result], after: Sequence[Result]) -> list[Result]:
    """Return the rows of *after* that are new or other than before: those to be written."""
    return [row for row in after if not any(row is old for old in before)]
