"""Tests of a project's SQLite database: the numbering of batches, the schema and its migrations.

The migration tests open databases that earlier releases have written (``released_data``).  A
release is identified by its commit.  ``FIRST`` is the oldest one, and ``WITH_LABS`` and
``WITH_THREE_POOLS`` list those that already had labs, and all three classes of pools.
"""

from __future__ import annotations

import json
import shutil
import sqlite3
from contextlib import closing
from dataclasses import fields
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from released.released_data import COMMITS, FIRST, WITH_LABS, WITH_THREE_POOLS, unpack
from released.released_stores import released_store, tables_of
from runs.cli_apps import run_cli

from pyboinc.errors import BackendError, DirectoryDamaged
from pyboinc.jobs.project import Result, Workunit
from pyboinc.server.batch_database import schema
from pyboinc.server.batch_database.records import InstanceExecution, WorkunitDetails
from pyboinc.server.batch_database.store import Store
from pyboinc.server.scheduler.accounts_and_hosts import Account, Host, HostRegistry


def test_batches_are_numbered_and_found_again(tmp_path: Path) -> None:
    store = Store(tmp_path / "project.sqlite")

    assert [store.begin_batch(token) for token in ("one", "two", "one")] == [1, 2, 1]
    store.close()


def test_a_batch_keeps_its_number_when_the_database_was_lost(tmp_path: Path) -> None:
    """The number must not change, because the names of the outcomes in new/ and old/ contain it."""
    store = Store(tmp_path / "project.sqlite")

    assert store.begin_batch("one", earlier_id=7) == 7
    assert store.begin_batch("two") == 8
    store.close()


# ---------------------------------------------------------------- the schema and its migrations

RECORDS = {
    "workunit": (Workunit, WorkunitDetails),
    "result": (Result, InstanceExecution),
    "account": (Account,),
    "host": (Host,),
}
"""The classes whose fields are the columns of each table."""

DIGESTS = {
    2: "8ae143c9ce1134fb",
    3: "5b92919731f5ea70",
    4: "44ace47c217d9339",
    5: "c56354dd4b4faf0f",
    6: "6ae160f13f958cd9",
    7: "7ae4f4bae9096f68",
    8: "f7b521d53be15d80",
}
"""The digests of migrations that users may have run.  Never change one; newer ones may be added."""

ADD_FIELD = ("alter table workunit add column colour default 'blue'",)

STORES = [(commit, name) for commit in COMMITS for name in ("quorum_and_faults", "failed")]
STORES += [(commit, "lab") for commit in WITH_LABS]


def columns_of(store: Store) -> dict[str, list[Any]]:
    """Return the columns of each table, with their types, defaults and keys."""
    names = store.execute("select name from sqlite_master where type = 'table'")
    return {name: store.execute(f"pragma table_info({name})") for (name,) in names}


def run_sql(path: Path, script: str) -> None:
    with closing(sqlite3.connect(path)) as database:
        database.executescript(script)


def add_migration(monkeypatch: pytest.MonkeyPatch, *statements: str) -> None:
    monkeypatch.setitem(schema.MIGRATIONS, schema.latest_version() + 1, statements)


@pytest.mark.parametrize("table", RECORDS)
def test_every_field_has_a_column(table: str, tmp_path: Path) -> None:
    names = {field.name for record in RECORDS[table] for field in fields(record)}
    with closing(Store(tmp_path / "db")) as store:
        columns = {name for _, name, *_ in columns_of(store)[table]}
    hint = "add an entry to MIGRATIONS in pyboinc/server/batch_database/schema.py"
    assert columns == names - {"workunit_name"}, hint


@pytest.mark.parametrize("version", DIGESTS)
def test_past_migrations_are_unchanged(version: int) -> None:
    """A database that has already run a migration would never see an edit to it."""
    words = " ".join(schema.MIGRATIONS[version]).split()
    digest = sha256(" ".join(words).encode()).hexdigest()[:16]
    assert digest == DIGESTS[version], "undo the edit, and add a new entry to MIGRATIONS"


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize(("commit", "name"), STORES)
def test_released_store_opens_whole(
    commit: str, name: str, read_only: bool, tmp_path: Path
) -> None:
    path = released_store(commit, name, tmp_path)
    before = tables_of(path)
    content = path.read_bytes()
    with closing(sqlite3.connect(shutil.copy(path, tmp_path / "copy"))) as database:
        is_current = schema.version_of(database) == schema.latest_version()
    if not is_current:
        before["project"][0]["version"] = schema.latest_version()
    with closing(Store(path, read_only)) as store, closing(Store(tmp_path / "new")) as new:
        assert columns_of(store) == columns_of(new)
        for table, rows in before.items():
            if rows:
                stored = store.execute(f"select {', '.join(rows[0])} from {table}")
                assert stored == [tuple(row.values()) for row in rows], table
        jobs = store.load_jobs([row["id"] for row in before["workunit"]])
        assert (len(jobs), sum(len(job.results) for job in jobs)) == (12, len(before["result"]))
    assert (path.read_bytes() == content) == (read_only or is_current)


