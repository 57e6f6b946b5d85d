"""Tests that several masters can write the same file to a BOINC project at the same time.

The file is an input *template*, the XML from which BOINC's ``create_work`` creates a job.
"""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pyboinc.backends.boinc.create_work import JobShape, ensure_template
from pyboinc.config.limits import Limits


def test_concurrent_masters_can_write_same_template(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "templates").mkdir()
    project: Any = SimpleNamespace(app="squares", root=tmp_path)
    rename = os.rename

    def publish(source: str, target: str) -> None:
        """Rename the file, but first let another master write the same template."""
        monkeypatch.setattr(os, "rename", rename)
        with monkeypatch.context() as other:
            # Another process ID gives the other master's temporary file another name.
            other.setattr(os, "getpid", lambda: 1)
            ensure_template(project, JobShape(Limits()))
        rename(source, target)

    monkeypatch.setattr(os, "rename", publish)
    name = ensure_template(project, JobShape(Limits()))
    assert os.listdir(tmp_path / "templates") == [Path(name).name]
    assert (tmp_path / name).read_text().endswith("</input_template>\n")
