"""Finds a backend by name: either a built-in one or one registered by an installed package.

Backends are imported only when opened, so that a run loads just the backend it uses.  A package
that was written for an earlier release of PyBOINC keeps working: its backend is given the methods
that have been added to the interface since.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pkgutil import resolve_name
from types import MethodType

from pyboinc.backends import Backend
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.jobdir import JobDirectory
from pyboinc.typed.spelling import nearest

Opener = Callable[[JobDirectory, Settings], Backend]


def _open_class(name: str, directory: JobDirectory, settings: Settings) -> Backend:
    opener: Opener = resolve_name(f"pyboinc.backends.{name}")
    return opener(directory, settings)


def _open_local(directory: JobDirectory, settings: Settings) -> Backend:
    # A served project gives its jobs to real BOINC clients, rather than to emulated hosts.
    name = "served:ServedBackend" if settings.is_served else "local:LocalBackend"
    return _open_class(name, directory, settings)


_BUILT_IN: dict[str, Opener] = {
    "boinc": partial(_open_class, "boinc.backend:BoincBackend"),
    "lab": partial(_open_class, "lab:LabBackend"),
    "local": _open_local,
    "simulated": partial(_open_class, "simulated:SimulatedBackend"),
}


def find_backend(name: str) -> Opener:
    """Return the function that opens the backend *name*; raises :class:`ConfigurationError`."""
    if name in _BUILT_IN:
        return _BUILT_IN[name]
    from importlib.metadata import entry_points  # slow to import

    installed = entry_points(group="pyboinc.backends")
    if name in installed.names:
        return partial(_open_third_party, installed[name].load())
    names = sorted({*_BUILT_IN, *installed.names})
    similar_name = nearest(name, names)
    hint = f"; did you mean {similar_name!r}?" if similar_name else ""
    raise ConfigurationError(f"there is no backend {name!r}{hint} (there is: {', '.join(names)})")


def _open_third_party(opener: Opener, directory: JobDirectory, settings: Settings) -> Backend:
    """Open a backend, and give it the optional features that it lacks, with their defaults."""
    backend = opener(directory, settings)
    stub = Backend.use_archives
    if hasattr(backend, "use_program") and getattr(type(backend), "use_archives", stub) is stub:
        vars(backend)["use_archives"] = partial(_call_use_program, backend.use_program, directory)
    for name, default in vars(Backend).items():
        if not name.startswith("_") and not hasattr(backend, name):
            setattr(backend, name, MethodType(default, backend) if callable(default) else default)
    return backend


def _call_use_program(
    use_program: Callable[[str, str], None], directory: JobDirectory, archives: Mapping[str, str]
) -> None:
    """Implement ``use_archives`` with its predecessor, which takes one archive for each script."""
    for script, digests in directory.spool.archives.items():
        current_digests = {archives.get(digest, digest) for digest in digests}
        if len(current_digests) == 1:
            use_program(script, *current_digests)
