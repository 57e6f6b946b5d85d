"""Opens the projects' databases that releases have stored."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from released.released_data import unpack


def tables_of(path: Path) -> dict[str, list[dict[str, Any]]]:
    """Return all rows of a database, by table."""
    with closing(sqlite3.connect(path)) as database:
        database.row_factory = sqlite3.Row
        names = database.execute("select name from sqlite_master where type = 'table'").fetchall()
        return {
            name: list(map(dict, database.execute(f"select * from {name}"))) for (name,) in names
        }


def released_store(commit: str, name: str, workdir: Path) -> Path:
    """Unpack the data set *name* of the release *commit*, and return its batch's database."""
    (path,) = unpack(commit, name, workdir).rglob("local/project.sqlite")
    return path
