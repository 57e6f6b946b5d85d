"""When the files that a call has written on its host count as visible here."""

from __future__ import annotations

import pytest

from pyboinc.pools.in_place import visibility
from pyboinc.system import storage


@pytest.fixture
def file_system(monkeypatch):
    def pretend(kind):
        monkeypatch.setattr(storage, "file_system_of", lambda path: kind)
        monkeypatch.setattr(storage, "_is_network_by_device", {})

    return pretend


@pytest.mark.parametrize(
    ("kind", "lag_of_directory", "lag_of_file", "outdated"),
    [
        ("nfs4", 0, 0, None),
        ("nfs4", 1, 0, "."),
        ("nfs4", 0, 1, "out"),
        ("nfs4", -1, -1, None),  # another call has changed both since
        ("ext4", 1, 1, None),  # the host has another disk at that path
    ],
)
def test_path_is_outdated_while_it_is_older_than_on_the_host(
    tmp_path, file_system, kind, lag_of_directory, lag_of_file, outdated
):
    file_system(kind)
    (tmp_path / "out").touch()
    times = visibility.change_times([str(tmp_path / "out")])
    times[str(tmp_path)] += lag_of_directory
    times[str(tmp_path / "out")] += lag_of_file
    assert visibility.first_outdated(times) == (outdated and str(tmp_path / outdated))


def test_file_that_was_removed_later_is_not_waited_for(tmp_path, file_system):
    file_system("nfs4")
    (tmp_path / "out").touch()
    times = visibility.change_times([str(tmp_path / "out")])
    (tmp_path / "out").unlink()
    assert visibility.first_outdated(times) is None


@pytest.mark.parametrize(
    ("kind", "shared", "is_named"),
    [("ext4", "job", True), ("ext4", ".", False), ("nfs", "job", False)],
)
def test_missing_file_is_named_unless_it_is_on_a_shared_disk(
    tmp_path, file_system, kind, shared, is_named
):
    file_system(kind)
    path = str(tmp_path / "out")
    found = visibility.first_left_on_host({str(tmp_path): 0, path: 0}, [str(tmp_path / shared)])
    assert found == (path if is_named else None)
