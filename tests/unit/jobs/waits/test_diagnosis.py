"""Tests the reasons that are given for each kind of fact, and the words of each route."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest
from source import ROOT

from pyboinc.jobs.backend_api.waiting import WaitCause, WaitReason
from pyboinc.jobs.project.fit import HostComparison, HostProgram
from pyboinc.jobs.waits.announcer import WaitAnnouncer
from pyboinc.jobs.waits.diagnosis import diagnose
from pyboinc.jobs.waits.facts import (
    LENT_HOSTS,
    Candidate,
    HostState,
    OldestJob,
    Queue,
    ServerFault,
    WaitFacts,
)

FITS = HostComparison("ws1", {}, {})
LACKS_XTB = HostComparison("ws1", {"programs": {HostProgram("xtb", ())}}, {"programs": set()})
TOO_SMALL = HostComparison("ws1", {"cores": 2}, {"cores": 1})
ABSENT = HostState(name="ws2", silence=300, is_present=False, jobs={7})


def with_host(**state):
    host = HostState(**{"name": "ws1", "silence": 1, "is_present": True, **state})
    return WaitFacts(unfinished=2, hosts=[host])


def with_queue(candidate=(), host=(), **queue):
    facts = with_host(**dict(host))
    candidates = [Candidate(facts.hosts[0], **{"comparison": FITS, **dict(candidate)})]
    return replace(facts, queues=[Queue(jobs=2, candidates=candidates, **queue)])


def with_oldest_job(seconds, finished=5):
    return WaitFacts(unfinished=1, oldest_job=OldestJob("1_2", "ws1", seconds, finished, 100))


ROWS = [
    ("project", replace(with_host(), server_fault=ServerFault(2, "down"))),
    ("no_hosts", WaitFacts(unfinished=2, hosts=[])),
    ("allocation", WaitFacts(unfinished=2, hosts=[], awaits_allocations=True)),
    ("off", with_host(is_present=False)),
    ("host_off", WaitFacts(unfinished=2, hosts=[*with_host().hosts, ABSENT])),
    ("suspended", with_host(is_suspended=True)),
    ("gpu_suspended", with_host(is_gpu_suspended=True, gpu_jobs=1)),
    ("gpu_suspended", with_queue(host={"is_gpu_suspended": True}, needs_gpu=True)),
    ("host_fault", with_host(has_lost_gpu=True, gpu_jobs=1)),
    ("host_fault", with_queue({"fault": "its disk is full"})),
    ("host_fault", with_queue({"can_upload": False})),
    ("downloading", with_host(unstarted_jobs=1, is_downloading=True)),
    ("not_started", with_host(unstarted_jobs=1)),
    ("software", with_queue({"missing_software": "no Python"})),
    ("programs", with_queue({"comparison": LACKS_XTB})),
    ("quorum", with_queue(quorum=2)),
    ("quorum", with_queue({"is_excluded": True})),
    ("failed_everywhere", with_queue({"is_excluded": True}, has_only_failed=True)),
    ("other_members", with_queue(jobs_ahead="1 job is")),
    ("gpu_jobs", with_queue({"has_cores": False})),
    ("not_asking", with_queue()),
    ("busy", with_queue({"is_occupied": True})),
    ("server_disk", WaitFacts(unfinished=2, refused_uploads=1)),
    *(
        (cause, WaitFacts(unfinished=2, stalled_uploads={cause: ["job 1 on ws1"]}))
        for cause in ("upload_refused", "upload_interrupted", "upload_not_begun")
    ),
    ("long_job", with_oldest_job(1001)),
]


@pytest.mark.parametrize(("cause", "facts"), ROWS, ids=[cause for cause, _ in ROWS])
def test_reason_suits_a_user_without_root_and_cancels_nothing(cause, facts):
    (reason,) = diagnose(replace(facts, advice=LENT_HOSTS))
    assert reason.cause == cause
    assert not re.search(r"\blab\b|boinccmd|event log|BOINC's|sudo|cancel", reason.text)


def test_each_cause_has_a_row_and_is_documented():
    assert set(WaitCause) - {cause for cause, _ in ROWS} == {WaitCause.STOPPED}  # needs no facts
    page = (ROOT / "docs/command_line.md").read_text()
    assert [cause for cause in WaitCause if f"`{cause}`" not in page] == []


def with_absent_host(facts):
    return replace(facts, hosts=[*facts.hosts, replace(ABSENT, jobs=())])


@pytest.mark.parametrize(
    ("facts", "text"),
    [
        (with_queue({"comparison": TOO_SMALL}), "; the only host has 1; "),
        (with_absent_host(with_queue({"comparison": TOO_SMALL})), "only connected host has 1; "),
        (with_absent_host(with_queue({"comparison": LACKS_XTB})), "that no connected host has"),
        (with_absent_host(with_queue()), "the only connected host, ws1, is taking no work"),
        (with_absent_host(with_host(is_suspended=True)), "the only connected host, ws1, is"),
        (with_host(is_present=False), 'set to "no new tasks"'),
        (
            WaitFacts(unfinished=2, hosts=[], awaits_allocations=True, sbatch_error="it is full"),
            "2 jobs wait: no node is working yet; it is full",
        ),
    ],
)
def test_reason_says_what_is_known(facts, text):
    (reason,) = diagnose(facts)
    assert text in reason.text


@pytest.mark.parametrize(
    "facts",
    [
        with_oldest_job(999),
        with_oldest_job(9999, finished=0),
        with_queue({"has_asked": False}),
        WaitFacts(unfinished=2, hosts=[*with_host(jobs={7}).hosts, ABSENT]),
    ],
    ids=["not long", "nothing to compare with", "about to ask", "has a backup"],
)
def test_healthy_jobs_have_no_reason(facts):
    assert diagnose(facts) == []


def test_hosts_are_not_blamed_while_the_server_turns_them_away():
    fault = ServerFault(2, "down", turns_hosts_away=True)
    reasons = diagnose(replace(with_host(is_present=False), server_fault=fault))
    assert [reason.cause for reason in reasons] == ["project"]


def test_cause_is_announced_again_only_after_a_long_time_without_it():
    notes = []
    announcer = WaitAnnouncer(notes)
    off = [WaitReason("off", 1, "silent")]
    counts = []
    for now, reasons in (0, off), (10, off), (20, []), (30, off), (999, off), (1000, []):
        announcer.update(reasons, now)
        counts.append(len(notes))
    announcer.update(off, 2000)
    announcer.update(off, 2010)
    assert [*counts, len(notes)] == [0, 1, 1, 1, 1, 1, 2]
