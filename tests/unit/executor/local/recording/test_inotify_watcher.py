"""Tests which files of a directory that was not watched yet count as written by native code."""

from __future__ import annotations

import pytest

from pyboinc.executor.local.recording.file_journal import FileJournal
from pyboinc.executor.local.recording.inotify_watcher import InotifyWatcher

pytestmark = pytest.mark.linux  # inotify


@pytest.fixture
def journal(tmp_path):
    (tmp_path / ".pyboinc").mkdir()
    return FileJournal(str(tmp_path))


@pytest.mark.parametrize(
    ("announcements", "is_native"),
    [
        pytest.param([], True, id="unused by Python"),
        pytest.param(["opened"], True, id="read by Python"),
        pytest.param(["opened", "changed"], False, id="written by Python"),
    ],
)
@pytest.mark.parametrize("is_announced_earlier", [False, True])
def test_file_in_a_new_directory_is_written_natively_unless_python_announced_a_write(
    tmp_path, journal, announcements, is_native, is_announced_earlier
):
    watcher = InotifyWatcher([str(tmp_path)], journal)
    path = tmp_path / "run/field.csv"
    for kind in announcements:
        journal.append(kind, str(path))
    if is_announced_earlier:
        (tmp_path / "other.csv").touch()
        watcher.take()
    path.parent.mkdir()
    path.touch()
    assert watcher.take() == ({str(path): True} if is_native else {})
