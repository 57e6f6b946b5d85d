"""Each way to touch a file gives the same event, and a simulation guards against each write."""

from __future__ import annotations

import os
import pickle
import shutil
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from pyboinc_simulator.probes.write_guard import WriteGuard

from pyboinc import file_events
from pyboinc.errors import ConfigurationError

HOOKS: list[Callable] = []


@pytest.fixture(scope="module", autouse=True)
def _audit_hook() -> None:
    def dispatch(name: str, arguments: tuple) -> None:
        for hook in HOOKS:
            hook(name, arguments)

    sys.addaudithook(dispatch)


@contextmanager
def hooked(hook: Callable) -> Iterator[None]:
    HOOKS.append(hook)
    try:
        yield
    finally:
        HOOKS.clear()


def connect(address: str) -> None:
    sqlite3.connect(address, uri=True).close()


def with_descriptor(directory: Path, action: Callable[[int], object]) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        action(descriptor)
    finally:
        os.close(descriptor)


READS = {
    "open": lambda path: path.read_bytes(),
    "bytes": lambda path: os.close(os.open(os.fsencode(path), os.O_RDONLY)),
    "read-only URI": lambda path: connect(f"{path.as_uri()}?mode=ro"),
    "immutable URI": lambda path: connect(f"{path.as_uri()}?cache=shared&immutable=1#part"),
}
CHANGES = {
    "open": lambda path: path.write_bytes(b""),
    "update": lambda path: path.open("r+b").close(),
    "os.open": lambda path: os.close(os.open(path, os.O_WRONLY | os.O_APPEND)),
    "truncate": lambda path: os.truncate(path, 0),
    "database": lambda path: sqlite3.connect(path).close(),
    "URI": lambda path: connect(f"{path.as_uri()}?mode=rw"),
    "URI with a host": lambda path: connect(path.as_uri().replace("//", "//localhost", 1)),
    "remove": os.remove,
    "remove by descriptor": lambda path: with_descriptor(
        path.parent, lambda descriptor: os.remove(path.name, dir_fd=descriptor)
    ),
    "rename by descriptor": lambda path: with_descriptor(
        path.parent, lambda fd: os.rename(path.name, "other", src_dir_fd=fd, dst_dir_fd=fd)
    ),
    "remove a tree above": lambda path: shutil.rmtree(path.parents[1]),
}


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "home" / "app" / "100% of é?.db"
    path.parent.mkdir(parents=True)
    path.touch()
    return path


@pytest.mark.parametrize(
    "touch", [*READS.values(), *CHANGES.values()], ids=[*READS, *(f"{c}!" for c in CHANGES)]
)
def test_event_has_the_absolute_path(file: Path, touch: Callable) -> None:
    events = []
    with hooked(lambda *event: events.append(file_events.decode(*event))):
        touch(file)
    assert str(file) in [event.path for event in events if event]


@pytest.mark.parametrize("way", CHANGES)
def test_write_guard_refuses_each_change(file: Path, tmp_path: Path, way: str) -> None:
    guard = WriteGuard(str(tmp_path / "scratch"), str(file.parent))
    with pytest.raises(ConfigurationError, match="leave yours alone"), hooked(guard.on_audit_event):
        CHANGES[way](file)


@pytest.mark.parametrize("way", READS)
def test_write_guard_allows_each_read(file: Path, tmp_path: Path, way: str) -> None:
    guard = WriteGuard(str(tmp_path / "scratch"), str(file.parent))
    with hooked(guard.on_audit_event):
        READS[way](file)
    assert guard.files_outside == {}


@pytest.mark.parametrize("address", ["", ":memory:", "file::memory:", "file:name?mode=memory"])
def test_database_in_memory_is_no_file(address: str) -> None:
    assert file_events.decode("sqlite3.connect", (address,)) is None


def test_write_guard_allows_a_lock_directory(file: Path, tmp_path: Path) -> None:
    guard = WriteGuard(str(tmp_path / "scratch"), str(file.parent))
    lock = file.with_name("lock")
    with hooked(guard.on_audit_event):
        lock.mkdir()
        lock.rmdir()
    assert not lock.exists()


@pytest.mark.parametrize("opener", ["connect", "Connection"])
def test_original_database_can_be_read_but_not_written_by_its_uri(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, opener: str
) -> None:
    with closing(sqlite3.connect(file)) as database:
        database.execute("create table rates as select 7")
    for module in (sqlite3, sqlite3.dbapi2):  # so that the guard's change is undone
        monkeypatch.setattr(module, "connect", sqlite3.connect)
        monkeypatch.setattr(module, "Connection", sqlite3.Connection)
    guard = WriteGuard(str(tmp_path / "scratch"), str(file.parent))
    guard.patch_sqlite()

    with hooked(guard.on_audit_event):
        database = getattr(sqlite3, opener)(f"{file.as_uri()}?mode=rw", uri=True)
    with closing(database):
        assert database.execute("select * from rates").fetchall() == [(7,)]
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            database.execute("delete from rates")
        assert isinstance(database, sqlite3.Connection)
        with pytest.raises(TypeError, match="cannot pickle"):
            pickle.dumps(database)
