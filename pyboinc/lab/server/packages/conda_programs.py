"""Chooses the conda packages that each platform gets for the programs that an archive starts.

A package that the author has *named* is mandatory: a platform without it gets no jobs.  A package
that merely *owns* a program on the author's computer is not, since hosts may have that program
themselves, which each job checks.

The packages share one prefix, because one may be a plugin of another.  If that is impossible, as it
may be when they come from different environments, each gets its own.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from importlib import invalidate_caches
from pathlib import Path
from typing import TYPE_CHECKING

from pyboinc.errors import ConfigurationError, PyboincError
from pyboinc.lab.server.packages.platform_packages import PlatformPackages
from pyboinc.lab.server.packages.software import PackagePlan
from pyboinc.lab.server.packages.wheel_store import Wheel, WheelStore
from pyboinc.slave.archive import CondaPrefix
from pyboinc.slave.needed_programs import NeededPrograms
from pyboinc.utils.messages.formatting import format_size

if TYPE_CHECKING:
    from pyboinc.lab.server.packages.conda_channel import CondaChannel

CONDA_FORGE = "https://conda.anaconda.org/conda-forge"

_SUBDIRS = {"x86_64-pc-linux-gnu": "linux-64", "aarch64-unknown-linux-gnu": "linux-aarch64"}
"""conda's names for the platforms.  The first one that has a package decides on its version."""

_REUSE_SECONDS = 120.0
"""How long an answer is reused, so that a batch of many archives does not ask for each."""


@dataclass
class _CondaOffer:
    """What one platform gets, and the *errors* by specification."""

    prefixes: list[CondaPrefix] = field(default_factory=list)
    wheels: list[Wheel] = field(default_factory=list)
    pins: dict[str, str] = field(default_factory=dict)
    errors: dict[str, PyboincError] = field(default_factory=dict)
    expiry: float = 0.0


class CondaPrograms:
    """Fetches packages from the channel at *url* into the *store* of the lab in *lab*."""

    def __init__(self, lab: Path, store: WheelStore, url: str) -> None:
        self._lab = lab
        self._store = store
        self._url = url
        self._offers: dict[object, asyncio.Task[_CondaOffer]] = {}
        self._downloads: dict[NeededPrograms, str] = {}

    def describe_fetch(self, programs: NeededPrograms) -> list[str]:
        """Return what a master that needs these *programs* is waiting for."""
        return [self._downloads[programs]] if programs in self._downloads else _specs_of(programs)

    async def add(
        self, programs: NeededPrograms, plan: PackagePlan, platforms: Mapping[str, PlatformPackages]
    ) -> None:
        """Add the packages of *programs* to the *platforms*, in the versions of a batch's *plan*.

        The work continues if the caller is cancelled, and a later call waits for it.
        """
        specs = _specs_of(programs)
        pins = {spec: plan.pins[spec] for spec in specs if spec in plan.pins}
        for name in dict.fromkeys([*_SUBDIRS, *platforms]):
            platform = platforms.get(name)
            if not specs or platform is None or platform.obstacles:
                continue
            if obstacle := _installer_obstacle(name, platform, specs):
                offer = _CondaOffer(errors=dict.fromkeys(specs, ConfigurationError(obstacle)))
            else:
                offer = self._stored(programs, plan, name) or await self._ask(programs, pins, name)
            pins = pins | offer.pins
            _apply(offer, programs, platform)

    def _stored(self, programs: NeededPrograms, plan: PackagePlan, name: str) -> _CondaOffer | None:
        """Return what the batch already has for the platform *name*, which needs no channel."""
        for digest in plan.programs:
            if plan.programs_of(digest) != programs:
                continue
            prefixes = plan.prefixes_of(digest, name)
            specs = {spec for prefix in prefixes for spec in prefix.specs}
            packages = {package for prefix in prefixes for package in prefix.packages}
            if specs == set(_specs_of(programs)) and all(map(self._store.touch, packages)):
                files = plan.archives[digest][name]
                wheels = [Wheel(*file) for file in files if file[0] in packages]
                return _CondaOffer(list(prefixes), wheels)
        return None

    async def _ask(self, programs: NeededPrograms, pins: dict[str, str], name: str) -> _CondaOffer:
        self._offers = {key: task for key, task in self._offers.items() if _is_current(task)}
        key = programs, frozenset(pins.items()), name
        if key not in self._offers:
            self._offers[key] = asyncio.create_task(self._make_offer(programs, pins, name))
        return await asyncio.shield(self._offers[key])

    def forget_failures(self) -> None:
        """Let the next run try again, because somebody may remove the cause of a refusal."""
        for task in self._offers.values():
            if task.done() and _is_current(task) and task.result().errors:
                task.result().expiry = 0.0

    async def _make_offer(
        self, programs: NeededPrograms, pins: dict[str, str], name: str
    ) -> _CondaOffer:
        offer = _CondaOffer(pins=dict(pins))
        pending = [_specs_of(programs)]
        channel = None
        while pending:
            specs = pending.pop(0)
            try:
                channel = channel or self._open_channel(specs)
                await self._add_prefix(channel, offer, specs, programs, _SUBDIRS[name])
            except PyboincError as error:
                if len(specs) == 1:
                    offer.errors[specs[0]] = error
                else:
                    pending += _split(specs, programs)
        offer.expiry = time.monotonic() + _REUSE_SECONDS
        return offer

    async def _add_prefix(
        self,
        channel: CondaChannel,
        offer: _CondaOffer,
        specs: list[str],
        programs: NeededPrograms,
        subdir: str,
    ) -> None:
        solution = await channel.solve(specs, offer.pins, subdir)
        self._downloads[programs] = f"{solution} ({format_size(solution.size)})"
        try:
            wheels = await channel.fetch(solution)
        finally:
            self._downloads.pop(programs, None)
        prefix = CondaPrefix(
            description=str(solution),
            specs=tuple(specs),
            packages=tuple(wheel.digest for wheel in wheels),
            commands=await asyncio.to_thread(channel.commands, solution, wheels, programs.names),
            glibc=solution.glibc,
            is_required=any(spec in programs.named_packages for spec in specs),
        )
        offer.prefixes.append(prefix)
        offer.wheels += wheels
        offer.pins |= solution.pins

    def _open_channel(self, specs: Iterable[str]) -> CondaChannel:
        invalidate_caches()  # the extra may have been installed while the lab is running
        try:
            from pyboinc.lab.server.packages.conda_channel import CondaChannel
        except ImportError:
            raise ConfigurationError(
                f"the lab needs py-rattler to fetch {', '.join(specs)}: ask its administrator to "
                "install PyBOINC with the extra [conda]"
            ) from None
        return CondaChannel(self._url, self._lab, self._store)


