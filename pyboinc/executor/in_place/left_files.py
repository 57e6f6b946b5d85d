"""In the program: stops a script that needs a file which a call has left in a host's stand-in.

Most such files are scratch files, which the script only removes with their directory.  So they are
an error only once the script's Python code looks for one.  ``stand_ins.py`` is the host's part.
"""

from __future__ import annotations

import atexit
import os
import sys
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import PurePath

from pyboinc import file_events, process_hooks
from pyboinc.errors import ConfigurationError, PyboincError
from pyboinc.executor.in_place.temporary_paths import SHARING_ADVICE, is_within
from pyboinc.file_events import FileEvent
from pyboinc.master.exits import has_shown_error
from pyboinc.system.exit_code import replace_exit_code
from pyboinc.utils.messages.log import say

_FILE_USES = file_events.OPEN, file_events.DATABASE, file_events.STAT, file_events.RENAME
_SEARCHES = file_events.LIST, file_events.MATCH
_REMOVALS = file_events.REMOVE_TREE, file_events.REMOVE_DIRECTORY


class LeftFileNeeded(PyboincError):
    """The script needs a file that is only on a host.

    This is no ``ValueError``, which ``os.path.exists`` would take for a missing file.
    """

    exit_code = ConfigurationError.exit_code


class LeftFiles:
    """Knows which files are in the hosts' stand-ins, and watches the script once there is one."""

    def __init__(self) -> None:
        self._reported_at: dict[tuple[str, str], int] = {}  # by host and path
        self._hosts: dict[str, frozenset[str]] = {}  # by path
        self._is_watching = False
        self._has_stopped = False

    def update(self, host: str, time: int, changes: Mapping[str, bool]) -> None:
        """Note whether each path existed at that *time*.  Reports may arrive in any order."""
        for path, exists in changes.items():
            if time < self._reported_at.get((host, path), 0):
                continue
            self._reported_at[host, path] = time
            others = self._hosts.get(path, frozenset()) - {host}
            if hosts := others | {host} if exists else others:
                self._hosts[path] = hosts
            else:
                self._hosts.pop(path, None)
        if self._hosts and not self._is_watching:
            self._is_watching = True
            operations = *_FILE_USES, *_SEARCHES, *_REMOVALS
            file_events.add_hook(self._on_event, *operations, is_ignored=lambda _: not self._hosts)

    def forget(self, directory: str) -> None:
        for path in list(self._hosts):
            if is_within(path, directory):
                self._hosts.pop(path, None)

    def _on_event(self, event: FileEvent) -> None:
        if event.operation in _REMOVALS:
            self.forget(event.path)
            return
        for path in self._paths_needed_by(event):
            hosts = self._hosts.get(path)
            if hosts and not os.path.lexists(path) and _is_by_script(event):
                self._stop(path, min(hosts))

    def _paths_needed_by(self, event: FileEvent) -> Iterator[str]:
        """Yield candidates, which need not be left files.  Another thread may add some."""
        if event.operation == file_events.MATCH:
            yield from (path for path in list(self._hosts) if _may_match(path, event.path))
            return
        if event.operation == file_events.LIST:
            yield from (path for path in list(self._hosts) if os.path.dirname(path) == event.path)
        elif event.operation == file_events.RENAME:
            yield from (path for path in list(self._hosts) if is_within(path, event.path))
        if not event.flags & (os.O_TRUNC | os.O_EXCL):
            yield event.path
        yield from map(str, PurePath(event.path).parents)

    def _stop(self, path: str, host: str) -> None:
        message = f"the script needs {path}, which a call has left on {host}; {SHARING_ADVICE}"
        if not self._has_stopped:
            self._has_stopped = True
            atexit.register(_fail_if_caught, message)
        raise LeftFileNeeded(message)


def _fail_if_caught(message: str) -> None:
    if not has_shown_error():
        say(f"pyboinc: {message}")
        replace_exit_code(LeftFileNeeded.exit_code)


def _may_match(path: str, pattern: str) -> bool:
    """Whether a glob may find *path*, or something below it."""
    names = path.split("/")
    parts = pattern.split("/")
    if "**" in parts:
        parts = parts[: parts.index("**")]
    elif len(parts) < len(names):
        return False
    return all(map(fnmatchcase, names, parts))


def _is_by_script(event: FileEvent) -> bool:
    """Whether the script sees the outcome.  A glob's listings are judged by its pattern instead."""
    for frame in process_hooks.walk_stack(sys._getframe()):
        module: str = frame.f_globals.get("__name__", "")
        package = module.partition(".")[0]
        if package in sys.stdlib_module_names:
            is_in_glob = package == "glob" or frame.f_code.co_name in ("glob", "rglob")
            if is_in_glob and event.operation != file_events.MATCH:
                return False
        elif module not in (__name__, file_events.__name__):
            return package != "pyboinc"
    return False


LEFT_FILES = LeftFiles()
