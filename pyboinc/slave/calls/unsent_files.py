"""Fails a call that looks for a file which exists on the user's computer but was not sent.

A call that treats such a file as optional would silently return another result.  The archive lists
the user's files by hash, so volunteers are not shown their names.
"""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager, suppress
from functools import wraps
from hashlib import sha256
from pathlib import Path
from types import FrameType, TracebackType
from typing import Any, Callable, Iterator

from pyboinc import file_events
from pyboinc.errors import SlaveError

from .portable_paths import relative_name

UNSENT_FILES_ATTACHMENT = "unsent files"
"""The attachment of a job with the hashes of files that are newer than its archive."""

_HASH_BYTES = 8
_AUDITED_LOOKUPS = file_events.OPEN, file_events.DATABASE, file_events.LIST
# These functions raise no audit event (see sys.addaudithook), so they are wrapped.  Wrapping
# ``os.stat`` alone is not enough: on some systems and versions, the others do not call it.
_OTHER_LOOKUPS = (
    (os, ("stat", "access")),
    (os.path, ("exists", "isfile", "isdir")),
    (Path, ("exists", "is_file", "is_dir")),
)


def hash_of_name(name: str) -> bytes:
    return sha256(name.encode("utf-8", "backslashreplace")).digest()[:_HASH_BYTES]


class UnsentFiles:
    """Detects lookups of files that the user has, but that were not sent with the job.

    *hashes* is the concatenated :func:`hash_of_name` of the user's files, whose names are relative
    to *directory*.
    """

    def __init__(self, hashes: bytes, directory: str) -> None:
        self._hashes = {
            hashes[start : start + _HASH_BYTES] for start in range(0, len(hashes), _HASH_BYTES)
        }
        self._directory = directory
        # The unsent files that the current call has looked for, each with the place where it did
        # so.
        self._missed: dict[str, TracebackType | None] = {}
        self._created: set[str] = set()

    def install(self) -> None:
        """Observe lookups from now on.

        Call this before the user's script is imported: after ``from os.path import exists``, the
        script would keep the function without its wrapper.
        """
        if not self._hashes:
            return
        file_events.add_hook(self._on_file_event, *_AUDITED_LOOKUPS)
        for owner, names in _OTHER_LOOKUPS:
            for name in names:
                setattr(owner, name, self._wrap_lookup(getattr(owner, name)))

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Raise ``SlaveError`` if the body looks for an unsent file, unless it then creates it."""
        self._missed.clear()
        yield
        for path, traceback in list(self._missed.items()):
            if path not in self._created and not os.path.lexists(path):
                name = relative_name(path, self._directory)
                raise SlaveError(
                    f"the call looked for {name}, which exists on your computer but was not sent: "
                    f"give the pool include=[{os.path.dirname(name) or name!r}]"
                ).with_traceback(traceback)

    def _wrap_lookup(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a wrapper of *function* that reports the path in its first argument."""

        @wraps(function)
        def observed(*arguments: Any, **keywords: Any) -> Any:
            if arguments and (path := file_events.path_of(arguments[0], keywords.get("dir_fd"))):
                self._on_lookup(path, creates=False)
            return function(*arguments, **keywords)

        # Sets such as os.supports_dir_fd list functions, so they must list the wrapper too.
        for name in ("dir_fd", "effective_ids", "fd", "follow_symlinks"):
            functions = getattr(os, "supports_" + name)
            if function in functions:
                functions.add(observed)
        return observed

    def _on_file_event(self, event: file_events.FileEvent) -> None:
        self._on_lookup(event.path, creates=bool(event.flags & os.O_CREAT))

    def _on_lookup(self, path: str, creates: bool) -> None:
        with suppress(ValueError):  # no usable path, or one on another drive
            if hash_of_name(relative_name(path, self._directory)) not in self._hashes:
                return
            if creates:
                self._created.add(path)
            elif path not in self._missed and not _exists(path):
                caller = _caller()
                # Ignore the import system, which looks for files while it searches sys.path.
                if not caller.f_code.co_filename.startswith("<frozen importlib"):
                    self._missed[path] = _traceback_to(caller)


def _caller() -> FrameType:
    """Return the innermost frame outside this module and ``file_events``."""
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__") in (__name__, file_events.__name__):
        frame = frame.f_back
    return frame


def _exists(path: str) -> bool:
    """Like ``os.path.lexists``, but sure not to call a wrapped function, which would recurse."""
    with suppress(OSError):
        os.lstat(path)
        return True
    return False


def _traceback_to(frame: FrameType | None) -> TracebackType | None:
    """Return a traceback from the call's function down to *frame*."""
    traceback = None
    while frame is not None and frame.f_globals.get("__package__") != __package__:
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
        frame = frame.f_back
    return traceback