def _is_current(task: asyncio.Task[_CondaOffer]) -> bool:
    if not task.done():
        return True
    return not task.exception() and time.monotonic() < task.result().expiry


def _specs_of(programs: NeededPrograms) -> list[str]:
    """Return the specifications; a named version replaces the one that the author has."""

    def package_of(spec: str) -> str:
        return re.split("[ =<>!~]", spec)[0].lower()

    named = set(map(package_of, programs.named_packages))
    owners = [spec for spec in programs.owner_packages if package_of(spec) not in named]
    return [*programs.named_packages, *owners]


def _split(specs: list[str], programs: NeededPrograms) -> list[list[str]]:
    """Return smaller groups of *specs*.  The named ones are the last to be separated."""
    named = [spec for spec in specs if spec in programs.named_packages]
    owners = [spec for spec in specs if spec not in named]
    return [named, owners] if named and owners else [[spec] for spec in specs]


def _installer_obstacle(name: str, platform: PlatformPackages, specs: list[str]) -> str:
    if name not in _SUBDIRS:
        return f"a lab can bring {', '.join(specs)} only to Linux"
    if not platform.supports_programs:
        return (
            f"the lab's app version is too old to install {', '.join(specs)}: ask its "
            "administrator to restart the lab, which builds a new one"
        )
    return ""


def _apply(offer: _CondaOffer, programs: NeededPrograms, platform: PlatformPackages) -> None:
    platform.prefixes = offer.prefixes
    platform.pins = offer.pins
    platform.wheels |= {wheel.digest: wheel for wheel in offer.wheels}
    for prefix in offer.prefixes:
        if prefix.is_required:
            platform.require_system(list(prefix.glibc), prefix.description)
    for spec, error in offer.errors.items():
        if spec in programs.named_packages:
            platform.obstacles.append(str(error))
            platform.program_errors.append(error)
        else:
            platform.omitted_programs.append(str(error))
