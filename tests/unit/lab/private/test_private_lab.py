"""Which directory the lab of a run with ``--ssh`` takes, and which batch it sees there."""

from __future__ import annotations

import json

import pytest

from pyboinc.errors import BackendError
from pyboinc.jobs.jobdir.paths import RELATIVE_PATHS, JobPaths
from pyboinc.lab.private import private_lab
from pyboinc.lab.private.private_lab import choose_directory, link_batch
from pyboinc.lab.server import absent_batches


@pytest.fixture
def paths(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(private_lab, "_HANDOVER_SECONDS", 0.0)
    return JobPaths(tmp_path / "job").private_lab


def test_runs_at_the_same_time_get_different_directories(paths):
    assert choose_directory(paths, may_move=True) != choose_directory(paths, may_move=True)


def test_command_does_not_take_a_batch_away_from_its_lab(paths):
    lab = choose_directory(paths, may_move=True)
    lab.mkdir()
    link_batch(lab, "project", paths, "token")
    with pytest.raises(BackendError, match="another run"):
        choose_directory(paths, may_move=False)


@pytest.mark.parametrize(("project", "kept"), [("first", ["new"]), ("second", [])])
def test_lab_sees_only_its_own_copy_of_the_current_batch(tmp_path, paths, project, kept):
    link_batch(tmp_path, "first", paths, "old")
    for token in "old", "new":
        (tmp_path / "people/me" / token).mkdir(parents=True)
    link_batch(tmp_path, project, paths, "new")
    assert [path.name for path in tmp_path.glob("people/me/*")] == kept
    assert [path.name for path in paths.batches.glob("*/me/*")] == kept


@pytest.mark.parametrize("is_deleted", [False, True])
def test_other_scripts_batch_may_return_until_it_is_finished_or_deleted(
    tmp_path, paths, is_deleted
):
    def run_script(name):
        link_batch(tmp_path, "project", JobPaths(tmp_path / name).private_lab, name)

    link_batch(tmp_path, "project", paths, "token")
    metadata = (tmp_path / "people/me/token" / RELATIVE_PATHS.lab.metadata).resolve()
    metadata.parent.mkdir(parents=True)
    metadata.write_text(json.dumps({"name": "pyboinc_1a"}))
    for name in "second", "third":
        run_script(name)
        assert absent_batches.may_return(tmp_path, "pyboinc_1a")

    metadata.write_text(json.dumps({"name": "pyboinc_1a", "was_finished": True}))
    if is_deleted:
        metadata.unlink()
    assert not absent_batches.may_return(tmp_path, "pyboinc_1a")
    run_script("fourth")
    assert not list(tmp_path.glob("absent/*"))
