"""Tests that a migration of a project's database is atomic if its process is killed.

The quick tests are in ``test_store.py``.
"""

from __future__ import annotations

from pathlib import Path

from released.released_data import WITH_LABS
from released.released_stores import released_store, tables_of
from runs.cli_apps import python

from pyboinc.server.batch_database import schema
from pyboinc.server.batch_database.store import Store

KILLED_AT_EACH_STATEMENT = """
import itertools, os, shutil, signal, sqlite3, sys
from pathlib import Path
from pyboinc.server.batch_database.store import Store

def connect(*arguments, connect=sqlite3.connect, **keywords):
    database = connect(*arguments, **keywords)
    database.execute("pragma cache_size = 1")  # so that uncommitted pages reach the disk
    count = itertools.count()
    database.set_trace_callback(
        lambda _: next(count) == fatal and os.kill(os.getpid(), signal.SIGKILL)
    )
    return database

sqlite3.connect = connect
for fatal in itertools.count():
    path = Path(shutil.copy(sys.argv[1], f"{fatal}.sqlite"))
    if os.fork() == 0:
        Store(path)
        os._exit(0)
    if not os.WIFSIGNALED(os.wait()[1]):
        break
"""


def test_migration_is_atomic_under_a_kill(tmp_path: Path) -> None:
    """The script migrates copies of a database, and is killed at another statement each time."""
    path = released_store(WITH_LABS[0], "lab", tmp_path)
    before = tables_of(path)
    run = python("-c", KILLED_AT_EACH_STATEMENT, path, cwd=tmp_path)
    assert (run.returncode, run.stderr) == (0, "")
    Store(path).close()
    after = tables_of(path)
    copies = list(tmp_path.glob("*.sqlite"))
    states = [tables_of(copy) for copy in copies]
    assert states.count(before) > len(schema.MIGRATIONS[3])
    assert states.count(before) + states.count(after) == len(states)
    for copy in copies:
        Store(copy).close()
        assert tables_of(copy) == after
