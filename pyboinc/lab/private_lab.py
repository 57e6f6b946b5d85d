"""The process that a run with ``--ssh`` starts: a lab with one member, and its lent computers.

The lab's directory is in the user's cache, so that all scripts share its Python and its wheels, and
hosts know them all as one project.  Runs at the same time get different directories.  The batch
stays in the job directory, to which ``people/`` links, so the lab sees no other script's jobs.

:mod:`pyboinc.backends.ssh.lab_process` starts this process, and describes how the two talk.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import signal
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

from pyboinc.app_versions.runtimes import MIRROR_VARIABLE, PYTHON_VERSION
from pyboinc.backends.ssh.lab_process import LabEvent, LabOrder, LabWish
from pyboinc.errors import BackendError, ConfigurationError, PyboincError
from pyboinc.filesystem import disk
from pyboinc.filesystem.user_cache import user_cache
from pyboinc.jobdir import locks
from pyboinc.jobdir.paths import JobPaths, PrivateLabPaths
from pyboinc.lab.lab_server import Lab, LabOptions
from pyboinc.lab.software import APP
from pyboinc.lab.version_builder import VersionBuilder
from pyboinc.server.clients.lent_hosts import (
    NONE_USABLE,
    PATIENCE_SECONDS,
    Lending,
    LentHost,
)
from pyboinc.server.clients.project_login import ProjectLogin

_URL = "http://pyboinc.invalid/"
"""Clients reach the lab only through their proxy, so its URL need not change with its port."""

_MEMBER = "me"

_POLL_SECONDS = 0.1

_HANDOVER_SECONDS = 3.0
"""The lab of a script that has just ended frees its directory within this time."""

_STRAGGLER_SECONDS = 15.0
"""How long the run waits for further computers, whose cores decide how large its jobs are."""


def _emit(event: LabEvent, text: str = "") -> None:
    with suppress(OSError):  # the script has ended
        os.write(sys.stdout.fileno(), f"{event.line(text)}\n".encode())


def _report(text: str, is_trouble: bool) -> None:
    _emit(LabEvent.WARNING if is_trouble else LabEvent.NOTE, text)


def _usable_among(hosts: Sequence[LentHost]) -> list[LentHost]:
    for host in hosts:
        if host.task.done():
            host.task.result()  # raises what was not expected
    if usable := [host for host in hosts if not host.task.done()]:
        return usable
    raise BackendError(NONE_USABLE)


def choose_directory(paths: PrivateLabPaths, may_move: bool) -> Path:
    """Lock a lab's directory for as long as this process lives; prefer the one with the batch."""
    labs = user_cache() / "labs"
    disk.make_private_directory(labs)
    earlier = [labs / name.partition("+")[0] for name in disk.listing_if_any(paths.batches)]
    others = (labs / f"python{PYTHON_VERSION}-{number}" for number in count(1))
    choice = earlier[0] if earlier else next(others)
    deadline = time.monotonic() + _HANDOVER_SECONDS
    while locks.try_lock_exclusive(choice.with_name(f"{choice.name}.lock")) is None:
        if time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
        elif earlier and not may_move:
            raise BackendError("another run with --ssh is using this batch's server; try later")
        else:
            choice = next(others)
    return choice


def link_batch(lab: Path, project: str, paths: PrivateLabPaths, token: str) -> None:
    """Show the *lab* only the batch with this *token*, and delete the job directory's other copies.

    A copy that another lab has made is useless here.  The master sends its jobs again.
    """
    people = paths.batches / f"{lab.name}+{project}"
    for name in disk.listing_if_any(paths.batches):
        if name != people.name:
            disk.remove_tree(paths.batches / name)
    for name in disk.listing_if_any(people / _MEMBER):
        if name != token:
            disk.remove_tree(people / _MEMBER / name)
    disk.make_private_directory(people)
    disk.remove(lab / "people")
    (lab / "people").symlink_to(people)


