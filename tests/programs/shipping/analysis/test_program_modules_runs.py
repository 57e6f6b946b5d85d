"""Tests that a program's chain of imports may be longer than Python's recursion limit.

The quick tests are in ``test_program_modules.py``.
"""

from __future__ import annotations

import sys
from pathlib import Path

from disks.file_trees import write_tree

from pyboinc.shipping.analysis.program_modules import ProgramModules


def test_chain_of_imports_may_exceed_the_recursion_limit(tmp_path: Path) -> None:
    names = [f"step{number}" for number in range(sys.getrecursionlimit())]
    files = {f"{name}.py": f"def f(): import step{index + 1}" for index, name in enumerate(names)}
    write_tree(tmp_path, {**files, "app_slave.py": "import step0"})
    assert list(ProgramModules(tmp_path, "app_slave.py").local) == names
