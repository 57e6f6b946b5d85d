"""Resolves the ``include`` setting: extra files, folders or patterns to send to hosts."""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Container, Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from unicodedata import normalize

from pyboinc.app.job_files import read_inside
from pyboinc.app.send_policy import (
    PRIVATE_KEY_REASON,
    RequestedBy,
    has_control_characters,
    is_pyboinc_file,
    reason_not_to_send,
)
from pyboinc.app.syntax import called_names, parse
from pyboinc.errors import ConfigurationError
from pyboinc.printed import printable_line, shorten_list

#: A program that calls one of these functions is a master: it submits jobs.
MASTER_FUNCTIONS = frozenset({"pyboinc_master", "pyboinc_call"})

_WILDCARD_PATTERN = re.compile(r"[*?\[]")
_MAX_NAMES_SHOWN = 3


class IncludedFiles:
    """The files in the job directory *root* that match *patterns*, split into sent and withheld."""

    def __init__(self, root: Path, patterns: Sequence[str]) -> None:
        #: the files to send, as an ordered set that follows the order of *patterns*
        self.files: dict[Path, None] = {}
        #: the files that match but are not sent, each with the reason
        self.files_left_out: dict[Path, str] = {}
        self._root = root
        for pattern in patterns:
            self._add_matches(pattern)

    def _add_matches(self, pattern: str) -> None:
        relative_pattern = _path_from_root(self._root, pattern)
        folder = _folders_before_wildcard(relative_pattern)
        for path in _matching_files(self._root, pattern, relative_pattern):
            name = path.relative_to(self._root).as_posix()
            is_named = normalize("NFC", name) == normalize("NFC", relative_pattern)
            requested_by = RequestedBy.NAME if is_named else RequestedBy.PATTERN
            reason = reason_not_to_send(name, path, requested_by, folder)
            if reason and is_named:
                raise ConfigurationError(
                    f"include {pattern!r} can not be sent: {reason}, and whoever attaches a"
                    " computer to the project could read it"
                )
            if not reason and not is_named:
                reason = _reason_if_useless(self._root, path)
            if reason:
                self.files_left_out[path] = reason
            else:
                self.files[path] = None

    def note_on_files_left_out(self, sent: Container[str]) -> str | None:
        """Return a one-line warning about files that match but are not sent, or None.

        *sent* names the files that are sent anyway for another reason, and need no warning.
        """
        reasons = {}
        for path, reason in self.files_left_out.items():
            name = path.relative_to(self._root).as_posix()
            if path not in self.files and name not in sent:
                reasons[_hidden_folder_or_name(name, reason)] = reason
        if not reasons:
            return None
        # Private keys come first, so that shortening the list does not hide them.
        names = sorted(reasons, key=lambda name: (reasons[name] != PRIVATE_KEY_REASON, name))
        names_text = shorten_list(
            [f"{printable_line(name)} ({reasons[name]})" for name in names], _MAX_NAMES_SHOWN
        )
        return f"not sent: {names_text}; if hosts need such a file, include it by its full name"


def _hidden_folder_or_name(name: str, reason: str) -> str:
    """Return the hidden folder that contains *name*, or *name* itself if there is none.

    A hidden folder may hold thousands of files, so it is reported once.  Private keys are always
    reported individually.
    """
    if reason == PRIVATE_KEY_REASON:
        return name
    prefix = ""
    for folder in name.split("/")[:-1]:
        prefix += f"{folder}/"
        if folder.startswith("."):
            return prefix
    return name


def _reason_if_useless(root: Path, path: Path) -> str | None:
    """Return why no host needs the file, or None if one may need it."""
    if has_control_characters(path.name):  # such as "Icon\r", which Macs put into folders
        return "its name has a control character"
    return "it is a master" if is_master(root, path) else None


def is_master(root: Path, path: Path) -> bool:
    """Return whether a file is a program that makes jobs."""
    return _tree_of_master(root, path) is not None


def masters_in(root: Path) -> Iterator[tuple[Path, ast.Module]]:
    """Yield each master in the folder *root*, with its syntax tree."""
    for path in sorted(root.glob("*.py")):
        if tree := _tree_of_master(root, path):
            yield path, tree


def _tree_of_master(root: Path, path: Path) -> ast.Module | None:
    """Return the syntax tree of a master; None for any other file."""
    if path.suffix != ".py":
        return None
    try:
        source = read_inside(root, path)
        if any(name.encode() in source for name in MASTER_FUNCTIONS):
            tree = parse(source, path)
            return None if MASTER_FUNCTIONS.isdisjoint(called_names(tree)) else tree
    except ConfigurationError:
        pass  # the error is reported if the file is needed
    return None


def _matching_files(root: Path, pattern: str, relative_pattern: str) -> list[Path]:
    """Return the sorted files that match *relative_pattern*; raise if there are none.

    *pattern* is the user's original spelling, for error messages.
    """
    try:
        matches = [root / relative_pattern]
        if not matches[0].exists():
            matches = _glob_all_spellings(root, relative_pattern)
    except (ValueError, NotImplementedError) as error:
        raise ConfigurationError(f"include {pattern!r} is not a pattern: {error}") from None
    files = set()
    for match in matches:
        paths = match.rglob("*") if match.is_dir() else [match]
        for path in paths:
            if path.is_file() and not is_pyboinc_file(path.relative_to(root).as_posix()):
                files.add(path)
    if not files:
        raise ConfigurationError(
            f"include {pattern!r} matches no file in the job directory {root}; correct or drop it"
        )
    return sorted(files)


def _path_from_root(root: Path, pattern: str) -> str:
    """Return *pattern* relative to the job directory, with forward slashes."""
    if not pattern.strip():
        raise ConfigurationError("include has an empty name, which is not a pattern; drop it")
    relative_pattern = os.path.normpath(pattern.replace("\\", "/"))
    if os.path.isabs(relative_pattern):
        relative_pattern = os.path.relpath(relative_pattern, root)
    if relative_pattern.split("/")[0] == "..":
        raise ConfigurationError(
            f"include {pattern!r} leads out of the job directory {root}; only what is in it travels"
        )
    return relative_pattern


def _folders_before_wildcard(relative_pattern: str) -> str:
    """Return the folders before the first wildcard of a pattern, as ``data/.cache/``."""
    if relative_pattern == ".":
        return ""
    parts = relative_pattern.split("/")
    folders = takewhile(lambda part: not _WILDCARD_PATTERN.search(part), parts)
    return "".join(f"{folder}/" for folder in folders)


def _glob_all_spellings(root: Path, pattern: str) -> list[Path]:
    """Return the matches of *pattern*, whichever Unicode normal form the disk uses for accents."""
    spellings = {pattern, *(normalize(form, pattern) for form in ("NFC", "NFD"))}
    return [path for spelling in spellings for path in root.glob(spelling)]