class PrivateLab:
    """Carries out *order* for the batch with this *token*, until the process *parent* ends."""

    def __init__(self, order: LabOrder, token: str, parent: int) -> None:
        self._order = order
        self._parent = parent
        self._paths = JobPaths(Path(order.directory)).private_lab
        locks.wait_for_lock(self._paths.lock)  # an earlier run's lab may still be stopping
        disk.remove(self._paths.access)
        self._path = choose_directory(self._paths, may_move=bool(order.computers))
        disk.remove(self._path / "address")  # any port will do
        self._lab = Lab(self._path, LabOptions(public_url=_URL))
        link_batch(self._path, self._lab.project.name, self._paths, token)
        self._building = asyncio.Lock()
        self._unanswered = 0
        self._wants_computers = False
        self._released_at = math.inf
        self._is_stopped = False

    async def serve(self) -> None:
        lab = self._lab
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, self._stop)
        loop.add_reader(sys.stdin, self._read_wishes)
        project = f"{lab.project.name}/"
        key = lab.project.account_keys.current()
        login = ProjectLogin(_URL + project, key, lab.address.local_url + project)
        order = self._order
        lending = Lending(login, order.max_cores, order.debian_mirror, _report, self._build_for)
        try:
            async with lab.running() as polling:
                self._publish_access()
                await lab.batches.ready.wait()
                while self._is_needed(polling) and not self._wants_computers:
                    await self._answer_wishes()
                computers = order.computers if self._is_needed(polling) else []
                async with lending.of(computers, says_goodbye=False) as hosts:
                    await self._supervise(hosts, polling)
        finally:
            disk.remove(self._paths.access)

    def _publish_access(self) -> None:
        keys = self._lab.keys
        if keys.is_invited(_MEMBER):
            keys.withdraw(_MEMBER)
        access = json.dumps([self._lab.address.local_url, keys.invite(_MEMBER)])
        disk.publish(self._paths.access, access.encode(), private=True)

    def _stop(self) -> None:
        self._is_stopped = True

    def _read_wishes(self) -> None:
        data = os.read(sys.stdin.fileno(), 1 << 12)
        if not data:
            asyncio.get_running_loop().remove_reader(sys.stdin)
            self._stop()
        for wish in data.decode().split():
            self._released_at = time.monotonic() if wish == LabWish.RELEASE else math.inf
            self._unanswered += wish != LabWish.RELEASE
            self._wants_computers |= wish == LabWish.LEND

    async def _answer_wishes(self) -> None:
        if self._unanswered:
            self._unanswered -= 1
            _emit(LabEvent.READY)
        await asyncio.sleep(_POLL_SECONDS)

    def _is_needed(self, polling: asyncio.Task[None]) -> bool:
        if polling.done():
            polling.result()  # raises the lab's error
        is_idle = time.monotonic() > self._released_at + PATIENCE_SECONDS
        return os.getppid() == self._parent and not (self._is_stopped or is_idle)

    async def _supervise(self, hosts: Sequence[LentHost], polling: asyncio.Task[None]) -> None:
        deadline = math.inf
        while self._is_needed(polling):
            usable = _usable_among(hosts)
            working = [host for host in usable if host.has_worked]
            if working and all(host.has_logged_in for host in usable):  # no prompt is open
                deadline = min(deadline, time.monotonic() + _STRAGGLER_SECONDS)
            if working == usable or time.monotonic() > deadline:
                await self._lab.project.run(self._dismiss_others, usable)
                break
            await asyncio.sleep(_POLL_SECONDS)
        while self._is_needed(polling) and _usable_among(hosts):
            await self._answer_wishes()

    def _dismiss_others(self, usable: Sequence[LentHost]) -> None:
        """Resend the jobs that earlier runs have left on computers which this run does not have."""
        computers = self._lab.project.computers
        expected = {host.own_name for host in usable if not host.has_worked}
        for host in computers.all():
            if not (computers.presence(host).scheduler_contact or host.domain_name in expected):
                self._lab.scheduler.dismiss(host)
        # Another script's run may have dismissed one, while this batch was out of its sight.
        known = {host.name for host in computers.all()}
        for batch in self._lab.batches.hosted().values():
            for name in batch.project.held_results.holders() - known:
                batch.take_back_from(name)

    async def _build_for(self, lending: Lending, platform: str) -> None:
        async with self._building:
            builder = VersionBuilder(self._path, APP, PYTHON_VERSION)
            if platform in builder.current_platforms():
                return
            if error := (await asyncio.to_thread(builder.download_errors, [platform])).get(
                platform
            ):
                raise ConfigurationError(f"{error}; set {MIRROR_VARIABLE} to a mirror")
            lending.show(f"packing Python {PYTHON_VERSION} for your computers")
            await asyncio.to_thread(builder.build, sorted({platform, *builder.descriptions()}))
            await self._lab.project.run(self._lab.project.software.refresh)


def main(order: str, token: str, parent: str) -> None:
    # The terminal's signals are for the script.  This process and ssh still have to stop clients.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    try:
        asyncio.run(PrivateLab(LabOrder(*json.loads(order)), token, int(parent)).serve())
    except (PyboincError, OSError) as error:
        _emit(LabEvent.FAILED, str(error))


if __name__ == "__main__":
    main(*sys.argv[1:])
