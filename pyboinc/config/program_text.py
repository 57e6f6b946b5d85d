"""Finds the flags that the source of a master program names, so that PyBOINC leaves them to it."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from glob import escape, iglob
from itertools import islice
from typing import NamedTuple

from pyboinc.users_files import is_users_file, users_file

_FLAG_IN_TEXT = re.compile(r"""["'](--?[^\W\d_][\w-]*)""")

_MAX_MODULES_IN_FOLDER = 200
"""How many modules of a folder are looked at, at most."""


class ProgramText(NamedTuple):
    """The name of a program, and the flags that its source names."""

    name: str
    """The file's name; empty if the process runs no program of the user's, as in a notebook."""
    flags: frozenset[str] = frozenset()
    """The flags that the text names: literals that begin with a dash."""

    def has(self, flag: str) -> bool:
        """Return whether the program has *flag*, maybe abbreviated, or with a value as ``-n5``."""
        short = flag[:2] if not flag.startswith("--") else flag
        return any(own.startswith(flag) or own == short for own in self.flags)


def read_program_text(include_unimported: bool = False) -> ProgramText:
    """Return the flags in the source of the running program and of the user's modules.

    The modules are those that it has imported; with *include_unimported* also those beside it that
    it may import later.
    """
    main = users_file(sys.modules["__main__"])
    if not os.path.isfile(main):
        return ProgramText("")
    text = "\n".join(_read_sources(main, include_unimported))
    return ProgramText(os.path.basename(main), frozenset(_FLAG_IN_TEXT.findall(text)))


def _read_sources(main: str, include_unimported: bool) -> list[str]:
    """Return the texts of this process's program, the file *main*, and of the user's modules."""
    folder = os.path.join(os.path.dirname(main), "")
    imported = {users_file(module) for module in list(sys.modules.values())}
    files = {main} | {file for file in imported if file.startswith(folder)}
    candidates = {file for file in imported if file.endswith(".py")}
    if include_unimported:
        places = map(os.path.abspath, sys.path)
        candidates |= _modules_in({os.path.dirname(main), *filter(is_users_file, places)})
    texts = [*map(_read_source, files)]
    # A candidate counts only if a text names it.  Others, such as slaves and tests, may have flags
    # that are not the program's.
    while named_files := {file for file in candidates - files if _mentions_module(texts, file)}:
        texts += map(_read_source, named_files)
        files |= named_files
        if include_unimported:
            packages = {file for file in named_files if os.path.basename(file) == "__init__.py"}
            candidates |= _modules_in(map(os.path.dirname, packages))
    return texts


def _modules_in(folders: Iterable[str]) -> set[str]:
    """Return the user's modules and packages in *folders*, but not all if a folder has many."""
    files: set[str] = set()
    for folder in folders:
        for pattern in "*.py", "*/__init__.py":
            files.update(islice(iglob(f"{escape(folder)}/{pattern}"), _MAX_MODULES_IN_FOLDER))
    return {*filter(is_users_file, files)}


def _mentions_module(texts: list[str], file: str) -> bool:
    """Return whether a text names the module *file*, as ``table``, and not only as ``table.py``."""
    path = file.removesuffix(".py").removesuffix("/__init__")
    name = os.fsencode(os.path.basename(path)).decode("latin-1")  # as _read_source() does
    pattern = re.compile(rf"(?<!\w){re.escape(name)}(?!\w|\.py\b)")
    return any(name in text and pattern.search(text) for text in texts)


def _read_source(file: str) -> str:
    """Return the text of *file*, with a letter for each byte; empty if it can't be read.

    Only flags are looked for, and these are ASCII in any encoding.
    """
    try:
        with open(file, encoding="latin-1") as program:
            return program.read()
    except OSError:
        return ""
