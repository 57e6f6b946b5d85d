"""Inspects the call stack to find out who asked for a file, directory or environment variable.

PyBOINC records what the user's code reads, so that it can detect stale results.  Reads that Python,
PyBOINC or a package makes for its own purposes must not be recorded.

A *request* is one such access, as by ``open()`` or ``os.stat()``.  The stack is walked outward from
it.  Standard library frames come first, and their names reveal the purpose of the request.  The
next frame is the caller: the user's program, or a third-party package that it called.  A request is
attributed to nobody if the caller is PyBOINC, Python's import system, or a third-party package that
is being imported.  What the user's own module reads while it is being imported does count.

Every local job imports this module, so it imports only what jobs load anyway.
"""

from __future__ import annotations

import os
import sys
from enum import Enum, auto
from types import FrameType

from pyboinc import file_events
from pyboinc.worker.reads.read_kinds import ReadKind

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from collections.abc import Callable

LOOKUPS = file_events.LIST, file_events.MATCH, file_events.STAT
"""The operations that learn about files without opening them."""

_OBSERVER_MODULES = (
    "pyboinc.reuse.",
    "pyboinc.file_events",
    "pyboinc.process_hooks",
    "pyboinc.worker.reads.read_recorder",
    __name__,
)
"""The modules that are on the stack because they observe a request, not because they made it."""

_IMPORT_MODULES = ("importlib._bootstrap", "_frozen_importlib")

_METADATA_BACKPORT = "importlib_metadata"
"""Dask, among others, installs it.  It then takes over the searches of ``importlib.metadata``."""

_INTERMEDIATE_MODULES = frozenset(
    ["os", "posixpath", "genericpath", "pathlib", "collections", "string", "configparser"]
)
"""Standard library modules that merely act on behalf of their caller."""

_QUOTING_MODULES = ("warnings", "_py_warnings", "traceback")

_EXISTENCE_TESTS = {"exists", "isfile", "isdir", "is_file", "is_dir", "makedirs", "mkdir"}
"""Functions that call ``stat`` only to learn whether a path exists."""


class Requester(Enum):
    """On whose behalf a request was made: the user's program, a package, or neither."""

    PROGRAM = auto()
    PACKAGE = auto()
    NOBODY = auto()


class CallOrigin:
    """Where a request for a file, directory or environment variable came from.

    *library_frames* are the standard library frames that the request went through, innermost first.
    *caller* is who called the outermost of them.  *caller_is_importer* is true if that was the
    import system.  Then either there are no library frames, and the import system itself is asking
    (:attr:`is_import`), or it has run standard library code, such as a module that it is importing.
    """

    def __init__(
        self,
        caller: Requester,
        library_frames: list[tuple[str, str]],
        caller_is_importer: bool = False,
    ) -> None:
        self.caller = caller
        self.library_frames = library_frames  # (top-level module, function)
        self.caller_is_importer = caller_is_importer

    @property
    def attributed_to(self) -> Requester:
        """The caller, or nobody if a standard module such as tempfile acted for itself."""
        is_forwarded = all(module in _INTERMEDIATE_MODULES for module, _ in self.library_frames)
        return self.caller if is_forwarded else Requester.NOBODY

    @property
    def is_existence_test(self) -> bool:
        return any(function in _EXISTENCE_TESTS for _, function in self.library_frames)

    @property
    def is_search(self) -> bool:
        """Whether a directory is being listed only to find a module or to match a glob pattern."""
        if not self.library_frames:
            return self.caller_is_importer
        module, function = self.library_frames[0]
        is_glob = module in ("glob", "pathlib") and function != "iterdir"
        # importlib lists directories to find installed distributions.
        return is_glob or module == "importlib"

    @property
    def is_quoting(self) -> bool:
        """Whether source code is being read only to show a line of it in a message."""
        return any(module in _QUOTING_MODULES for module, _ in self.library_frames)

    @property
    def is_import(self) -> bool:
        """Whether the import system itself is asking, rather than a module being imported."""
        return self.caller_is_importer and not self.library_frames

    def kind_of_lookup(self, event: file_events.FileEvent) -> ReadKind | None:
        """Return what this request learns by one of the ``LOOKUPS``; None if nothing matters."""
        if event.operation == file_events.MATCH:
            return ReadKind.MATCHES
        if event.operation == file_events.LIST:
            # When glob lists a directory, only the matches of its pattern are a dependency.
            return None if self.is_search else ReadKind.LISTING
        if self.attributed_to == Requester.NOBODY:
            return None
        if self.attributed_to == Requester.PACKAGE and os.path.isfile(event.path):
            return ReadKind.CONTENT  # the package may go on to read it in C, which we can't see
        if os.path.isdir(event.path) or self.is_existence_test:
            return ReadKind.EXISTENCE
        return ReadKind.METADATA


class CallStack:
    """Finds the origin of requests in this process.

    The two functions say whether a source file belongs to the standard library, or to the user.
    """

    def __init__(
        self, is_stdlib_file: Callable[[str], bool], is_users_file: Callable[[str], bool]
    ) -> None:
        self._is_stdlib_file = is_stdlib_file
        self._is_users_file = is_users_file

    def current_request(self) -> CallOrigin:
        """Return the request that raised the current audit event."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and _module_of(frame).startswith(_OBSERVER_MODULES):
            frame = frame.f_back
        library_frames: list[tuple[str, str]] = []
        while frame is not None:
            package = _module_of(frame).partition(".")[0]
            if _module_of(frame).startswith(_IMPORT_MODULES):
                return CallOrigin(Requester.NOBODY, library_frames, caller_is_importer=True)
            if package == "pyboinc":
                return CallOrigin(Requester.NOBODY, library_frames)
            if package == _METADATA_BACKPORT:
                package = "importlib"
            # Check the file rather than the name: a user's module may shadow a standard one.
            elif not self._is_stdlib_file(frame.f_code.co_filename):
                return CallOrigin(self._caller_from(frame), library_frames)
            library_frames.append((package, frame.f_code.co_name))
            frame = frame.f_back
        return CallOrigin(Requester.PROGRAM, library_frames)

    def _caller_from(self, innermost: FrameType) -> Requester:
        """Classify the caller, given the *innermost* frame outside the standard library."""
        if self._is_user_frame(innermost):
            return Requester.PROGRAM
        frame = innermost.f_back
        while frame is not None:
            if _module_of(frame).startswith(_IMPORT_MODULES):
                return Requester.NOBODY  # the package is only initialising itself
            if self._is_user_frame(frame):
                break
            frame = frame.f_back
        return Requester.PACKAGE

    def _is_user_frame(self, frame: FrameType) -> bool:
        file = frame.f_code.co_filename  # "<...>" for a notebook cell
        return not self._is_stdlib_file(file) and (
            file.startswith("<") or self._is_users_file(os.path.abspath(file))
        )


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
