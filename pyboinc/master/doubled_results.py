"""Warns when replaying results may have duplicated them in the program's files or databases.

A restarted master passes all earlier results to its handlers again.  A handler that appends them to
a file, inserts them into a table or adds them to a stored sum then counts them twice.  Such a
program should start with an empty file or table.
"""

from __future__ import annotations

import atexit
from collections.abc import Callable
from pathlib import Path

from pyboinc.app.file_digests import file_fingerprint
from pyboinc.master.next_command import path_from_here
from pyboinc.printed import shorten_list
from pyboinc.reuse.database_rows import Rows, committed_rows
from pyboinc.reuse.listener import LISTENER
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.slave.files_left import LOG_FILE_NAME

_MAX_FILES_SHOWN = 3
"""The number of files to list by name; a handler may write one file per result."""


class DoubledResults:
    """Detects files and databases with duplicated results, and reports them to *warn*.

    If *checks_at_exit* is true, databases are checked again at exit, to catch a late commit.
    """

    def __init__(self, warn: Callable[[str], None], checks_at_exit: bool) -> None:
        self._warn = warn
        self._checks_at_exit = checks_at_exit
        self._has_replayed = False  # since the last check
        self._appended_count = 0

    def before_earlier_result(self) -> None:
        """Record that a handler is about to get a result that an earlier run handled."""
        self._has_replayed = True

    def before_new_result(self) -> None:
        """Check the replay one last time, since new results may legitimately add rows."""
        self.check_replay()
        PROGRAM_READS.earlier.rows = None

    def check_replay(self) -> None:
        """Warn about files and tables that changed merely because results were replayed.

        A handler that overwrites results leaves them unchanged; a handler that accumulates does
        not.
        """
        if not self._has_replayed:
            return
        self._has_replayed = False
        self._check_rewritten_files()
        self._check_databases()
        if self._checks_at_exit:
            atexit.unregister(self._check_databases)
            atexit.register(self._check_databases)

    def check_appended_files(self) -> None:
        """Warn about the first few files from earlier runs that handlers opened for appending."""
        appended = PROGRAM_READS.earlier.appended_files
        while appended:
            name = path_from_here(Path(appended.pop()))
            if LOG_FILE_NAME.search(name):
                continue
            self._appended_count += 1
            if self._appended_count <= _MAX_FILES_SHOWN:
                self._warn(
                    f"{name} may have results twice now: it is appended to, and a master that is "
                    "run again gets the earlier results again. Write the file anew in each run, or "
                    "when all is handled"
                )
            elif self._appended_count == _MAX_FILES_SHOWN + 1:
                self._warn("more files may have results twice now, for the same reason")

    def _check_rewritten_files(self) -> None:
        earlier = PROGRAM_READS.earlier
        rewritten, earlier.rewritten_files = earlier.rewritten_files, {}
        changed = [
            name
            for name, key in rewritten.items()
            if not LOG_FILE_NAME.search(path_from_here(Path(name)))
            and file_fingerprint(name) not in (key, None)
        ]
        self._warn_of(
            changed,
            "adds them to what it reads there. Keep the sum in a variable that begins anew in each "
            "run, and write that",
        )

    def _check_databases(self) -> None:
        earlier = PROGRAM_READS.earlier.rows or {}
        with LISTENER.paused():
            changed = [name for name, rows in earlier.items() if _has_new_rows(name, rows)]
            for name in changed:
                earlier[name] = {}  # warn once
            self._warn_of(
                changed,
                "adds them. Give the table a key, and write 'insert or replace', or empty it in "
                "the beginning",
            )

    def _warn_of(self, files: list[str], explanation: str) -> None:
        if names := [path_from_here(Path(file)) for file in files]:
            self._warn(
                f"{shorten_list(names, _MAX_FILES_SHOWN)} may have results twice now: a master "
                f"that is run again gets the earlier results again, and {explanation}"
            )


def _has_new_rows(database: str, earlier: Rows) -> bool:
    if not earlier:
        return False
    for table, rows in committed_rows(database).items():
        if table in earlier and not LOG_FILE_NAME.search(table) and rows - earlier[table]:
            return True
    return False
