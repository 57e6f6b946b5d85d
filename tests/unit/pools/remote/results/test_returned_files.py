"""Tests pools whose calls read large files, return files and use several cores on hosts."""

from __future__ import annotations

import os
from hashlib import sha256

import pytest
from pools.hostile_outputs import NAMES
from pools.pool_files import Landing

from pyboinc.errors import RejectedResult
from pyboinc.jobs.jobdir import JobDirectory, cleaning
from pyboinc.pools.job_output import unpack_output
from pyboinc.pools.remote.packing.requirements import Requirements
from pyboinc.pools.returned_paths import RETURNED_PATHS
from pyboinc.reuse.program_files import PROGRAM_FILES
from pyboinc.slave.call_format import APPENDED


@pytest.fixture(autouse=True)
def forget_returned_paths():
    yield
    RETURNED_PATHS.clear()


IN_THE_WAY = {
    "input": ("input.txt", "would replace an input"),
    "input of the main program": ("parameters.txt", "would replace an input"),
    "shell script": ("run.sh", "would replace a program"),
    "link": ("link.txt", "would replace a link"),
    "existing directory": ("data", "no room because of the directory data"),
    "path through a link": ("elsewhere/a.txt", "is behind the link elsewhere"),
    "path through a file": ("input.txt/a", "no room because of the file input.txt"),
    "checkpoint": ("pyboinc_checkpoint", "PyBOINC's own files"),
    "settings": ("pyboinc.toml", "PyBOINC's own files"),
}


@pytest.mark.parametrize("case", [*NAMES, *IN_THE_WAY])
def test_hostile_file_is_refused_before_anything_is_written(tmp_path, monkeypatch, case):
    job = tmp_path / "job"
    (job / "data").mkdir(parents=True)
    (job / "input.txt").write_text("input")
    (job / "run.sh").write_text("#!/bin/sh\n")
    (job / "parameters.txt").write_text("read by the program")
    monkeypatch.setattr(PROGRAM_FILES.earlier_contents, "read_files", {str(job / "parameters.txt")})
    (job / "link.txt").symlink_to("input.txt")
    (job / "elsewhere").symlink_to(tmp_path)
    name, reason = {**NAMES, **IN_THE_WAY}[case]

    with pytest.raises(RejectedResult, match=reason):
        Landing(job).receive(name)
    written = (path for path in tmp_path.rglob("*") if path.is_file())
    assert b"from a host" not in {path.read_bytes() for path in written}


@pytest.mark.parametrize(
    "files", [{"0": []}, {0: ()}, {0: [("a", b"")]}, {0: [(5, "a", b"")]}, {0: [(0, "a", "")]}]
)
def test_malformed_list_of_files_is_refused(files):
    with pytest.raises(RejectedResult, match="malformed"):
        unpack_output(None, None, ([None], {}, files))


@pytest.mark.parametrize("name", ["run.sh", "input.txt"])
def test_returned_program_or_input_is_replaced_but_kept(tmp_path, name):
    Landing(tmp_path).receive(name, b"#!/bin/sh\n")
    Landing(tmp_path).receive(name, b"#!/bin/bash\n")

    assert (tmp_path / name).read_bytes() == b"#!/bin/bash\n"
    assert (tmp_path / name).stat().st_mode & 0o111 == 0
    assert (tmp_path / ".pyboinc/replaced/previous" / name).read_bytes() == b"#!/bin/sh\n"


def test_file_that_is_not_declared_is_refused(tmp_path):
    with pytest.raises(RejectedResult, match="does not match the setting outputs"):
        Landing(tmp_path, ["*.png"]).receive("a.txt")


def test_files_count_towards_the_limit_even_if_they_share_their_content(tmp_path):
    content = bytes(400)
    output = unpack_output(None, None, ([None], {}, {0: [(0, name, content) for name in "abc"]}))
    landing = Landing(tmp_path)
    with pytest.raises(RejectedResult, match="more than 1,000 bytes"):
        landing.files.check(landing.job, landing.function, output)


@pytest.mark.parametrize("names", [("7.png/x", "7.png"), ("7.png", "7.png/x")])
def test_returned_file_cannot_block_the_place_of_another(tmp_path, names):
    landing = Landing(tmp_path)
    landing.receive(names[0], b"first")
    landing.receive(names[1], b"second")

    assert (tmp_path / names[1]).read_bytes() == b"second"
    assert [path.read_bytes() for path in tmp_path.glob(f".pyboinc/replaced/*/{names[0]}")] == [
        b"first"
    ]
    assert len(landing.warnings) == 1


def test_file_may_go_through_a_link_that_the_setting_names(tmp_path):
    (tmp_path / "scratch").mkdir()
    (tmp_path / "linked").symlink_to("scratch")
    Landing(tmp_path).receive("linked/a.txt")
    assert (tmp_path / "scratch/a.txt").read_bytes() == b"from a host"


def kept_files(path):
    return sorted(file.read_bytes() for file in (path / ".pyboinc/replaced").glob("*-*"))


def test_two_calls_with_one_file_name_are_reported_and_both_files_kept(tmp_path):
    landing = Landing(tmp_path)
    for content in (b"first", b"second", b"third"):
        landing.receive("a.txt", content)

    (warning,) = landing.warnings
    assert warning.startswith("two calls have returned a.txt")
    assert (tmp_path / "a.txt").read_bytes() == b"third"
    assert kept_files(tmp_path) == [b"first", b"second"]


def test_users_file_is_kept_and_a_cached_one_replaces_a_returned_one_without_a_note(tmp_path):
    (tmp_path / "a.txt").write_bytes(b"mine")
    Landing(tmp_path).receive("a.txt", b"first run")
    later = Landing(tmp_path)
    later.receive("a.txt", b"second run")

    assert later.warnings == []
    assert kept_files(tmp_path) == [b"mine"]


