"""Checks the documentation of the project model against the code and the recorded histories.

That documentation is docs/internals/project_model.md, the docstring of `pyboinc.jobs.project`, and
tests/data/README.md.

The *project model* is PyBOINC's implementation of BOINC's rules.  A *history* is what happened to
one job on a real BOINC server.  Each of its *steps* is an event, with the database rows after it.
"""

from __future__ import annotations

import re
import textwrap
from enum import IntEnum, IntFlag

import pytest
from fakes import recorded_histories
from source import DATA, ROOT, TESTS

from pyboinc.jobs import project
from pyboinc.jobs.project import states

DOCUMENT = (ROOT / "docs/internals/project_model.md").read_text()
HISTORIES_README = (DATA / "README.md").read_text()

BOINC_STATE_NUMBERS = {
    states.ServerState: "1 INACTIVE, 2 UNSENT, 4 IN_PROGRESS, 5 OVER",
    states.Outcome: "0 INIT, 1 SUCCESS, 2 COULDNT_SEND, 3 CLIENT_ERROR, 4 NO_REPLY, 5 DIDNT_NEED, "
    "6 VALIDATE_ERROR, 7 CLIENT_DETACHED",
    states.ClientState: "0 NEW, 1 FILES_DOWNLOADING, 2 FILES_DOWNLOADED, 3 COMPUTE_ERROR, "
    "4 FILES_UPLOADING, 5 FILES_UPLOADED, 6 ABORTED, 7 UPLOAD_FAILED",
    states.ValidateState: "0 INIT, 1 VALID, 2 INVALID, 3 NO_CHECK, 4 INCONCLUSIVE, 5 TOO_LATE",
    states.AssimilateState: "0 INIT, 1 READY, 2 DONE",
    states.FileDeleteState: "0 INIT, 1 READY, 2 DONE, 3 ERROR",
    states.ErrorMask: "1 COULDNT_SEND_RESULT, 2 TOO_MANY_ERROR_RESULTS, "
    "4 TOO_MANY_SUCCESS_RESULTS, 8 TOO_MANY_TOTAL_RESULTS, 16 CANCELLED, 32 NO_CANONICAL_RESULT",
}
"""The values that BOINC defines in db/boinc_db_types.h and lib/common_defs.h."""


@pytest.mark.parametrize("column", BOINC_STATE_NUMBERS, ids=lambda column: column.__name__)
def test_state_numbers_match_boinc(column: type[IntEnum] | type[IntFlag]) -> None:
    members = ", ".join(f"{member.value} {member.name}" for member in column)

    assert members == BOINC_STATE_NUMBERS[column]


def test_the_example_runs() -> None:
    (example,) = re.findall(r"(?:^    .*\n)+", project.__doc__ or "", flags=re.MULTILINE)
    names = dict(vars(project))

    exec(compile(textwrap.dedent(example), "pyboinc.jobs.project", "exec"), names)

    assert names["assimilations"][0].output == b"42"


def test_each_rule_has_tests_and_each_test_a_rule() -> None:
    """A test named ``test_rule_N_...`` belongs to rule N of the document."""
    documented = re.findall(r"^\*\*(\d+)\. ", DOCUMENT, flags=re.MULTILINE)
    source = "".join(path.read_text() for path in TESTS.glob("*/jobs/project/test_*.py"))
    tested = set(re.findall(r"^def test_rule_(\d+)", source, flags=re.MULTILINE))

    assert set(documented) == tested
    assert documented == [str(number) for number in range(1, len(documented) + 1)]


@pytest.mark.parametrize("name", recorded_histories.FILES)
def test_documented_history_counts_are_correct(name: str) -> None:
    histories = recorded_histories.histories(name)
    steps = sum(len(history["steps"]) for history in histories)

    assert f"{name}: {len(histories)} of {len(histories)} histories agree" in HISTORIES_README
    assert re.search(rf"\b{steps}\b", HISTORIES_README)


def test_every_event_of_a_history_is_described() -> None:
    for event in recorded_histories.EVENTS:
        assert f"`{event}`" in HISTORIES_README
