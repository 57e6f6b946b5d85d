"""Finds the variables that a GPU job must compute itself, instead of getting the program's.

A script usually chooses its device when it is imported::

    device = "cuda" if torch.cuda.is_available() else "cpu"

A host that got the value of the user's laptop would leave its GPU idle.  So a local test run, in a
sandbox that imitates a host, records which variables get the program's value from the import alone.
Hosts compute those themselves.  The record is a file in the job's scratch directory, its *slot*.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pyboinc.executor.local.dependency_hashes import is_same_value
from pyboinc.executor.variable_pickler import VariableName

_FILE_NAME = "imported_variables"


def record_imported_variables(
    slot: str, imported: Mapping[VariableName, Any], sent: Mapping[VariableName, Any]
) -> None:
    """Add the variables whose *imported* value equals the one that the program has *sent*."""
    same = [".".join(name) for name in imported if is_same_value(imported[name], sent[name])]
    names = sorted({*read_imported_variables(slot), *same})
    Path(slot, _FILE_NAME).write_text(json.dumps(names), "ascii")


def read_imported_variables(slot: str) -> list[str]:
    path = Path(slot, _FILE_NAME)
    return list(json.loads(path.read_text("ascii"))) if path.exists() else []
