"""Describes how the files of programs differ from the digests that an earlier run recorded."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from pathlib import Path

from pyboinc.app.program_files import find_program_files


def describe_changes_since(
    recorded: Mapping[str, str],
    job_directory: Path,
    programs: Iterable[str],
    include: Sequence[str] = (),
) -> list[str]:
    """Describe each file of *programs* that differs from the SHA-256 digests in *recorded*.

    A newly found data file is not a change, because earlier jobs either failed without it or did
    not need it.  Neither is a file that still exists but is no longer sent.
    """
    current: dict[str, str] = {}
    data_files: set[str] = set()
    for program in programs:
        found = find_program_files(job_directory, program, include)
        current |= {name: sha256(data).hexdigest() for name, data in found.files.contents.items()}
        data_files.update(found.referenced_files)
    changes = []
    for name in sorted(recorded.keys() | current.keys()):
        if name not in recorded:
            if name not in data_files:
                changes.append(f"{name} is new")
        elif name not in current:
            if not (job_directory / name).exists():
                changes.append(f"{name} is gone")
        elif recorded[name] != current[name]:
            changes.append(f"{name} changed")
    return changes
