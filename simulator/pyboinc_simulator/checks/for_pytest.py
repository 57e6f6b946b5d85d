"""The pytest plugin's interface to the simulator.  Reuses processes between simulations."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pyboinc import config
from pyboinc.config.readers import MAX_COUNT, Reader, whole_number
from pyboinc.config.table import BY_NAME
from pyboinc.errors import ConfigurationError
from pyboinc.typed.spelling import suggest_name
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.checks.options import SIMULATION_SETTINGS, Options, make_campaign
from pyboinc_simulator.checks.read_options import read_options
from pyboinc_simulator.checks.report_text import finding_lines
from pyboinc_simulator.checks.session import run_checks
from pyboinc_simulator.volunteers.availability import DAY

DEFAULT_HOSTS = 50

_OTHER_KEYWORDS = ("hosts", "master_crashes", "crash_at", "every_crash_point", "arguments")


@dataclass(frozen=True)
class Simulated:
    """The summary of a simulation in which the program behaved as it does without faults.

    ``stdout`` and ``exit_code`` are the program's.  ``days`` is virtual time.  ``jobs``, ``failed``
    and ``retries`` are counts.  ``killed_before`` lists the steps at which the program was killed.
    ``not_compared`` maps each item excluded from the comparison to the reason.  ``repeat`` is the
    command that reproduces the run.
    """

    stdout: str
    exit_code: int
    days: float
    jobs: int
    failed: int
    retries: int
    killed_before: tuple[str, ...]
    repeat: str
    not_compared: Mapping[str, str] = field(default_factory=dict)


class SimulationMismatch(AssertionError):
    """A program's output, files or exit code differed from those of its fault-free run."""


class Simulations:
    """A callable that simulates programs.  Call :meth:`close` when done."""

    def __init__(self) -> None:
        self._campaign: Campaign | None = None
        self._campaign_key: Hashable = None

    def __call__(
        self,
        program: Path,
        seed: int,
        *,
        hosts: int | str | Sequence[int | str] = DEFAULT_HOSTS,
        master_crashes: int = 0,
        crash_at: int | Sequence[int] = (),
        every_crash_point: bool = False,
        arguments: str | Sequence[object] = (),
        **settings: Any,
    ) -> Simulated:
        """Run ``pyboinc simulate``, with keywords in place of flags, and return the last run.

        Raises :class:`SimulationMismatch` if a run differs from the fault-free run.
        """
        flags = config.as_argv(_read_settings(settings))
        options = read_options(
            program,
            [str(word) for word in _as_list(arguments)],
            flags,
            hosts=[str(group) for group in _as_list(hosts) or [DEFAULT_HOSTS]],
            seed=_read("seed", BY_NAME["seed"].read, seed),
            master_crashes=_read("master_crashes", whole_number(0, MAX_COUNT), master_crashes),
            crash_at=tuple(
                _read("crash_at", whole_number(1, MAX_COUNT), step) for step in _as_list(crash_at)
            ),
            every_crash_point=every_crash_point,
        )
        report = run_checks(options, self._campaign_for(options))
        if report.failing:
            texts = ("\n".join(finding_lines(report, finding)) for finding in report.failing)
            raise SimulationMismatch("\n\n".join(texts))
        verdict = report.verdicts[-1]
        run = verdict.run
        return Simulated(
            stdout=run.last_exit.stdout,
            exit_code=run.last_exit.exit_code,
            days=run.time / DAY,
            jobs=len(run.calls),
            failed=len(run.failures),
            retries=run.retries,
            killed_before=tuple(run.kill_steps),
            repeat=options.command(verdict.case.flags()),
            not_compared=verdict.not_compared,
        )

    def _campaign_for(self, options: Options) -> Campaign:
        """Return the last campaign, or a new one if the program or its settings have changed."""
        files = sorted(
            (path, status.st_mtime_ns, status.st_size)
            for path, status in options.master_program.files()
        )
        settings = options.settings
        key = options.master_program, tuple(files), settings.workers, settings.isolation
        if self._campaign is None or key != self._campaign_key:
            self.close()
            self._campaign, self._campaign_key = make_campaign(options), key
        return self._campaign

    def close(self) -> None:
        if self._campaign is not None:
            self._campaign.close()
            self._campaign = None


def _read_settings(settings: dict[str, Any]) -> dict[str, Any]:
    for name in settings:
        if name not in SIMULATION_SETTINGS:
            possible = [*SIMULATION_SETTINGS, *_OTHER_KEYWORDS]
            raise ConfigurationError(
                f"{name!r} is not a setting of a simulation; {suggest_name(name, possible)}"
            )
    given = {name: value for name, value in settings.items() if value is not None}
    return {name: _read(name, BY_NAME[name].read, value) for name, value in given.items()}


def _read(name: str, reader: Reader, value: object) -> Any:
    try:
        return reader(value)
    except ValueError as error:
        raise ConfigurationError(f"{name}={value!r}: this {error}") from None


def _as_list(value: object) -> list[Any]:
    if value is None:
        return []
    return list(value) if isinstance(value, Iterable) and not isinstance(value, str) else [value]
