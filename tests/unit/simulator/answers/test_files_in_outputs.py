"""The files in a job's output are shown, compared and altered apart from its value."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from pyboinc_simulator.answers.as_lines import lines_of_output
from pyboinc_simulator.answers.compare import Answer, compare
from pyboinc_simulator.answers.files_written import ChangedFile, file_with
from pyboinc_simulator.answers.lines import ChangeKind
from pyboinc_simulator.answers.returned_files import differing_files, with_files
from pyboinc_simulator.campaign.altered_outputs import alter, far_off, with_one_wrong_part

from pyboinc import codec


def answer_with(name: str, original: bytes | None, actual: bytes | None) -> Answer:
    change = ChangedFile(file_with(original), file_with(actual))
    return Answer(returned_names=frozenset({"a.txt"}), changed_returns={name: change})


def test_lines_of_an_output_name_its_files_and_leave_out_logs() -> None:
    files = {"a.txt": b"x 1\n", "b.bin": b"\xff", "run.log": b"resumed"}
    assert lines_of_output(with_files(codec.encode(4), files)) == [
        "output = 4",
        "file a.txt: x 1",
        "file b.bin: 1 bytes with the checksum 4278190080",
    ]


def test_returned_database_is_compared_by_its_rows(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "a.db")) as database:
        database.executescript("create table t (x); insert into t values (5)")
    output = with_files(codec.encode(4), {"a.db": (tmp_path / "a.db").read_bytes()})
    assert lines_of_output(output)[-1] == "file a.db: t: (5,)"


def test_files_of_calls_are_shown_by_name_and_are_not_altered_as_numbers() -> None:
    files = {0: [(1, "a.txt", b"x")]}
    assert lines_of_output(codec.encode(([2], {}, files)))[-1] == "file a.txt: x"
    assert alter(([2], {}, files), far_off) == ([4], {}, {0: [(1, "a.txt", b"x")]})


def test_wrong_output_has_either_another_value_or_another_file() -> None:
    right = with_files(codec.encode(1), {"a.txt": b"abc"})
    wrong = with_files(codec.encode(2), {"a.txt": b"another time stamp"})
    outputs = (with_one_wrong_part(right, wrong, salt) for salt in range(0, 2**22, 99_991))
    changes = {
        (codec.decode(output, codec.Registry({})), *differing_files(right, output))
        for output in outputs
    }
    assert changes == {(2,), (1, "a.txt")}


def test_missing_returned_file_is_named() -> None:
    comparison = compare(
        Answer(returned_names=frozenset({"a.txt"})), answer_with("job 1's a.txt", b"1", None)
    )
    assert comparison.lines == ["job 1's a.txt is missing"]


def test_returned_file_that_varies_without_faults_is_masked() -> None:
    actual, repeat = (answer_with("job 1's a.txt", b"at 1", text) for text in (b"at 2", b"at 3"))
    baseline = Answer(returned_names=frozenset({"a.txt"}))
    assert compare(baseline, actual).change is ChangeKind.VALUE
    assert compare(baseline, actual, [repeat]).change is ChangeKind.NONE


def test_value_that_resembles_a_pools_output_is_compared_whole() -> None:
    first, second = (
        codec.encode(([1], {}, {name: []}), "the output", codec.Registry({})) for name in "ab"
    )
    assert lines_of_output(first) != lines_of_output(second)
