"""What a batch was begun with: the record in ``.pyboinc/run.json``, and its format."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pyboinc.errors import CheckpointMismatch, DirectoryDamaged

FORMAT = 2
"""The version of the files in a job directory; this program refuses newer ones."""

READABLE_FORMATS = (1, FORMAT)
"""The formats whose batches can be continued; 1 has neither ``origins`` nor ``replaced``."""

EXECUTOR_ORIGIN = "executor"
"""The key in ``origins`` if the calls were made by an executor, each by itself."""


@dataclass(slots=True)
class RunRecord:
    """What a batch was begun with (``.pyboinc/run.json``), and what was decided about it since.

    Jobs are kept as ranges (:func:`~pyboinc.jobdir.compact.as_ranges`), slaves as the SHA-256 of
    their archives.
    """

    # The batch at the project.
    token: str  # a random name, which the batch has before the backend gives it an ID
    backend: str
    seed: int
    program: str  # the master's file, relative to the job directory; empty in a notebook
    batch: str | None = None  # the ID; None until the backend has given one
    starts: int = 0  # how often a master was started after the first time
    abandoned: bool = False  # --fresh has given it up; the next master sets aside what is left
    format: int = FORMAT

    # Settings of the last run, for later commands that are typed without them.
    include: list[str] = field(default_factory=list)
    limits: dict[str, Any] = field(default_factory=dict)
    in_program: list[str] = field(default_factory=list)  # limits that the program sets by keywords
    max_output: int = 0  # the largest of all runs; 0 if the first release wrote this record
    project: dict[str, str] = field(default_factory=dict)  # project_dir and app
    serving: dict[str, str] = field(default_factory=dict)  # the settings of a served project

    # The place of the job directory (pyboinc.jobdir.copies).
    directory: str = ""
    place: str = ""

    # The program that has made the calls (pyboinc.reuse.origin), by the journal's edition.
    # While an edition replaces another one, both are here.
    origins: dict[str, dict[str, Any]] = field(default_factory=dict)
    variables: dict[str, str] = field(default_factory=dict)  # files of variables, by EDITION.PHASE
    files: dict[str, str] = field(default_factory=dict)  # of format 1: the SHA-256 of each file

    # The slaves that the program calls.
    slaves: list[str] = field(default_factory=list)
    modules: list[str] = field(default_factory=list)  # their own, whose classes may travel
    preload: list[str] = field(default_factory=list)  # what a process may import before a slave
    replaced: dict[str, str] = field(default_factory=dict)  # an archive, and the one to run instead
    accepted: list[list[str]] = field(default_factory=list)  # groups whose results are the same

    # What the next master has to know about jobs.
    withdrawn: list[list[int]] = field(default_factory=list)  # cancelled; redone if called again
    again: dict[str, list[list[int]]] = field(default_factory=dict)  # to redo, by their old outcome
    hopeless: list[str] = field(default_factory=list)  # slaves whose first jobs all failed alike

    def archive_to_run(self, called: str) -> str:
        """Return the archive to run now for jobs that were called with the archive *called*."""
        while called in self.replaced:
            called = self.replaced[called]
        return called

    def replacement_archives(self) -> dict[str, str]:
        """Return, for each archive that was replaced, the one that is run now."""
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
    """Read the text of ``run.json``; raises if it is damaged, or of a newer version."""
    try:
        fields: Mapping[str, Any] = json.loads(text)
        check_format(path, fields["format"])
        return RunRecord(**{**fields, "format": FORMAT})
    except (json.JSONDecodeError, UnicodeDecodeError, KeyError, TypeError):
        raise _damaged(path) from None
