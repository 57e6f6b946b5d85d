"""Finds a backend by name: either a built-in one or one registered by an installed package.

Backends are imported only when opened, so that a run loads just the backend it uses.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from types import MethodType
from typing import Any

from pyboinc.backends import Backend
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import JobDirectory
from pyboinc.typed.spelling import nearest


def _open_local(directory: JobDirectory, settings: Settings) -> Backend:
    if settings.is_served:
        from pyboinc.backends.served import ServedBackend

        return ServedBackend(directory, settings)
    from pyboinc.backends.local import LocalBackend

    return LocalBackend(directory, settings)


def _open_simulated(directory: JobDirectory, settings: Settings) -> Backend:
    from pyboinc.backends.simulated import SimulatedBackend

    return SimulatedBackend(directory, settings)


def _open_boinc(directory: JobDirectory, settings: Settings) -> Backend:
    from pyboinc.backends.boinc.backend import BoincBackend

    return BoincBackend(directory, settings)


def _open_lab(directory: JobDirectory, settings: Settings) -> Backend:
    from pyboinc.backends.lab import LabBackend

    return LabBackend(directory, settings)


Opener = Callable[[JobDirectory, Settings], Backend]

_BUILT_IN: dict[str, Opener] = {
    "boinc": _open_boinc,
    "lab": _open_lab,
    "local": _open_local,
    "simulated": _open_simulated,
}


def find_backend(name: str) -> Opener:
    """Return the function that opens the backend *name*; raises :class:`ConfigurationError`."""
    if name in _BUILT_IN:
        return partial(_open_with_defaults, _BUILT_IN[name])
    from importlib.metadata import entry_points  # slow to import

    for entry in entry_points(group="pyboinc.backends", name=name):
        return partial(_open_with_defaults, entry.load())
    installed = (entry.name for entry in entry_points(group="pyboinc.backends"))
    names = sorted({*_BUILT_IN, *installed})
    similar_name = nearest(name, names)
    hint = f"; did you mean {similar_name!r}?" if similar_name else ""
    raise ConfigurationError(f"there is no backend {name!r}{hint} (there is: {', '.join(names)})")


def _open_with_defaults(opener: Opener, directory: JobDirectory, settings: Settings) -> Backend:
    """Open a backend, and fill in the attributes it lacks if it targets an older PyBOINC."""
    backend = opener(directory, settings)
    if Backend not in type(backend).__mro__:
        _add_missing_attributes(backend, directory)
    return backend


def _add_missing_attributes(backend: Any, directory: JobDirectory) -> None:
    """Give *backend* the defaults that it would inherit from :class:`Backend`."""
    if hasattr(backend, "use_program") and not hasattr(backend, "use_archives"):
        backend.use_archives = partial(_use_programs, backend, directory)
    for name, default in vars(Backend).items():
        if name.startswith("_") or hasattr(backend, name):
            continue
        setattr(backend, name, MethodType(default, backend) if callable(default) else default)


def _use_programs(backend: Any, directory: JobDirectory, archives: Mapping[str, str]) -> None:
    """Implement ``use_archives`` for an older backend that only has ``use_program``.

    That method takes a single code archive per slave, so slaves with several are skipped.
    """
    for slave, digests in directory.spool.archives.items():
        current_digests = {archives.get(digest, digest) for digest in digests}
        if len(current_digests) == 1:
            backend.use_program(slave, *current_digests)
