"""Finds a backend by name: either a built-in one or one registered by an installed package.

Backends are imported only when opened, so that a run loads just the backend it uses.  A package
that was written for an earlier release of PyBOINC keeps working: an adapter supplies the methods
that have been added to the interface since, and a package whose backend is named "lab" or "ssh"
takes precedence over the built-in backend of that name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pkgutil import resolve_name
from types import MethodType
from typing import TYPE_CHECKING, Any, cast

from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.jobs.backend_api import Backend
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.shipping.analysis.stdlib_shadowing import unshadowed_imports
from pyboinc.utils.parsing.spelling import nearest

if TYPE_CHECKING:
    from importlib.metadata import EntryPoints

Opener = Callable[[JobDirectory, Settings], Backend]
"""A function or class that creates the backend for a job directory."""

BUILT_IN_LAB = "pyboinc-lab"
"""The name that selects the built-in lab backend even if a package has one named "lab"."""

BUILT_IN_SSH = "pyboinc-ssh"

_LONG_NAMES = {"lab": BUILT_IN_LAB, "ssh": BUILT_IN_SSH}
"""The built-in backends that are selected by a setting of the same name."""


def _open_class(name: str, directory: JobDirectory, settings: Settings) -> Backend:
    with unshadowed_imports():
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
    "ssh": partial(_open_class, "ssh:SshBackend"),
}


def _installed_backends() -> EntryPoints:
    with unshadowed_imports():
        from importlib.metadata import entry_points  # slow to import

    return entry_points(group="pyboinc.backends")


def backend_name(settings: Settings) -> str:
    """Return the name by which :func:`find_backend` finds the backend that *settings* select."""
    name = settings.backend
    is_selected = name in _LONG_NAMES and getattr(settings, name)
    return _LONG_NAMES[name] if is_selected and name in _installed_backends().names else name


def find_backend(name: str) -> Opener:
    """Return the function that opens the backend *name*; raises :class:`ConfigurationError`."""
    if name in _BUILT_IN and name not in _LONG_NAMES:
        return _BUILT_IN[name]
    installed = _installed_backends()
    if name in installed.names:
        return partial(_open_third_party, installed[name].load())
    for short_name, long_name in _LONG_NAMES.items():
        if name in (short_name, long_name):
            return _BUILT_IN[short_name]
    names = sorted({*_BUILT_IN, *installed.names})
    similar_name = nearest(name, names)
    hint = f"; did you mean {similar_name!r}?" if similar_name else ""
    raise ConfigurationError(f"there is no backend {name!r}{hint} (there is: {', '.join(names)})")


class _Adapter:
    """Adds the attributes *additions* to *backend*, which may be frozen or have ``__slots__``."""

    def __init__(self, backend: Backend, additions: Mapping[str, object]) -> None:
        vars(self).update(additions)
        self._backend = backend

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)


def _open_third_party(opener: Opener, directory: JobDirectory, settings: Settings) -> Backend:
    """Open a backend, and supply the defaults of the optional features that it lacks."""
    backend = opener(directory, settings)
    additions = {
        name: MethodType(default, backend) if callable(default) else default
        for name, default in vars(Backend).items()
        if not name.startswith("_") and not hasattr(backend, name)
    }
    # A backend written for an older PyBOINC has `use_program` instead of `use_archives`.  It either
    # lacks `use_archives`, or inherits `Backend.use_archives`, which does nothing.
    stub = Backend.use_archives
    if hasattr(backend, "use_program") and getattr(type(backend), "use_archives", stub) is stub:
        additions["use_archives"] = partial(_call_use_program, backend.use_program, directory)
    if "longest_running" not in additions:
        with unshadowed_imports():
            from pyboinc.backends.long_jobs import LongJobWatch  # no built-in backend needs it

        watched = cast(Backend, _Adapter(backend, additions))
        additions["wait"] = LongJobWatch(directory, watched).wait
    return cast(Backend, _Adapter(backend, additions)) if additions else backend


def _call_use_program(
    use_program: Callable[[str, str], None], directory: JobDirectory, archives: Mapping[str, str]
) -> None:
    """Emulate ``use_archives`` for an older backend, which only has ``use_program``.

    Both switch unfinished jobs to an edited slave.  *archives* maps the digests of old archives to
    those of new ones.  ``use_program`` instead takes a slave's file name and a single digest, so a
    slave that has several current archives is left as it is.
    """
    for script, digests in directory.spool.archives.items():
        current_digests = {archives.get(digest, digest) for digest in digests}
        if len(current_digests) == 1:
            use_program(script, *current_digests)
