"""What is said of a call that has raised on a host which lacks something of this computer's."""

from __future__ import annotations

import shutil
from types import SimpleNamespace

import pytest

from pyboinc.pools.dispatch.in_place_queue import InPlaceQueue
from pyboinc.pools.program_calls import HostDetails


@pytest.mark.parametrize(
    ("error", "path"),
    [
        (FileNotFoundError(2, "", "table.csv"), "/table.csv"),
        (FileNotFoundError(2, "", "sh"), shutil.which("sh")),
        (FileNotFoundError(2, "", "nowhere.csv"), None),
        (ModuleNotFoundError(name="simpy"), "/simpy/__init__.py"),
        (NameError("solver"), "/opt/solver.so"),
        (ValueError(), None),
    ],
)
def test_path_is_named_if_it_is_here_and_explains_the_error(tmp_path, error, path):
    (tmp_path / "table.csv").touch()
    queue = SimpleNamespace(working_directory=str(tmp_path))
    details = HostDetails("node1", {}, [], lacking_file="/opt/solver.so")
    text = InPlaceQueue._explain_lacking_path(queue, error, details)
    assert f"{path}; put that on a disk" in text if path else text == ""
