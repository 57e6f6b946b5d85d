"""Records how one run's calls change the user's files, so that the next run can check them.

A cached result is reused only while the files that its call wrote are intact.  But a later call of
the same run may have changed such a file again.  So the file must be compared with how the whole
*run* left it, not with how the call left it.

For this purpose the program and its worker processes append JSON lines to one *file journal*, which
is unrelated to the master's journal.  In these lines, WRITE is the state that a call stored with
its result after it wrote the file::

    ["replaced", NAME]            a call overwrites the file, so earlier writes no longer matter
    ["left", NAME, STATE, WRITE]  the file now has STATE, which includes the write WRITE
    ["used", NAME]                the file is read, so its current state matters
    ["opened", NAME]              Python code opens the file, as opposed to C code or a subprocess
    ["changed", NAME]             Python code opens the file for writing
    ["output", NAME]              the program itself writes the file, in this or an earlier run
    ["scratch", NAME]             a call has made this directory and removed it again, in any run
    ["present", NAME, STATE]      the file existed when calls were submitted; STATE may be empty
    ["unlisted", "."]             there were too many files to log

The last two kinds exist only on systems that cannot watch files.

The next run condenses these into lines ``["expect", NAME, WRITE, STATE]``: a result that stored
WRITE is valid while the file has STATE.  Without such a line, the file must still have the state
WRITE.  So losing the journal costs only recomputation.

A file that C code writes is recorded for all calls that were running, with the same WRITE.  Reusing
one of them must not vouch for the others.  So a reused call adds its own *tag* to such a WRITE.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections import defaultdict
from collections.abc import Iterable, Set
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from pyboinc import file_events
from pyboinc.executor.call_reads import ANY_STATE, APPENDED_MARK, MISSING, Dependency
from pyboinc.jobs.jobdir.paths import is_in_state_directory
from pyboinc.jobs.state_names import STATE_DIRECTORY
from pyboinc.reuse.listener import LISTENER
from pyboinc.reuse.record import EXISTS, ReadKind, quick_state
from pyboinc.utils.filesystem import disk
from pyboinc.utils.filesystem.disk import private_opener
from pyboinc.utils.introspection.user_code import is_users_file

_FILE_NAME = f"{STATE_DIRECTORY}/files"

_journals_recording_opens: set[tuple[int, str]] = set()
"""The process ID and journal path for which ``record_opens`` has installed its hook."""


class LoggedWrite(NamedTuple):
    """The *state* in which a call left the file *name*.

    *tag* identifies the call if another one may have been the real writer; otherwise it is empty.
    """

    name: str
    state: str
    tag: str


class FileJournal:
    """The file journal of *job_directory*.  Files in that directory are stored by relative name."""

    def __init__(self, job_directory: str) -> None:
        self._root = os.path.join(job_directory, "")
        self._path = self._root + _FILE_NAME
        self._expected: dict[tuple[str, str], str] = {}  # each STATE, by NAME and WRITE
        self._outputs: set[str] = set()
        self._scratch: set[str] = set()
        self._offset = 0  # how far `new_entries` has read

    def append(self, kind: str, paths: Iterable[str], *fields: str) -> None:
        lines = [json.dumps([kind, path.removeprefix(self._root), *fields]) for path in paths]
        if lines:
            with suppress(FileNotFoundError), self._open_for_append() as file:
                file.write("\n".join([*lines, ""]).encode())

    def _open_for_append(self) -> FileIO:
        return FileIO(self._path, "a", opener=private_opener)

    def touch(self) -> int:
        """Return the ctime that a file of the job directory would get if it were changed now.

        The system's clock does not tell this: a file system may round times, or have its own clock.
        Return 0, which is before any change, if the journal cannot be written.
        """
        try:
            with self._open_for_append() as file:
                os.utime(file.fileno())
                return os.fstat(file.fileno()).st_ctime_ns
        except OSError:
            return 0

    def record_write(self, path: str) -> str:
        """Record and return the state in which a call leaves *path*."""
        try:
            with self._open_for_append() as file:
                # Take a lock for *path*: on one byte of the journal, at an offset that is a hash of
                # the path.  Otherwise two processes could append their lines in the wrong order,
                # and the last line would not have the latest state.
                fcntl.lockf(file, fcntl.LOCK_EX, 1, crc32(os.fsencode(path)))
                state = quick_state(path) or MISSING
                self.append("left", [path], state, state)
        except OSError:  # the file system has no locks
            return quick_state(path) or MISSING
        return state

    def record_opens(self, is_program: bool) -> None:
        """From now on, record the files that Python opens in this process, but not in its forks.

        *is_program* is true in the program's own process, and false in a worker process.
        """
        pid = os.getpid()
        if (pid, self._path) in _journals_recording_opens:  # a notebook may begin many runs
            return
        _journals_recording_opens.add((pid, self._path))

        def on_file_event(event: file_events.FileEvent) -> None:
            if os.getpid() != pid:
                return
            with suppress(OSError, ValueError):  # the call of open() raises these errors itself
                path = event.path
                if is_in_state_directory(path) or not is_users_file(path):
                    return
                if event.flags & os.O_CREAT or os.access(path, os.F_OK):
                    # LISTENER records the program's file accesses.  PyBOINC pauses it for its own.
                    is_by_user_code = is_program and not LISTENER.is_paused_in_this_thread()
                    with LISTENER.paused_in_this_thread():
                        self.append("opened", [path])
                        if event.writes:
                            self.append("changed", [path])
                        if is_by_user_code:
                            self.append("used", [path])
                        if is_by_user_code and event.writes:
                            self.append("output", [path])

        def on_removal(event: file_events.FileEvent) -> None:
            # Log the removal as a use.  Otherwise a call that finds the file gone would log that as
            # the state to expect.
            if os.getpid() != pid or LISTENER.is_paused_in_this_thread():
                return
            with suppress(OSError, ValueError), LISTENER.paused_in_this_thread():
                # The program may be removing the job directory, so do not create the journal again.
                if os.path.exists(self._path) and not is_in_state_directory(event.path):
                    self.append("used", [event.path])

        file_events.add_hook(on_file_event, file_events.OPEN)
        if is_program:
            file_events.add_hook(on_removal, file_events.REMOVE, file_events.RENAME)

    def new_entries(self) -> list[list[str]]:
        """Return the lines that were added since the last call, with absolute paths."""
        try:
            size = os.path.getsize(self._path)
        except FileNotFoundError:
            return []
        if size <= self._offset:  # the journal shrinks when another run begins
            self._offset = size
            return []
        with open(self._path, "rb") as file:
            file.seek(self._offset)
            data = file.read().rpartition(b"\n")[0]
        self._offset += len(data) + 1 if data else 0  # 1 for the last newline
        return [[kind, os.path.join(self._root, name), *rest] for kind, name, *rest in _parse(data)]

    def load(self) -> None:
        """Read the journal, and work out which state each write of the last run should find."""
        data = Path(self._path).read_bytes() if os.path.exists(self._path) else b""
        writes: dict[str, list[str]] = defaultdict(list)
        last_states: dict[str, str] = {}

        def expect_state(name: str, state: str) -> None:
            """Expect *state* for all writes to the file *name* so far."""
            self._expected |= {(name, write): state for write in writes.pop(name, ())}

        for kind, name, *fields in _parse(data):
            if kind == "expect":
                write, state = fields[:2]
                self._expected[name, write] = state
            elif kind == "output":
                self._outputs.add(name)
            elif kind == "scratch":
                self._scratch.add(name)
            elif kind == "left":
                state, write = fields[:2]
                last_states[name] = state
                writes[name].append(write)
            elif kind in ("replaced", "used") and name in writes:
                # A write that was overwritten unread has no effect, so any state is fine.
                expect_state(name, ANY_STATE if kind == "replaced" else last_states[name])
        for name in list(writes):
            expect_state(name, last_states[name])

    def begin_run(self) -> None:
        """Replace the last run's lines with the condensed form that :meth:`load` has computed."""
        lines = [
            json.dumps(["expect", name, write, state]) + "\n"
            for (name, write), state in self._expected.items()
            if state != write
        ]
        lines += [json.dumps(["output", name]) + "\n" for name in sorted(self._outputs)]
        lines += [json.dumps(["scratch", name]) + "\n" for name in sorted(self._scratch)]
        if os.path.exists(self._path):
            disk.publish(Path(self._path), "".join(lines).encode())
        self.record_opens(is_program=True)

    def is_false_dependency(self, dependency: Dependency) -> bool:
        """Whether *dependency* was recorded as a precaution, and has proved unnecessary.

        There are two such cases.  An argument named one of the program's own outputs, which the
        call never opened.  Or the file was in the scratch directory of a concurrent call.
        """
        kind, name = dependency
        if kind is ReadKind.OPENED:
            return is_in_any(name, self._scratch) and not os.path.lexists(self._root + name)
        return kind is ReadKind.UNOPENED and name in self._outputs

    def expected_state(self, write: LoggedWrite) -> str:
        """Return the state in which the whole run has left the file of one call's *write*."""
        of_any_call = self._expected.get((write.name, write.state), write.state)
        return self._expected.get((write.name, write.tag + write.state), of_any_call)

    def adopt(self, write: LoggedWrite) -> None:
        """Log the *write* of a call with a cached result, as if this run had made it."""
        state = self.expected_state(write)
        # Skip the states that do not identify a whole content: those of an overwritten file, a
        # directory, and a file that was only appended to.
        if state not in (ANY_STATE, EXISTS) and not state.startswith(APPENDED_MARK):
            self.append("left", [write.name], state, write.tag + write.state)


def is_in_any(path: str, trees: Set[str]) -> bool:
    """Whether *path* is one of the *trees*, or is below one."""
    return bool(trees) and (path in trees or not trees.isdisjoint(map(str, Path(path).parents)))


def _parse(data: bytes) -> list[list[str]]:
    lines = []
    for line in data.splitlines():
        with suppress(ValueError):  # a kill or a full disk may have left the line incomplete
            lines.append(json.loads(line))
    return lines
