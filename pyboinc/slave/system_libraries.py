"""Recognizes Linux's shared libraries that a package needs, but that its wheel does not contain.

A host may lack such a library just as it may lack a program, so both are listed and checked alike.
"""

from __future__ import annotations

import re

from pyboinc import system

_NAME = r"lib[\w+.-]{1,80}?\.so(?:\.\d{1,5}){0,4}"
_LOADER_MESSAGE = rf"(?<![\w/.+-])({_NAME}): cannot open shared object file"
"""The dynamic loader has no other way to say which library it has missed."""

_MAX_CHAINED_ERRORS = 20


def is_library(name: str) -> bool:
    return ".so" in name and re.fullmatch(_NAME, name, re.ASCII) is not None


def noun_for(name: str) -> str:
    """Return what messages call an entry in an archive's list of programs."""
    return "system library" if is_library(name) else "program"


def is_missing(library: str) -> bool:
    """Whether this host lacks the *library*.  The wheels for other systems do not need it."""
    if not system.HAS_SHARED_OBJECTS:
        return False
    import ctypes

    try:
        ctypes.CDLL(library)
    except OSError as error:
        return bool(libraries_behind(error))
    return False


def libraries_behind(error: BaseException | None) -> set[str]:
    """Return the missing libraries that have led to *error*, which a package may have wrapped."""
    names: set[str] = set()
    for _ in range(_MAX_CHAINED_ERRORS):
        # Any other error is rather that of a fallback, which does without the library.
        if not isinstance(error, (ImportError, OSError, RuntimeError)):
            break
        names.update(re.findall(_LOADER_MESSAGE, str(error), re.ASCII))
        error = error.__cause__ or error.__context__
    return names
