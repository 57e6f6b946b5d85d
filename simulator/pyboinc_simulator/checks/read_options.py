"""Builds :class:`Options` from flags or a test's keywords, and from the table ``[simulate]``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from pyboinc import config
from pyboinc.config import readers
from pyboinc.config.limits import TEN_YEARS
from pyboinc.config.settings_file import simulate_table
from pyboinc.errors import ConfigurationError
from pyboinc.faults.draws import new_seed
from pyboinc.parsing.quantities import SECONDS
from pyboinc_simulator.campaign.scenario import Scenario
from pyboinc_simulator.campaign.volunteers import Volunteers
from pyboinc_simulator.checks.options import Options
from pyboinc_simulator.checks.registry import read_names


def _read_checks(value: object) -> tuple[str, ...]:
    return read_names(map(str, value if isinstance(value, list | tuple) else [value]))


_READERS: dict[str, Callable[[object], Any]] = {
    "select": _read_checks,
    "ignore": _read_checks,
    "strict": readers.boolean,
    "time_budget": readers.positive_number(TEN_YEARS, SECONDS),
    "timeout": readers.positive_number(TEN_YEARS, SECONDS),
}
"""The keys of ``[simulate]``, each of which is also a flag."""


def read_options(
    program: Path, arguments: Sequence[str], flags: Sequence[str], **given: Any
) -> Options:
    """Return the options for *program* with its *arguments* and the settings in *flags*.

    *given* are further fields of :class:`Options`.  Those of ``[simulate]``, and ``scenario``, may
    be texts as the user wrote them.
    """
    directory = program.absolute().parent
    settings = config.load(directory, argv=flags)
    in_file, path = simulate_table(directory)
    values = {
        name: _read(name, value, f"{name} in [simulate] in {path}")
        for name, value in in_file.items()
    }
    if "select" in given:  # what is asked for by name is run, whatever the file ignores
        values.pop("ignore", None)
    for name, value in given.items():
        flag = f"--{name.replace('_', '-')}"
        values[name] = _read(name, value, flag) if name in _READERS else value
    if (scenario := given.get("scenario")) is not None:
        values["scenario"] = Scenario.parse(
            scenario if isinstance(scenario, str) else "; ".join(scenario)
        )
        values["select"] = _read_checks(given.get("select", ()))
    if values.get("every_crash_point") and (values.get("master_crashes") or values.get("crash_at")):
        raise ConfigurationError(
            "--every-crash-point kills the master once in each run; leave --master-crashes and "
            "--crash-at out"
        )
    if values.get("keep") is not None:
        values["keep"] = _make_directory(Path(values["keep"]))
    values.setdefault("hosts", (str(settings.hosts),))
    Volunteers(values["hosts"])  # raises now, and not after the other checks
    values.setdefault("seed", new_seed() if settings.seed is None else settings.seed)
    return Options(program, settings, flags=flags, arguments=tuple(arguments), **values)


def _read(name: str, value: object, source: str) -> Any:
    try:
        return _READERS[name](value)
    except ConfigurationError as error:
        raise ConfigurationError(f"{source}: {error}") from None
    except ValueError as error:
        raise ConfigurationError(f"{source}: {value!r} {error}") from None


def _make_directory(path: Path) -> Path:
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigurationError(
            f"--keep {path} cannot be made: {error.strerror}; name another directory"
        ) from None
    return path.absolute()
