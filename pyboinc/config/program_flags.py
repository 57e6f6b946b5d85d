"""Scans the source of the running program for its own flags, so that PyBOINC leaves them alone."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from glob import escape, iglob
from itertools import islice
from typing import NamedTuple

from pyboinc.users_files import is_users_file, users_file

_QUOTED_FLAG_PATTERN = re.compile(r"""["'](--?[^\W\d_][\w-]*)""")

_MAX_MODULES_IN_FOLDER = 200
"""The maximum number of modules, and of packages, that are considered in one folder."""


class ProgramFlags(NamedTuple):
    """The name of a program, and the flags found in its source."""

    name: str
    """The file name; empty if the process is not running a user's script, as in a notebook."""
    flags: frozenset[str] = frozenset()
    """The string literals in the source that look like flags."""

    def may_accept(self, flag: str) -> bool:
        """Return whether *flag* is one of these flags, possibly abbreviated or as in ``-n5``."""
        without_value = flag if flag.startswith("--") else flag[:2]
        return without_value in self.flags or any(known.startswith(flag) for known in self.flags)


def scan_program_flags(include_unimported: bool = False) -> ProgramFlags:
    """Return the flags in the source of the running program and of the user's modules.

    By default only imported modules are scanned.  *include_unimported* adds the user's modules that
    the program may import later.
    """
    main = users_file(sys.modules["__main__"])
    if not os.path.isfile(main):
        return ProgramFlags("")
    text = "\n".join(_read_sources(main, include_unimported))
    return ProgramFlags(os.path.basename(main), frozenset(_QUOTED_FLAG_PATTERN.findall(text)))


def _read_sources(main: str, include_unimported: bool) -> list[str]:
    """Return the source of the program *main* and of the user's modules that belong to it."""
    folder = os.path.join(os.path.dirname(main), "")
    imported = {users_file(module) for module in list(sys.modules.values())}
    files = {main} | {file for file in imported if file.startswith(folder)}
    candidates = {file for file in imported if file.endswith(".py")}
    if include_unimported:
        search_folders = filter(is_users_file, map(os.path.abspath, sys.path))
        candidates |= _modules_in({os.path.dirname(main), *search_folders})
    sources = [_read_source(file) for file in files]
    # Add a candidate only if the source read so far mentions it.  Unrelated files, such as slaves
    # and tests, may define flags that are not the program's.
    while mentioned := {file for file in candidates - files if _mentions_module(sources, file)}:
        sources += map(_read_source, mentioned)
        files |= mentioned
        if include_unimported:
            packages = {file for file in mentioned if os.path.basename(file) == "__init__.py"}
            candidates |= _modules_in(map(os.path.dirname, packages))
    return sources


def _modules_in(folders: Iterable[str]) -> set[str]:
    """Return the user's modules and packages in *folders*, up to a limit per folder."""
    files: set[str] = set()
    for folder in folders:
        for pattern in "*.py", "*/__init__.py":
            files.update(islice(iglob(f"{escape(folder)}/{pattern}"), _MAX_MODULES_IN_FOLDER))
    return {file for file in files if is_users_file(file)}


def _mentions_module(sources: list[str], file: str) -> bool:
    """Return whether *sources* mention *file* as a module (``table``, not ``table.py``)."""
    path = file.removesuffix(".py").removesuffix("/__init__")
    name = os.fsencode(os.path.basename(path)).decode("latin-1")  # as _read_source() does
    pattern = re.compile(rf"(?<!\w){re.escape(name)}(?!\w|\.py\b)")
    return any(name in source and pattern.search(source) for source in sources)


def _read_source(file: str) -> str:
    """Return the content of *file* decoded as Latin-1, or an empty string if it can't be read.

    Latin-1 never fails to decode, and is sufficient for finding ASCII flags.
    """
    try:
        with open(file, encoding="latin-1") as program:
            return program.read()
    except OSError:
        return ""
