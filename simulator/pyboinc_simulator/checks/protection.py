"""Says which files a simulation could not protect, compare or show to the program."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress

from pyboinc.file_events import is_within
from pyboinc.utils.messages.formatting import shorten_list
from pyboinc_simulator.answers.ignored_files import is_compared
from pyboinc_simulator.campaign.campaign import Campaign
from pyboinc_simulator.repository.guard import refusal_of
from pyboinc_simulator.repository.survey import MAX_BYTES, MAX_FILES
from pyboinc_simulator.repository.view import RecordKind

_MAX_NAMES_SHOWN = 5
_LIMIT = f"the limit of {MAX_FILES:,} files and {MAX_BYTES / 1e9:g} GB"


def _listed(paths: Iterable[str]) -> str:
    return shorten_list(list(paths), _MAX_NAMES_SHOWN)


def gaps(campaign: Campaign) -> list[str]:
    """Return why the simulation cannot claim to have compared, or left alone, all files."""
    workspace = campaign.files.workspace
    found = [
        f"a write was refused, so no check can compare it: {refusal_of(path)}"
        for path in list(workspace.view.recorded(RecordKind.REFUSED))[:1]
    ]
    originals = (path for path in campaign.changed_originals if not _is_own_output(campaign, path))
    if names := _listed(originals):
        found.append(
            f"{names}: changed in your repository while the program ran; without user namespaces, "
            "C code and subprocesses reach the originals by a fixed absolute path, so let the "
            "program find its files from the working directory or __file__"
        )
    if names := _listed(workspace.changed_outside()):
        found.append(
            f"{names}: outside the repository, and really written in a way that a simulation "
            "cannot undo; give the program a path inside the repository"
        )
    if names := _listed(workspace.view.recorded(RecordKind.NOT_GATHERED)):
        found.append(
            f"{names}: outside the repository and too large to copy, so a subprocess has not seen "
            "what the program has replaced there; give the program an empty directory"
        )
    if names := _listed(filter(is_compared, workspace.written_by_jobs())):
        found.append(
            f"{names}: written by a job outside its working directory, and so not compared; let "
            "the job return it"
        )
    return found


def _is_own_output(campaign: Campaign, path: str) -> bool:
    """Whether the command itself writes to *path*, as in ``pyboinc simulate > report.txt``."""
    with suppress(OSError):
        if any(os.path.samestat(os.stat(path), os.fstat(stream)) for stream in (1, 2)):
            return True
    return campaign.keep is not None and is_within(path, str(campaign.keep.resolve()))


def notes(campaign: Campaign) -> list[str]:
    """Return what the program's C code and subprocesses do not see as they would in a real run."""
    workspace = campaign.files.workspace
    found = []
    if names := _listed(workspace.too_large):
        found.append(
            f"{names}: beyond {_LIMIT} that are copied, so only Python code sees what is there; "
            "`pyboinc simulate` has no limit where it may use user namespaces"
        )
    if names := _listed(workspace.large_links):
        found.append(
            f"{names}: behind a link and beyond {_LIMIT} that are copied, so C code and "
            "subprocesses would change the originals"
        )
    return found
