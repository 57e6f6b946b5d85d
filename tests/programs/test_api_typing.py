"""Tests what editors, type checkers and ``help()`` know about the public API."""

from __future__ import annotations

import ast
import os
import pydoc
import re
import subprocess
import sys
from pathlib import Path

from source import ROOT

import pyboinc
from pyboinc import errors
from pyboinc.config.keywords import LimitKeywords, SettingKeywords
from pyboinc.config.limits import LIMIT_READERS
from pyboinc.config.table import BY_NAME
from pyboinc.public_names import MODULE_BY_NAME

PROGRAM = """\
from pathlib import Path
from typing import assert_type

import pyboinc
from pyboinc import EncodeError, pyboinc_call, pyboinc_master

pyboinc_call("app_slave.py", 1, quorum=2, memory="2GB", delay_bound=None)
pyboinc_master(list, print, fault={"crash": 0.1}, include=[Path("a.csv")], max_output=64e6)
assert_type(pyboinc.Executor(2, quorum=2), pyboinc.Executor)
assert_type(pyboinc.Pool(2, directory="jobs", private_files=True, seed=1), pyboinc.Pool)
assert_type(pyboinc.JobsFailed("").failures, tuple[pyboinc.Failure, ...])
assert_type(EncodeError("").path, str)
pyboinc_call("app_slave.py", 1, qourum=2)  # wrong
pyboinc_call("app_slave.py", 1, seed=2)  # wrong
pyboinc_master(list, print, qourum=2)  # wrong
pyboinc_master(list, print, quorum=[2])  # wrong
pyboinc.Executor(qourum=2)  # wrong
pyboinc.ProcessPoolExecutor(qourum=2)  # wrong
pyboinc.Pool(qourum=2)  # wrong
pyboinc.pyboinc_cal("app_slave.py", 1)  # wrong
"""


def test_keywords_match_the_settings_table() -> None:
    assert SettingKeywords.__optional_keys__ == BY_NAME.keys()
    assert LimitKeywords.__optional_keys__ == LIMIT_READERS.keys()


def test_type_checkers_see_every_public_name() -> None:
    """``pyboinc`` loads its names lazily, so an ``if`` block imports them for type checkers."""
    tree = ast.parse(Path(pyboinc.__file__).read_text("utf-8"))
    (block,) = (node for node in tree.body if isinstance(node, ast.If))
    imported = {
        alias.asname: str(node.module).removeprefix("pyboinc.")
        for node in block.body
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
    }
    assert imported == MODULE_BY_NAME


def test_mypy_reports_exactly_the_mistakes(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    run = subprocess.run(
        [sys.executable, "-m", "mypy", "--follow-imports=silent", "program.py"],
        cwd=tmp_path,
        env={**os.environ, "MYPYPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    reported = {int(line) for line in re.findall(r"program\.py:(\d+): error", run.stdout)}
    wrong = {number for number, line in enumerate(PROGRAM.splitlines(), 1) if "# wrong" in line}
    assert reported == wrong, run.stdout + run.stderr


def test_help_documents_every_public_name() -> None:
    text = pydoc.plain(pydoc.render_doc(pyboinc))
    documented = re.findall(r"^ +(?:class )?(\w+)(?:\(|  )", text, re.MULTILINE)
    assert set(documented) >= MODULE_BY_NAME.keys()


def test_every_error_is_public() -> None:
    classes = {name: kind for name, kind in vars(errors).items() if isinstance(kind, type)}
    del classes["NoMasterHere"]  # internal: it ends a slave's import of the master's file
    assert {name: getattr(pyboinc, name) for name in classes} == classes
