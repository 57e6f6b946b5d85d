"""Sums up, over all open batches of a lab, what a computer does besides running jobs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from pyboinc.jobs.backend_api.attempts import Phase
from pyboinc.lab.fair_share import BatchKey
from pyboinc.lab.hosted_batch import HostedBatch
from pyboinc.server.scheduler.host_faults import MAX_RECENT_OUTCOMES
from pyboinc.utils.messages.formatting import pluralize

_RECENT_SECONDS = 86400.0
_FAILURES_IN_A_ROW = 4


class RecentErrors(NamedTuple):
    """*errors* of a computer's last *jobs* have failed; the *latest* was in a job of *person*."""

    errors: int
    jobs: int
    latest: str
    person: str
    #: whether its latest jobs have all failed, apart from programs that fail everywhere
    is_failing: bool


def recent_errors(
    host: str, batches: Mapping[BatchKey, HostedBatch], now: float
) -> RecentErrors | None:
    outcomes = sorted(
        (time, error, key.person, batch.dispatcher.faults.fails_everywhere)
        for key, batch in batches.items()
        for time, error in batch.dispatcher.faults.recent_outcomes.get(host, ())
        if time > now - _RECENT_SECONDS
    )[-MAX_RECENT_OUTCOMES:]
    errors = [(error, person) for _, error, person, _ in outcomes if error]
    if not errors:
        return None
    telling = [error for _, error, _, is_everywhere in outcomes if not is_everywhere]
    is_failing = bool(telling) and all(telling[-_FAILURES_IN_A_ROW:])
    return RecentErrors(len(errors), len(outcomes), *errors[-1], is_failing)


def describe_transfers(host: str, batches: Iterable[HostedBatch]) -> list[str]:
    phases: Counter[str] = Counter()
    stalled = 0
    for batch in batches:
        if host in batch.project.held_results.holders():
            held = batch.project.held_results.in_progress_at(host)
            phases.update(job.executions[result.instance].phase for job, result in held)
            stalled += len(batch.dispatcher.explainer.stalled_uploads_of(host))
    texts = []
    if count := phases[Phase.SILENT]:
        texts.append(f"no news of {pluralize(count, 'job')}: offline, or pausing after an error")
    if count := phases[Phase.DOWNLOADING]:
        texts.append(f"downloading the files of {pluralize(count, 'job')}")
    if stalled:
        texts.append(
            f"{pluralize(stalled, 'computed output has', 'computed outputs have')} not arrived"
        )
    elif count := phases[Phase.UPLOADING]:
        texts.append(f"uploading {pluralize(count, 'output')}")
    return texts
