"""Tests which paths a job's Python code does not find."""

import os

import pytest

from pyboinc.worker.host_view import is_hidden_from_python


@pytest.mark.parametrize(
    ("name", "creates", "is_hidden"),
    [
        ("own/data.csv", False, True),
        ("own/data.csv", True, True),
        ("shared/scratch", False, True),
        ("shared/scratch", True, False),
        ("shared/absent/scratch", True, True),
        (os.__file__, False, False),
    ],
    ids=lambda value: os.path.basename(str(value)),
)
def test_users_files_are_hidden_except_new_ones_in_shared_folders(
    name, creates, is_hidden, tmp_path
):
    (tmp_path / "own").mkdir()
    (tmp_path / "shared").mkdir()
    (tmp_path / "shared").chmod(0o1777)
    assert is_hidden_from_python(str(tmp_path / name), creates) is is_hidden
