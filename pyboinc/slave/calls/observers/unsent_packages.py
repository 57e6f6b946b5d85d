"""Stops a call that imports a package which the user has installed, but which was not sent.

The call is then sent again with that package.  During a call, such a package looks installed until
it is imported: ``find_spec`` finds it, and ``importlib.metadata`` has its version and entry points.
A library that only asks therefore costs no download, and decides as on the user's computer.

Before the first call, a failed import could not be reported, so until then the package looks
absent.  If a library looks for it in that time, and the user's program has imported it, the job's
calls do not run.  Each reports the missing package instead.

Subprocesses and forks of the job do not see these packages.
"""

from __future__ import annotations

import json
import os
import re
import sys
import threading
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, PathFinder
from typing import Any, Container, Iterator, NamedTuple, Sequence

from pyboinc.errors import SlaveError
from pyboinc.slave.calls import DISTRIBUTIONS_FILE, CallStopped
from pyboinc.slave.files import read_bytes


class Listing(NamedTuple):
    """The list of the user's installed packages, which comes in the job's signed archive."""

    #: each distribution's name, version, top-level modules and entry points
    distributions: Sequence[tuple[str, str, Sequence[str], str]] = ()
    #: the modules that the archive's code imports, without which no host gets the job
    required: Sequence[str] = ()
    #: the modules that calls have missed before; a host that still lacks one cannot get it
    requested: Sequence[str] = ()

    @classmethod
    def of(cls, archive: str) -> Listing:
        try:
            return cls(*json.loads(read_bytes(os.path.join(archive, DISTRIBUTIONS_FILE))))
        except FileNotFoundError:
            return cls()


class UnsentPackages:
    """An import finder for the packages of *listing*.

    It is the last finder, so it is asked only for modules that this host lacks.

    *imported* has the modules that the submitting program has imported.
    """

    def __init__(self, listing: Listing, imported: Container[str]) -> None:
        self._imported = imported
        listed = {name for _, _, modules, _ in listing.distributions for name in modules}
        self._optional = listed.difference(listing.required)
        self._available = self._optional.difference(listing.requested)
        self._distributions = [
            (name, version, modules, entry_points)
            for name, version, modules, entry_points in listing.distributions
            if modules and self._available.issuperset(modules)
        ]
        self._process: int | None = None
        self._is_in_call = False
        self.missed: set[str] = set()

    def install(self) -> None:
        if self._available:
            self._process = os.getpid()
            sys.meta_path.append(self)

    def is_optional(self, module: str) -> bool:
        """Whether the host may have got *module* only because the user has it installed."""
        return module in self._optional

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the job has missed a package, before or in the block."""
        self._raise_if_missed()
        self._is_in_call = True
        try:
            yield
        except BaseException as error:
            # A dummy module from `missing_packages.py` raises this error without asking a finder.
            if isinstance(error, ModuleNotFoundError) and self._can_get(error.name or ""):
                self.missed.add(str(error.name))
            if not self.missed:
                raise
        finally:
            self._is_in_call = False
        self._raise_if_missed()  # even if the call has caught the exception

    def _raise_if_missed(self) -> None:
        if self.missed:
            raise SlaveError(f"its host lacks your package {', '.join(sorted(self.missed))}")

    def _can_get(self, module: str) -> bool:
        return module in self._available and self._process == os.getpid()

    # The protocols of a finder and a loader.

    def find_spec(self, name: str, path: object = None, target: object = None) -> Any:
        if not self._can_get(name):
            return None
        if self._is_in_call:
            loader: Any = self
            return ModuleSpec(name, loader, origin="not sent")
        if name in self._imported:
            self.missed.add(name)
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        self.missed.add(spec.name)
        if threading.current_thread() is threading.main_thread():
            raise CallStopped
        raise ModuleNotFoundError(f"No module named {spec.name!r}", name=spec.name)

    def exec_module(self, module: object) -> None:
        """Never called, but a loader must have it."""

    def find_distributions(self, context: Any = None) -> Iterator[Any]:
        """Show ``importlib.metadata`` the unsent distributions, but only during a call."""
        wanted = re.sub("[-_.]+", "-", getattr(context, "name", None) or "").lower()
        is_asked_by_call = self._is_in_call and self._process == os.getpid()
        if is_asked_by_call and getattr(context, "path", sys.path) == sys.path:
            for name, version, modules, entry_points in self._distributions:
                if wanted in ("", name) and not any(map(PathFinder.find_spec, modules)):
                    yield _distribution(name, version, entry_points)


def _distribution(name: str, version: str, entry_points: str) -> Any:
    from importlib.metadata import Distribution

    texts = {"METADATA": f"Name: {name}\nVersion: {version}\n", "entry_points.txt": entry_points}

    class UnsentDistribution(Distribution):
        def read_text(self, filename: str) -> str | None:
            return texts.get(filename)

        def locate_file(self, path: Any) -> Any:
            return path

    return UnsentDistribution()
