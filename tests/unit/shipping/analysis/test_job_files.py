"""Tests how the files that are sent to hosts are read."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from pyboinc.shipping.analysis.job_files import read_inside
from pyboinc.shipping.analysis.private_keys import has_private_key


def test_database_is_sent_with_the_commits_in_its_wal_file(tmp_path: Path) -> None:
    root = tmp_path.resolve()
    with closing(sqlite3.connect(root / "table.db")) as writer:
        writer.executescript(
            "pragma journal_mode = wal; create table t(v); insert into t values (7)"
        )
        sent = read_inside(root, root / "table.db")
    # Closing the writer has merged the WAL file, which must not look like a change.
    assert sent == read_inside(root, root / "table.db")
    (root / "sent.db").write_bytes(sent)
    with closing(sqlite3.connect(root / "sent.db")) as reader:
        assert reader.execute("select v from t").fetchall() == [(7,)]


def test_reading_a_database_keeps_the_lock_of_its_connection(tmp_path: Path) -> None:
    """Without that lock, another process that closes the database removes its WAL file."""
    path = tmp_path.resolve() / "table.db"
    with closing(sqlite3.connect(path)) as writer:
        writer.executescript("pragma journal_mode = wal; create table t(v)")
        read_inside(path.parent, path)
        assert not has_private_key(path)
        visit = "import sqlite3; db = sqlite3.connect('table.db'); db.execute('select * from t')"
        subprocess.run([sys.executable, "-c", f"{visit}; db.close()"], cwd=path.parent, check=True)
        assert Path(f"{path}-wal").exists()
