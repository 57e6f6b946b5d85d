"""The run record, ``.pyboinc/run.json``: the settings and state of a batch, and its format."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pyboinc.errors import CheckpointMismatch, DirectoryDamaged
from pyboinc.jobdir.compact import jobs_in

FORMAT = 2
"""The format version of a job directory's files; newer ones are refused."""

READABLE_FORMATS = (1, FORMAT)
"""The formats whose batches can be resumed; format 1 lacks ``origins`` and ``replaced``."""

EXECUTOR_ORIGIN = "executor"
"""The key in ``origins`` for calls that an executor made individually."""


@dataclass(slots=True)
class RunRecord:
    """The settings that a batch started with, and the decisions made about it since.

    Jobs are stored as ranges (:func:`~pyboinc.jobdir.compact.as_ranges`), and slave versions as the
    SHA-256 of their archives.  An *edition* is the set of calls made by one version of the program.
    """

    # The identity of the batch.
    token: str  # a random name that identifies the batch until the backend assigns an ID
    backend: str
    seed: int
    program: str  # the master's file, relative to the job directory; empty in a notebook
    batch: str | None = None  # the ID; None until the backend assigns one
    starts: int = 0  # the number of times that the master was restarted
    abandoned: bool = False  # discarded by --fresh; the next master sets aside what is left
    format: int = FORMAT

    # Settings of the last run, for later commands that omit them.
    include: list[str] = field(default_factory=list)
    limits: dict[str, Any] = field(default_factory=dict)
    in_program: list[str] = field(default_factory=list)  # limits set by keyword in the program
    max_output: int = 0  # the largest of any run; 0 if the first release wrote this record
    project: dict[str, str] = field(default_factory=dict)  # project_dir and app
    serving: dict[str, str] = field(default_factory=dict)  # the settings of a served project

    # The path of the job directory, and the device and inode of its .pyboinc (see copies.py).
    directory: str = ""
    place: str = ""

    # What the calls depend on (pyboinc.reuse.origin), by edition.  Both editions are present while
    # one replaces another.
    origins: dict[str, dict[str, Any]] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)  # saved variables, by EDITION.PHASE
    files: dict[str, str] = field(default_factory=dict)  # format 1 only: each file's SHA-256

    # The slaves that the program calls.
    slaves: list[str] = field(default_factory=list)
    modules: list[str] = field(default_factory=list)  # local modules whose classes may be sent
    preload: list[str] = field(default_factory=list)  # modules to import ahead of a slave
    packages: dict[str, str] = field(default_factory=dict)  # the versions that local slaves used
    replaced: dict[str, str] = field(default_factory=dict)  # maps an archive to its replacement
    accepted: list[list[str]] = field(default_factory=list)  # groups of equivalent archives

    # Instructions about jobs for the next master.
    withdrawn: list[list[int]] = field(default_factory=list)  # cancelled; redone if called again
    # To redo, by kind of old outcome.
    again: dict[str, list[list[int]]] = field(default_factory=dict)
    hopeless: list[str] = field(default_factory=list)  # slaves whose first jobs all failed alike

    def jobs_to_redo(self) -> set[int]:
        """Return the jobs that ``pyboinc rerun`` has selected since the last run."""
        return {job for ranges in self.again.values() for job in jobs_in(ranges)}

    def archive_to_run(self, called: str) -> str:
        """Return the archive that now runs the jobs created with the archive *called*."""
        while called in self.replaced:
            called = self.replaced[called]
        return called

    def replacement_archives(self) -> dict[str, str]:
        """Map each replaced archive to the one that now runs in its place."""
        return {called: self.archive_to_run(called) for called in self.replaced}


def check_format(path: Path, found_format: object) -> None:
    """Raise unless *found_format*, read from *path*, is a format that this version knows."""
    text = str(found_format)[:9]
    number = int(text) if text.isascii() and text.isdigit() else 0
    if number > FORMAT:
        raise CheckpointMismatch(
            f"{path} was written by a newer PyBOINC (format {found_format}; this one knows "
            f"{FORMAT}); upgrade PyBOINC, or start a new batch with --fresh"
        )
    if number not in READABLE_FORMATS:
        raise _damaged(path)


def _damaged(path: Path) -> DirectoryDamaged:
    return DirectoryDamaged(
        f"{path} is not a checkpoint of PyBOINC; restore it, or start a new batch with --fresh"
    )


def parse_record(path: Path, text: bytes) -> RunRecord:
    """Parse the content of ``run.json``; raise if it is damaged or in a newer format."""
    try:
        fields: Mapping[str, Any] = json.loads(text)
        check_format(path, fields["format"])
        return RunRecord(**{**fields, "format": FORMAT})
    except (json.JSONDecodeError, UnicodeDecodeError, KeyError, TypeError):
        raise _damaged(path) from None
