"""Tests pipelines in which one function changes, in place, the files that another has written."""

import pytest

from pyboinc.executor.cache.updated_files import FileWrite, UpdatedFiles, WriteKind, paths_written
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.own_files import Change


@pytest.mark.parametrize(
    ("writes", "is_found"),
    [
        pytest.param(
            [("f", b"1", WriteKind.UPDATE), ("g", b"2", WriteKind.UPDATE)], True, id="pipeline"
        ),
        pytest.param(
            [("f", b"1", WriteKind.UPDATE), ("g", b"2", WriteKind.REPLACE)],
            False,
            id="scratch file",
        ),
        pytest.param(
            [
                ("f", b"1", WriteKind.UPDATE),
                ("f", b"2", WriteKind.UPDATE),
                ("g", b"3", WriteKind.UPDATE),
            ],
            False,
            id="shared",
        ),
        pytest.param(
            [("f", b"1", WriteKind.APPEND), ("g", b"2", WriteKind.APPEND)], False, id="appended"
        ),
    ],
)
def test_only_a_change_to_one_calls_file_is_an_update(writes, is_found):
    files = UpdatedFiles(lambda: [FileWrite("a", (n, 0), *each) for n, each in enumerate(writes)])
    assert bool(files.find_outdated((0, 0), ["a"], is_finished=True)) is is_found


def test_appending_to_a_log_is_no_update():
    change = Change("file", 0, "run.log", offset=10, basis="read")
    assert paths_written(JobOutput([None], file_changes=[change]), 0, ["/job"]) == {}


@pytest.mark.parametrize(
    ("paths", "is_finished", "expected"),
    [("a", True, None), ("ab", False, None), ("ab", True, "a")],
)
def test_table_that_subprocesses_may_share_is_not_written_again_on_resume(
    paths, is_finished, expected
):
    calls = [("simulate", False), ("simulate", False), ("sort", True)] * 2
    writes = [
        FileWrite(path, (number, 0), function, bytes([number]), WriteKind.UPDATE, is_certain)
        for number, (function, is_certain) in enumerate(calls)
        for path in paths
    ]
    assert UpdatedFiles(lambda: writes).find_outdated((0, 0), ["a"], is_finished) == expected


def test_update_of_one_of_the_files_that_c_code_has_written_outdates_its_writers():
    writes = [
        FileWrite(path, (number, 0), "simulate", bytes([number]), WriteKind.UPDATE, False)
        for number in range(2)
        for path in "ab"
    ]
    writes.append(FileWrite("a", (2, 0), "scale", b"", WriteKind.UPDATE))
    assert UpdatedFiles(lambda: writes).find_outdated((0, 0), ["a"], is_finished=True) == "a"
