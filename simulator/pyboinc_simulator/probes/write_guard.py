"""Keeps a simulated program from changing the user's files, by means of Python's audit events.

The program runs in a copy of its directory, inside a scratch directory of the simulation.

* It may write anywhere in the scratch directory.  Large files there are hard links that all
  simulated runs share, so they are copied before the first write.
* It may not change the original directory, which only absolute paths can reach.  Hidden files,
  such as caches, and bytecode are exempt.
* It may write elsewhere; such files are reported to the user.

The guard does not see writes by a subprocess or a C library, through SQLite's ``ATTACH`` or
``VACUUM INTO``, or through ``os.open`` with ``dir_fd``.  It also allows creating and removing an
empty directory.  An SQLite URI that names an original file is opened read-only.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from pathlib import Path
from typing import Any

from pyboinc import file_events
from pyboinc.errors import ConfigurationError
from pyboinc.slave.stamps import stamp_as_numbers
from pyboinc.utils.filesystem.spellings import respell_below

LARGE_FILE_BYTES = 1 << 20
"""Larger files are hard-linked and copied only on write, because most are only read."""

_REMOVALS = file_events.REMOVE, file_events.REMOVE_TREE
"""The kinds of removal that are checked.

Removing an empty directory is always allowed: it holds no data, and may be the program's own lock.
"""

_REFUSAL_FILE = "refused-write"

_ROW_CHANGES = sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE

_POSITION_OF_FACTORY = 4
"""The index of ``factory`` among the arguments of ``sqlite3.connect`` that follow the database."""


def refused_write(scratch: Path) -> str:
    """Return why some process of the simulation in *scratch* was refused a write, or ""."""
    files = [*scratch.glob(_REFUSAL_FILE), *scratch.glob(f"*/{_REFUSAL_FILE}")]
    return os.fsdecode(files[0].read_bytes()) if files else ""


def link_if_large(source: str, target: str) -> None:
    if os.path.getsize(source) > LARGE_FILE_BYTES:
        os.link(source, target)
    else:
        shutil.copy2(source, target)


def shared_identity(status: os.stat_result) -> str:
    """Return a key for the content of a hard link that runs share; "" for any other file."""
    if status.st_nlink == 1 or status.st_size <= LARGE_FILE_BYTES:
        return ""
    return f"{status.st_dev} {status.st_ino} {stamp_as_numbers(status)}"


class WriteGuard:
    """An audit hook for a program that runs in *scratch*, not in its *original* directory."""

    def __init__(self, scratch: str, original: str) -> None:
        self._scratch = Path(scratch).resolve()
        self._original = Path(original).resolve()
        self.files_outside: dict[str, None] = {}
        """The absolute paths of the files written elsewhere, as an ordered set."""

    def on_audit_event(self, name: str, arguments: tuple[Any, ...]) -> None:
        event = file_events.decode(name, arguments)
        if event is None:
            return
        if event.writes:
            self._before_write(event.name)
        elif event.operation in _REMOVALS:
            self._before_removal(event.name)
        elif event.operation == file_events.RENAME:
            self._before_removal(event.name)
            self._before_write(event.target_name, in_place=False)

    def patch_sqlite(
        self, on_connect: Callable[[sqlite3.Connection, Any], None] | None = None
    ) -> None:
        """Patch ``sqlite3``, so that a URI opens the user's original databases read-only.

        A URI such as ``file:/data/a.db`` asks for write access by default.  The audit hook could
        only refuse it, which would break a program that never writes to the database.  Redirecting
        the URI to the copy of the program's directory would not work either: if the program also
        opens the database by its absolute path, it gets the original, which lacks what it has
        written to the copy.

        *on_connect* gets each new connection, and the name of its database.
        """
        connect = sqlite3.connect
        safe_address = self._safe_address
        watch = self._watch_for_changes

        class Connection(sqlite3.Connection):
            __module__ = "sqlite3"
            __qualname__ = "Connection"
            __slots__ = ("__weakref__",)

            def __init__(self, database: Any, *arguments: Any, **keywords: Any) -> None:
                super().__init__(safe_address(database), *arguments, **keywords)
                watch(self, database)
                if on_connect is not None:
                    on_connect(self, database)

        @wraps(connect)
        def guarded_connect(database: Any, *arguments: Any, **keywords: Any) -> Any:
            if len(arguments) <= _POSITION_OF_FACTORY:
                keywords.setdefault("factory", Connection)
            connection = connect(safe_address(database), *arguments, **keywords)
            watch(connection, database)
            return connection

        for module in (sqlite3, sqlite3.dbapi2):
            vars(module).update(connect=guarded_connect, Connection=Connection)

    def _safe_address(self, database: Any) -> Any:
        """Return *database*, or a read-only URI if it is a writable URI of a protected file."""
        file = self._protected_file_of_uri(database)
        if file is None:
            return database
        note = f"the program may only read {file}, as {self._advice(file)}"
        print(f"pyboinc: {note}", file=sys.stderr)
        return f"{file.as_uri()}?mode=ro"

    def _protected_file_of_uri(self, database: Any) -> Path | None:
        event = file_events.decode("sqlite3.connect", (database,))
        is_uri = event is not None and event.name != os.fsdecode(database)
        if event is None or not is_uri or not event.writes:
            return None
        file = self._resolve(event.name)
        return file if self._is_protected(file) else None

    def _watch_for_changes(self, connection: sqlite3.Connection, database: Any) -> None:
        """If *database* was made read-only, record any attempt to change its rows as a refusal."""
        if file := self._protected_file_of_uri(database):
            connection.set_authorizer(partial(self._on_sql_action, file))

    def _on_sql_action(
        self,
        file: Path,
        action: int,
        table: str | None,
        _: object,
        schema: str | None,
        *_rest: object,
    ) -> int:
        # CREATE TABLE IF NOT EXISTS asks for access to SQLite's own tables even if it does nothing.
        if action in _ROW_CHANGES and schema == "main" and not str(table).startswith("sqlite_"):
            self._record_refusal(file)
        return sqlite3.SQLITE_OK

    def _before_write(self, path: str, in_place: bool = True) -> None:
        """Prepare or refuse a write to *path*.

        *in_place* is false if a rename replaces the file, which leaves other hard links untouched.
        """
        file = self._resolve(path)
        if file.is_relative_to(self._scratch):
            if in_place:
                _copy_if_linked(file)
        elif file.is_relative_to(self._original):
            self._refuse_if_protected(file)
        else:
            self.files_outside[str(file)] = None

    def _before_removal(self, path: str) -> None:
        directory, name = os.path.split(path)
        file = self._resolve(directory) / name  # a link is removed, not its target
        self._refuse_if_protected(respell_below(self._original, file))

    def _resolve(self, path: str) -> Path:
        """Resolve links, and other spellings of the scratch and original directories."""
        file = Path(os.path.realpath(path))
        if file.is_relative_to(self._scratch):
            return file
        return respell_below(self._scratch, respell_below(self._original, file))

    def _is_protected(self, file: Path) -> bool:
        if file.is_relative_to(self._scratch) or not file.is_relative_to(self._original):
            return False
        parts = file.relative_to(self._original).parts
        return not any(part.startswith(".") or part == "__pycache__" for part in parts)

    def _refuse_if_protected(self, file: Path) -> None:
        if self._is_protected(file):
            raise ConfigurationError(self._record_refusal(file))

    def _record_refusal(self, file: Path) -> str:
        """Return the reason for a refusal, and save it, because the program may ignore it."""
        reason = f"the program changes {file} by its absolute path, but {self._advice(file)}"
        with suppress(OSError):
            (self._scratch / _REFUSAL_FILE).write_bytes(os.fsencode(reason))
        return reason

    def _advice(self, file: Path) -> str:
        name = file.relative_to(self._original)
        return (
            "a simulation runs it in a copy of its directory and must leave yours alone; let the "
            f'program open it as "{name}" or Path(__file__).with_name("{name}")'
        )


def _copy_if_linked(file: Path) -> None:
    """If *file* is a hard link shared between runs, replace it with a private copy."""
    try:
        status = os.lstat(file)  # a job observes os.stat, and would take this for its own lookup
    except OSError:
        return
    if shared_identity(status):
        private_copy = f"{file}.{os.getpid()}"
        shutil.copy2(file, private_copy)
        os.replace(private_copy, file)
