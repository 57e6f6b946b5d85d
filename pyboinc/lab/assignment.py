"""Decides which projects an office computer is told to work for, to finish, and to leave.

Each open batch has a BOINC project of its own.  :class:`FairShare` chooses among the batches; this
module turns its choice into the list of accounts that the computer's BOINC client is sent.
"""

from __future__ import annotations

import time

from pyboinc.lab.account_manager import ComputerRequest, ProjectAccount, Role
from pyboinc.lab.batch_manager import BatchManager
from pyboinc.lab.fair_share import FairShare


class ComputerAssigner:
    """Assigns computers to *batches*, and to *real_project* once none of those has work."""

    def __init__(self, batches: BatchManager, real_project: ProjectAccount | None) -> None:
        self._batches = batches
        self._real_project = real_project
        self._fair_share = FairShare()
        self.computers = self._fair_share.computers
        self._listed_urls: dict[str, list[str]] = {}
        """The projects in the last reply, by the computer's identity."""

    def assign(self, request: ComputerRequest) -> list[ProjectAccount]:
        """Record a computer's *request*, and return the accounts for the reply.

        A client stays attached to unlisted projects, which matters while the lab is starting.
        Projects listed earlier stay listed in case somebody removed them on the computer: a
        project only learns that its jobs are lost when the computer attaches again.
        """
        # After an outage, a client backs off for minutes unless it is told to contact projects.
        is_first_request = request.identity not in self.computers
        projects = self._batches.projects().values()
        authenticators = {project.url: project.volunteer_key for project in projects}
        chosen, fallback = self._choose_urls(request)
        computer = self.computers[request.identity]
        computer.name, computer.system = request.domain_name, request.system
        if self._real_project is not None:
            authenticators[self._real_project.url] = self._real_project.authenticator
            chosen = chosen or self._real_project.url
        wanted = {*request.projects, *self._listed_urls.get(request.identity, ()), chosen, fallback}
        urls = [url for url in authenticators if url in wanted]
        self._listed_urls[request.identity] = urls
        accounts = []
        for url in urls:
            role = _role_of(url, request, chosen, fallback)
            must_update = is_first_request or (url == chosen and url not in request.running)
            accounts.append(ProjectAccount(url, authenticators[url], role, must_update))
        retired = self._batches.retired_urls().intersection(request.projects) - set(authenticators)
        return accounts + [ProjectAccount(url, role=Role.DETACH) for url in retired]

    def _choose_urls(self, request: ComputerRequest) -> tuple[str | None, str | None]:
        projects = self._batches.projects()
        urls = {batch.program: project.url for batch, project in projects.items()}
        running = [program for program, url in urls.items() if url in request.running]
        waiting = [batch.program for batch in projects if batch.counts.queued]
        if not any(batch.counts.queued for batch in self._batches.open_batches()):
            # Only now may a computer ask for backups of other computers' jobs.
            waiting = [batch.program for batch in projects if batch.counts.running]
        now = time.time()
        chosen = self._fair_share.choose(request.identity, request.cores, running, waiting, now)
        fallback = self._fair_share.choose_fallback(chosen, waiting)
        return urls[chosen] if chosen else None, urls[fallback] if fallback else None


def _role_of(url: str, request: ComputerRequest, chosen: str | None, fallback: str | None) -> Role:
    if url == chosen:
        return Role.CHOSEN
    if url in request.with_jobs_left:
        # Once the chosen project runs, its jobs would keep these waiting indefinitely.
        return Role.FINISH_FIRST if chosen in request.running else Role.FINISH
    # A client ranks newly attached projects equally, so a fallback must wait until it has both.
    if url == fallback and chosen in request.projects and fallback in request.projects:
        return Role.FALLBACK
    return Role.FINISH
