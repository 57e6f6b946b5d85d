"""An open temporary file without a name is no input of a pool's function."""

from __future__ import annotations

import tempfile

from pyboinc.executor.local.function_snapshot import _open_input_files


def test_only_the_named_one_of_two_open_files_is_an_input(tmp_path):
    named = tmp_path / "table"
    with named.open("w+"), tempfile.TemporaryFile(dir=tmp_path):
        found = [path for path in _open_input_files() if path.startswith(str(tmp_path))]
    assert found == [str(named)]