def test_previous_version_of_a_returned_file_is_kept_until_the_next_one_differs(tmp_path):
    for content in (b"first", b"second", b"third", b"third"):
        Landing(tmp_path).receive("plots/a.txt", content)

    assert (tmp_path / "plots/a.txt").read_bytes() == b"third"
    assert (tmp_path / ".pyboinc/replaced/previous/plots/a.txt").read_bytes() == b"second"
    assert kept_files(tmp_path) == []


@pytest.mark.parametrize("names", [("a/b", "a"), ("a", "a/b")])
def test_previous_version_cannot_block_the_place_of_another(tmp_path, names):
    for name in names:
        Landing(tmp_path).receive(name, name.encode())
        Landing(tmp_path).receive(name, b"new")
    assert (tmp_path / ".pyboinc/replaced/previous" / names[1]).read_text() == names[1]


def test_files_that_are_returned_again_do_not_crowd_out_others():
    RETURNED_PATHS.add("gain.txt", 0)
    for number in range(5_000):
        RETURNED_PATHS.add(f"{number % 500}.txt", number)
    assert "gain.txt" in RETURNED_PATHS.latest_of_first(len(RETURNED_PATHS))


def test_two_calls_with_one_file_name_are_reported_even_if_the_files_are_equal(tmp_path):
    landing = Landing(tmp_path)
    landing.receive("rows.csv")
    landing.receive("rows.csv")
    assert ["with the same content" in warning for warning in landing.warnings] == [True]


def test_input_of_a_function_that_returns_no_files_is_protected_too(tmp_path):
    (tmp_path / "input.txt").write_text("input")
    landing = Landing(tmp_path)
    landing.files.check(landing.job, landing.function, unpack_output(None, None, ([None], {})))
    landing.sent_with(Requirements(outputs=["*"]))
    with pytest.raises(RejectedResult, match="would replace an input"):
        landing.receive("input.txt")


@pytest.mark.parametrize("name", ["input.txt", "run.sh"])
def test_host_cannot_replace_an_input_by_first_returning_it_unchanged(tmp_path, name):
    (tmp_path / name).write_bytes(b"#!/bin/sh\n" if name == "run.sh" else b"input")
    landing = Landing(tmp_path)
    landing.receive(name, (tmp_path / name).read_bytes())
    for each in (landing, Landing(tmp_path)):
        with pytest.raises(RejectedResult, match="would replace"):
            each.receive(name)


def test_earlier_runs_file_stays_while_later_stages_replace_its_successor(tmp_path):
    Landing(tmp_path).receive("a.txt", b"earlier run")
    landing = Landing(tmp_path)
    landing.receive("a.txt", b"first stage")
    sent = {"a.txt": sha256(b"first stage").hexdigest()}
    landing.sent_with(landing.job.requirements.with_files(sent))
    landing.receive("a.txt", b"second stage", sequence=1)
    assert (tmp_path / ".pyboinc/replaced/previous/a.txt").read_bytes() == b"earlier run"


def withheld_files(path):
    return sorted(file.read_bytes() for file in path.glob(".pyboinc/withheld/*"))


@pytest.mark.parametrize(
    ("content", "modified_at", "is_new", "stays"),
    [
        (b"corrected", 200, True, True),
        (b"corrected", 200, False, True),
        (b"corrected", 50, True, False),  # a new run overwrites it, as Python would
        (b"corrected", 50, False, True),  # moved here with its old date
        (b"", 200, False, False),  # the shell has emptied it
    ],
)
def test_changed_file_stays_if_it_is_newer_than_the_job(
    tmp_path, content, modified_at, is_new, stays
):
    path = tmp_path / "a.txt"
    Landing(tmp_path).receive("a.txt", b"first")
    path.write_bytes(content)
    os.utime(path, (modified_at, modified_at))
    landing = Landing(tmp_path, began_at=100)
    assert landing.receive("a.txt", b"second", is_new=is_new) == {}

    assert path.read_bytes() == (content if stays else b"second")
    assert withheld_files(tmp_path) == [b"second"] * stays
    assert ("a.txt is not replaced" in "".join(landing.warnings)) is stays


def test_calls_replace_what_their_program_and_other_calls_have_written(tmp_path, monkeypatch):
    for name in ("program.txt", "extended.txt"):
        (tmp_path / name).write_text("old")
    monkeypatch.setattr(PROGRAM_FILES, "written", {str(tmp_path / "program.txt")})
    landing = Landing(tmp_path, began_at=100)
    landing.receive("call.txt", b"first")
    landing.receive("extended.txt", b"row", APPENDED)
    for name in ("program.txt", "call.txt", "extended.txt"):
        landing.receive(name, b"last", sequence=1, is_new=True)
        assert (tmp_path / name).read_bytes() == b"last"


def test_only_ten_newer_files_are_named_but_all_outputs_are_kept(tmp_path):
    landing = Landing(tmp_path, began_at=100)
    for number in range(12):
        (tmp_path / f"{number}.txt").write_text("mine")
        landing.receive(f"{number}.txt")
    assert (len(landing.warnings), len(withheld_files(tmp_path))) == (10, 12)
    assert "any further such files" in landing.warnings[-1]


def test_cleaning_keeps_the_copy_of_a_users_file(tmp_path):
    (tmp_path / "a.txt").write_bytes(b"mine")
    for content in (b"first run", b"second run"):
        Landing(tmp_path).receive("a.txt", content)

    (kept,) = cleaning.remove_all(JobDirectory(tmp_path))
    assert [file.read_bytes() for file in kept.iterdir()] == [b"mine"]
    assert not (tmp_path / ".pyboinc").exists()
