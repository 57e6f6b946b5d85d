"""Compares the files that slaves on this computer have read outside their slots.

:mod:`pyboinc.worker.read_recorder` writes the record.  Here an entry may get more keys: those of
changes that the user has accepted.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

from pyboinc import disk
from pyboinc.app.file_contents import key_of_content, load_digests
from pyboinc.jobdir import JobDirectory
from pyboinc.reuse.handler_log import HandlerLog
from pyboinc.reuse.listener import may_be_data
from pyboinc.reuse.path_keys import PathKeys
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.slave import READ_BY_SLAVES
from pyboinc.worker.read_recorder import WRITTEN_SUFFIX

_GONE = "is gone"


class _Difference(NamedTuple):
    """A file that is not as slaves have read it; *is_own* if they or the program have done that."""

    entry: Path
    name: str
    keys: list[str]
    key_now: str
    is_own: bool


def find_changed_reads(directory: JobDirectory) -> set[str]:
    """Return a phrase for each file that slaves have read, and that somebody else has changed."""
    return {
        f"{file.name} {_GONE if file.key_now == _GONE else 'changed'}"
        for file in _differences(directory)
        if not file.is_own
    }


def go_on_with_changed_reads(directory: JobDirectory, accept: bool) -> None:
    """Record the files as they are now; if the user wants to *accept* that, also as they were."""
    entries = {}
    for file in _differences(directory):
        fields = [file.name, *(file.keys if accept else ()), file.key_now, ""]
        # What the program has changed is known only until its calls are made anew.
        entry = file.entry.with_suffix(WRITTEN_SUFFIX) if file.is_own else file.entry
        entries[entry] = os.fsencode("\0".join(fields))
    disk.publish_all(entries)


def _differences(directory: JobDirectory) -> Iterator[_Difference]:
    folder = directory.state / READ_BY_SLAVES
    entries = [folder / name for name in disk.listing_if_any(folder)]
    if not entries:
        return
    load_digests(directory.state)
    path_keys, edition = PathKeys(directory.path), directory.journal.edition
    fields = {entry: _fields_of(entry) for entry in entries if not entry.name.startswith(".")}
    written = {path_keys.name_of(path) for path in PROGRAM_READS.written}
    written.update(directory.run_record.origins.get(str(edition), {}).get("written", ()))
    written.update(HandlerLog(directory.path, edition).existed_before)
    written.update(name for entry in fields if entry.suffix for name in fields[entry][:1])
    # Of a file that the program has moved, only the new name may be known.
    keys_written = cache(lambda: {key_of_content(path_keys.path_of(name)) for name in written})
    for entry, its_fields in fields.items():
        if entry.suffix or len(its_fields) < 2 or entry.with_suffix(WRITTEN_SUFFIX) in fields:
            continue
        name, *keys = its_fields
        path = path_keys.path_of(name)
        if may_be_data(path) and (key_now := key_of_content(path) or _GONE) not in keys:
            gone_folders = [str(parent) for parent in Path(path).parents if not parent.exists()]
            is_own = not written.isdisjoint(map(path_keys.name_of, [path, *gone_folders]))
            is_own = is_own or (key_now == _GONE and not keys_written().isdisjoint(keys))
            yield _Difference(entry, name, keys, key_now, is_own)


def _fields_of(entry: Path) -> list[str]:
    """Return the name and the keys in an entry; none if a running slave has just removed it."""
    try:
        return os.fsdecode(entry.read_bytes()).split("\0")[:-1]
    except FileNotFoundError:
        return []
