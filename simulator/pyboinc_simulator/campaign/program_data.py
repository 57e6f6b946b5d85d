"""Finds the data files that a program reads from outside its own directory.

A simulation runs the program in a copy of its directory, so these files must be copied too.  Each
function maps the relative name that a copy must have to the original file.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from pyboinc.app.data_files import DataFiles
from pyboinc.users_files import is_shared_folder


def _find_data_files(program: Path, start: Path) -> DataFiles:
    """Find the data files named in the program's source, resolving paths against *start*."""
    data = DataFiles(start, [start])
    with suppress(SyntaxError, ValueError):  # running the program reports the error
        data.add_module(ast.parse(program.read_bytes()), program)
    return data


def data_in_current_directory(program: Path, arguments: Sequence[str]) -> dict[str, Path]:
    """Return the files that the program reads from the current directory, by relative name.

    The names come from its source and its arguments.  This supports the common layout in which
    users run ``python scripts/fit.py`` from the parent of ``scripts`` and ``data``.
    """
    current, original = Path.cwd(), program.parent.resolve()
    if current == original:
        return {}
    files = {}
    for argument in arguments:
        name = os.path.normpath(argument.rpartition("=")[2])  # also finds --data=NAME
        if not name.startswith((os.sep, os.pardir)) and (current / name).is_file():
            files[name] = current / name
    # A home or temporary directory holds unrelated files whose names could match by chance.
    if not is_shared_folder(str(current)):
        for name, path in _find_data_files(program, current).files_read().items():
            if not path.is_relative_to(original):
                files[name] = path
    return {name: path for name, path in files.items() if not (original / name).exists()}


def data_in_parent_directory(program: Path) -> dict[str, Path]:
    """Return the files in the parent directory that the program names, such as ``../data.csv``."""
    files = {}
    for name, path in _find_data_files(program, program.parent).files_read_outside().items():
        first_part, _, rest = os.path.normpath(name).partition(os.sep)
        if first_part == os.pardir and rest and not rest.startswith(os.pardir + os.sep):
            files[rest] = path
    return files
