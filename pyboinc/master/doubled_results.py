"""Notes on files and databases of the program that may have results twice.

A master that is run again gives the earlier results to its handlers again.  Some handlers append
them to a file, insert them into a table, or add them to a sum in one of these.  Such a program
should begin with an empty file or table.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from pyboinc.app.file_contents import key_of_content
from pyboinc.master.next_command import path_from_here
from pyboinc.printed import shorten_list
from pyboinc.reuse.database_rows import Rows, committed_rows
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.users_files import LOG_FILE_NAME

_MAX_FILES_SHOWN = 3
"""How many files are named, because a handler may have a file for each result."""


class NotesOnFiles:
    """Notes on the files that handlers append to, where an earlier run has written something."""

    def __init__(self) -> None:
        self._files_noted = 0

    def take_notes(self) -> Iterator[str]:
        """Yield a note for each file that was opened since the last call, but only for a few."""
        while PROGRAM_READS.earlier.appended_files:
            name = path_from_here(Path(PROGRAM_READS.earlier.appended_files.pop()))
            if LOG_FILE_NAME.search(name):
                continue
            self._files_noted += 1
            if self._files_noted <= _MAX_FILES_SHOWN:
                yield (
                    f"{name} may have results twice now: it is appended to, and a master that is "
                    "run again gets the earlier results again. Write the file anew in each run, or "
                    "when all is handled"
                )
            elif self._files_noted == _MAX_FILES_SHOWN + 1:
                yield "more files may have results twice now, for the same reason"


def note_on_rewritten_files() -> str:
    """Return a note on the files that handlers have read and changed, if there are any.

    It must be called when just the earlier results were handled again.  If the handlers have only
    replaced these results in a file, it is then the same as before.  If they have added the results
    to what was there, it is not.
    """
    rewritten, PROGRAM_READS.earlier.rewritten_files = PROGRAM_READS.earlier.rewritten_files, {}
    changed = [
        path_from_here(Path(name))
        for name, key in rewritten.items()
        if not LOG_FILE_NAME.search(path_from_here(Path(name)))
        and key_of_content(name) not in (key, None)
    ]
    if not changed:
        return ""
    return (
        f"{shorten_list(changed, _MAX_FILES_SHOWN)} may have results twice now: a master that is "
        "run again gets the earlier results again, and adds them to what it reads there. Keep the "
        "sum in a variable that begins anew in each run, and write that"
    )


def note_on_databases() -> str:
    """Return a note on the databases in which a table has rows that it had not, if there are any.

    It must be called when no other results than the earlier ones were handled.  If the program has
    only replaced these, or has emptied the table first, it is then the same as before.
    """
    earlier = PROGRAM_READS.earlier.rows or {}
    changed = [name for name, rows in earlier.items() if rows and _has_other_rows(name, rows)]
    if not changed:
        return ""
    for name in changed:
        earlier[name] = {}  # it is said once
    names = [path_from_here(Path(name)) for name in changed]
    return (
        f"{shorten_list(names, _MAX_FILES_SHOWN)} may have results twice now: a master that is "
        "run again gets the earlier results again, and adds them. Give the table a key, and write "
        "'insert or replace', or empty it in the beginning"
    )


def _has_other_rows(database: str, earlier: Rows) -> bool:
    return any(
        rows - earlier[table]
        for table, rows in committed_rows(database).items()
        if table in earlier and not LOG_FILE_NAME.search(table)
    )
