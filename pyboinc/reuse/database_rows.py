"""Looks at the rows of an SQLite database that the program may be using.

It looks at a copy.  So it takes no lock, waits for none, and leaves no file beside the database.
"""

from __future__ import annotations

import os
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from pyboinc.app.file_contents import open_descriptor

_MAX_BYTES = 16_000_000
"""A larger database is not looked at, because that would delay the program."""

Rows = dict[str, Counter[int]]
"""For each table that has rows: how many have each hash."""


def committed_rows(database: str) -> Rows:
    """Return the rows of a *database*; none if it is large, or can't be read.

    Two things are left out, because they differ when a row is only replaced: the number that SQLite
    gives to it, and all of a text but its length, as it may be the time of day.
    """
    import sqlite3  # costs nothing, because the program has imported it

    rows: Rows = {}
    with suppress(OSError, sqlite3.Error), TemporaryDirectory() as folder:
        ends = [end for end in ("", "-wal", "-journal") if os.path.isfile(database + end)]
        if sum(os.path.getsize(database + end) for end in ends) > _MAX_BYTES:
            return {}
        for end in ends:
            Path(folder, f"copy{end}").write_bytes(_read_keeping_locks(database + end))
        with closing(sqlite3.connect(Path(folder, "copy"))) as copy:
            tables = "select name from sqlite_master where type = 'table' and rootpage"
            for (table,) in copy.execute(f"{tables} and name not glob 'sqlite_*'").fetchall():
                columns = copy.execute(
                    "select name from pragma_table_info(?) where not (pk and type like 'integer')",
                    [table],
                )
                values = ["0"] + [
                    f"case when typeof({name}) in ('text', 'blob') then length({name}) "
                    f"else {name} end"
                    for name in (_quoted(name) for (name,) in columns)
                ]
                found = copy.execute(f"select {', '.join(values)} from {_quoted(table)}")
                rows[table] = Counter(map(hash, found))
    return {table: hashes for table, hashes in rows.items() if hashes}


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _read_keeping_locks(path: str) -> bytes:
    status = os.stat(path)
    number = open_descriptor(status)
    return Path(path).read_bytes() if number is None else os.pread(number, status.st_size, 0)
