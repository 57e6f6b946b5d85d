"""Tests that a batch's files get unguessable names in a project's public download directory.

To *stage* a file is to put it there.  The names are derived from a secret that each batch has.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.pauses import shorten_pauses
from boinc_project.place import StandIn
from servers.contract import BoincHarness

from pyboinc.backends.boinc import job_maker
from pyboinc.shipping.archive import signing


class Killed(BaseException):
    """Imitates a kill, since no handler for ordinary exceptions catches it."""


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BoincHarness]:
    """A harness with two calls that have not been submitted yet."""
    mariadb.require()
    shorten_pauses(monkeypatch.setattr)
    with closing(BoincHarness(tmp_path / "job")) as harness:
        harness.call(2, 3)
        yield harness
    StandIn.close_all()


def staged_inputs(harness: BoincHarness) -> list[str]:
    return sorted(name for name in harness.project.downloads() if name.endswith(".in"))


def submit(harness: BoincHarness) -> None:
    harness.open()
    harness.submit()


def kill_before_create_work(harness: BoincHarness) -> None:
    """Kill the master after it has staged the inputs, but before BOINC creates the jobs."""

    def kill(*_: object) -> None:
        raise Killed

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(job_maker, "run_create_work", kill)
        with pytest.raises(Killed):
            submit(harness)
    harness.kill()


def name_inputs_as_earlier_releases(patch: pytest.MonkeyPatch) -> None:
    """Give inputs guessable names, as the releases 320ff60, b2cf6ef9 and 0b6a8a18 did."""
    patch.setattr(job_maker, "_input_name", lambda _, workunit: f"{workunit}.in")
    patch.setattr(job_maker, "unstage_file", lambda *_: None)


def test_file_names_cannot_be_derived_from_public_facts(
    harness: BoincHarness, tmp_path: Path
) -> None:
    """The same code, inputs, batch number and token give other names at another project.

    The token is the ID by which a master finds its batch again; the project stores it in the
    batch's name.
    """
    submit(harness)
    assert [re.sub("[0-9a-f]{32}", "X", name) for name in staged_inputs(harness)] == [
        "pyb_1_0_X.in",
        "pyb_1_1_X.in",
    ]
    assert len({name.rpartition("_")[2] for name in staged_inputs(harness)}) == 2
    with closing(BoincHarness(tmp_path / "other" / "job")) as twin:
        key = signing.generate()
        twin.project.key.unlink()
        signing.save(key, twin.project.key)
        (twin.project.pyboinc_folder / "public_key").write_text(signing.public_key(key))
        twin.call(2, 3)
        submit(twin)
        assert twin.project.workunits() == harness.project.workunits()
        assert twin.project.batch()["name"] == harness.project.batch()["name"]
        assert twin.project.downloads() & harness.project.downloads() == set()


def test_kill_before_creation_leaves_no_second_input(harness: BoincHarness) -> None:
    kill_before_create_work(harness)
    staged = staged_inputs(harness)
    submit(harness)
    assert (staged_inputs(harness), len(staged)) == (staged, 2)
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_1"]


def test_lost_input_is_restored_even_if_the_secret_is_lost(harness: BoincHarness) -> None:
    submit(harness)
    harness.kill()
    staged = staged_inputs(harness)
    harness.world.download(staged[0]).unlink()
    # The secret of batch 1 is all zeros, as after a power cut.  It must not be used for new names.
    (harness.project.pyboinc_folder / "archives/1.secret").write_bytes(bytes(64))
    harness.call(4)
    submit(harness)
    assert staged_inputs(harness)[:2] == staged
    assert staged_inputs(harness)[2] != job_maker._input_name(bytes(64), "pyb_1_2")
    harness.wait_for_outcomes(3)
    assert harness.outcomes() == {"0.out": 4, "1.out": 9, "2.out": 16}


def test_batch_with_input_names_of_earlier_release_resumes(harness: BoincHarness) -> None:
    with pytest.MonkeyPatch.context() as patch:
        name_inputs_as_earlier_releases(patch)
        submit(harness)
    harness.kill()
    harness.world.download("pyb_1_0.in").unlink()
    harness.call(4)
    submit(harness)
    assert staged_inputs(harness)[:2] == ["pyb_1_0.in", "pyb_1_1.in"]
    assert harness.project.workunits() == ["pyb_1_0", "pyb_1_1", "pyb_1_2"]
    harness.wait_for_outcomes(3)
    assert harness.outcomes() == {"0.out": 4, "1.out": 9, "2.out": 16}


def test_inputs_that_a_killed_release_staged_are_removed(harness: BoincHarness) -> None:
    """A master of an earlier release was killed, and left inputs with guessable names."""
    with pytest.MonkeyPatch.context() as patch:
        name_inputs_as_earlier_releases(patch)
        kill_before_create_work(harness)
    half_staged = harness.world.download("pyb_1_1.in")
    half_staged.rename(half_staged.with_name(".pyb_1_1.in.tmp"))
    submit(harness)
    assert [
        name for name in harness.project.downloads() if not re.search("[0-9a-f]{32}", name)
    ] == []
    assert len(staged_inputs(harness)) == 2
