"""Notices when a call reads an environment variable that the user has set, but has not sent.

The call would silently use a default instead.  A value may be a secret, so no host gets it on
request.  If the user's own code reads the variable, the call fails at once.  Libraries read many
that do not affect results, so those are only reported.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from typing import Any, Iterator

from pyboinc.errors import SlaveError

from .unsent_files import hash_of_name, split_hashes

UNSENT_VARIABLES_ATTACHMENT = "unsent variables"
"""The attachment of a job with the hashes of those variables' names."""

_MAPPING_MODULES = (__name__, "os", "collections.abc", "_collections_abc", "posixpath", "ntpath")


class _CallStopped(BaseException):
    """Not an ``Exception``, which the call might catch."""


class UnsentVariables:
    """Watches for the variables with these *hashes*.  The user's code is below *root*."""

    def __init__(self, hashes: bytes, root: str) -> None:
        self._hashes = split_hashes(hashes) - set(map(hash_of_name, os.environ))
        self._root = root
        self._is_watching = False
        self._read_by_user = ""
        self.read_by_libraries: set[str] = set()

    def install(self) -> None:
        environ_class: Any = type(os.environ)
        get_item = environ_class.__getitem__

        def observed_get_item(environ: Any, name: Any) -> Any:
            try:
                return get_item(environ, name)
            except KeyError:
                self._on_unset(os.fsdecode(name))
                raise

        if self._hashes:
            environ_class.__getitem__ = observed_get_item

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the user's code in the ``with`` block reads such a variable."""
        self._read_by_user = ""
        self.read_by_libraries.clear()
        self._is_watching = True
        try:
            yield
        finally:
            self._is_watching = False
            if name := self._read_by_user:  # even if the call has caught the exception
                raise SlaveError(
                    f"the call reads the environment variable {name}, which is set on your "
                    f"computer but was not sent: give the pool send_env=[{name!r}]"
                ) from None

    def _on_unset(self, name: str) -> None:
        if not (self._is_watching and hash_of_name(name) in self._hashes):
            return
        if self._is_called_by_user():
            self._read_by_user = name
            raise _CallStopped
        self.read_by_libraries.add(name)

    def _is_called_by_user(self) -> bool:
        frame = sys._getframe()
        while frame.f_back and frame.f_globals.get("__name__") in _MAPPING_MODULES:
            frame = frame.f_back
        file = frame.f_globals.get("__file__")  # a notebook's code has none
        return file is None or str(file).startswith(self._root)