@pytest.mark.parametrize("commit", WITH_THREE_POOLS)
def test_database_of_a_released_lab_opens_whole(commit: str, tmp_path: Path) -> None:
    path = unpack(commit, "lab_batches", tmp_path) / "lab/project.sqlite"
    hosts = tables_of(path)["host"]
    with closing(Store(path)) as store:
        stored = store.execute(f"select {', '.join(hosts[0])} from host")
    assert stored == [tuple(row.values()) for row in hosts]


def test_hosts_of_the_first_release_are_kept(tmp_path: Path) -> None:
    """That release's table had columns, such as ``quota``, that are no longer used.

    The migration drops them, so that a later one can add a column of the same name.
    """
    path = released_store(FIRST, "finished", tmp_path)
    run_sql(
        path,
        """
        create table host (id integer primary key, account, cpid, rpc_seqno, created, last_rpc,
            cpus, domain, system, platform, version, flops, quota, day, today);
        insert into host values (4, 1, 'c', 9, 1.0, 2.0, 8, 'pc', 'Linux', 'x86', '7', 3, 5, 6, 7);
        """,
    )
    with closing(Store(path)) as store:
        hosts = HostRegistry(store, lambda: 0.0).hosts
        assert hosts == {4: Host(4, 1, "c", 9, 2.0, 8, "Linux", "x86", "7")}
        store.execute("alter table host add column quota")


def test_half_created_store_is_completed(tmp_path: Path) -> None:
    """Earlier releases created their tables one by one, and may have been killed in between."""
    run_sql(tmp_path / "db", "create table project (version integer, clock real)")
    with closing(Store(tmp_path / "db")) as store:
        assert (store.begin_batch("one"), store.time_of_last_commit()) == (1, 0.0)


@pytest.mark.parametrize("read_only", [False, True])
def test_added_field_has_its_default_in_old_rows(
    read_only: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = released_store(FIRST, "finished", tmp_path)
    add_migration(monkeypatch, *ADD_FIELD)
    for _ in range(2):
        with closing(Store(path, read_only)) as store:
            assert store.execute("select colour from workunit") == [("blue",)] * 12


def test_failed_migration_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = released_store(FIRST, "finished", tmp_path)
    before = tables_of(path)
    add_migration(monkeypatch, *ADD_FIELD, "drop table absent")
    with pytest.raises(BackendError, match="no such table: absent"):
        Store(path)
    assert tables_of(path) == before


def test_migration_is_skipped_if_another_process_was_first(tmp_path: Path) -> None:
    path = released_store(FIRST, "finished", tmp_path)
    with closing(sqlite3.connect(path, isolation_level=None)) as late:
        assert schema.version_of(late) == 2
        Store(path).close()
        schema.migrate(late)
        assert late.total_changes == 0


@pytest.mark.parametrize("mode", [0o700, 0o500], ids=["writable", "read-only"])
@pytest.mark.parametrize("commit", COMMITS)
def test_status_does_not_migrate(commit: str, mode: int, tmp_path: Path) -> None:
    path = released_store(commit, "finished", tmp_path)
    content = path.read_bytes()
    path.chmod(mode & 0o600)
    path.parent.chmod(mode)
    status, errors = (
        run_cli(name, "--json", tmp_path / "finished") for name in ("status", "errors")
    )
    path.parent.chmod(0o700)
    assert (status.exit_code, errors.exit_code) == (0, 0), status.output + errors.output
    assert json.loads(status.stdout)["jobs"]["handled"] == 12
    assert path.read_bytes() == content


def test_reader_of_an_old_store_cannot_write(tmp_path: Path) -> None:
    """A read-only store migrates a temporary copy, so a write to it would be lost silently."""
    path = released_store(FIRST, "finished", tmp_path)
    with closing(Store(path, read_only=True)) as store, pytest.raises(BackendError):
        store.begin_batch("another")


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize(
    ("version", "message"),
    [
        (99, r"newer version of PyBOINC \(schema 99; this one reads up to \d+\); upgrade PyBOINC"),
        (1, "is damaged: no release of PyBOINC has the schema version 1"),
        ("'x'", "is damaged: no release of PyBOINC has the schema version 'x'"),
    ],
)
def test_unknown_version_is_refused(
    version: object, message: str, read_only: bool, tmp_path: Path
) -> None:
    path = tmp_path / "db"
    Store(path).close()
    run_sql(path, f"update project set version = {version}")
    content = path.read_bytes()
    with pytest.raises(DirectoryDamaged, match=message):
        Store(path, read_only)
    assert path.read_bytes() == content
