"""Decides whether applying a job's private files would lose what a concurrent job wrote.

A job's changes are *applied* to the real files when it has ended, unless one of them conflicts.
There is a risk only if another job's change to the same file was applied after this job began.  The
decision then depends on the change's *basis*, which says what the job knew about the file before it
wrote:

* ``none``: the job overwrote the file without looking at it.  This is a *scratch file*, and the
  change is applied.
* ``read``: the job read content that is now outdated.  This is a conflict, and the job is redone.
* ``existence``: the job checked whether the file exists.  If another job has created the file
  since, the conflict is *uncertain*: this job might have acted differently if it had seen the file.
  There is no conflict once some job is seen to overwrite the existing file without reading it,
  which shows that it is a scratch file.
* ``unobserved``: C code or a subprocess wrote the file without reading it.  This is treated like
  ``existence``.  It is a certain conflict if such code is known to modify the file in place: it has
  appended to the file, or filled one that the program had prepared.

Appends of concurrent jobs do not conflict, unless a job also read the file, before or after it
appended.  A job that found the file missing could not read it, but might have done so otherwise.
Such a job is redone while the others keep running, which shows what it does with an existing file.

A job *claims* a directory if it creates it with a ``mkdir`` that would fail if the directory
existed.  It is a conflict if another job has created that directory first.

These conflicts are not detected:

* A call only reads a file that another changes, or chooses a name from a listing without a lock.
* A call appends to a file after reading it empty through the same "a+" handle.
* A call that writes to a real file, such as a database, also appends to one that it found missing.
"""

from __future__ import annotations

import os
import time
from typing import NamedTuple

from pyboinc.executor.own_files import Change


class Conflict(NamedTuple):
    """The reason not to apply a job's changes: the file *name* was also changed by another job.

    If *is_certain* is false, later jobs may still show that the changes can be applied.
    """

    name: str
    is_certain: bool
    is_about_creation: bool = False
    """Whether both jobs created the directory, or the file that they append to.  The redone job
    will find that it exists, so other jobs may keep running at the same time."""


class FileHistory:
    """When and how the jobs of this run changed each file, by its path."""

    def __init__(self) -> None:
        self._changed_at: dict[str, int] = {}
        self._created_at: dict[str, int] = {}
        self._scratch_files: set[str] = set()
        self._modified_in_place: set[str] = set()

    def find_conflict(self, path: str, change: Change) -> Conflict | None:
        if not change.may_need_old_content or self._changed_at.get(path, 0) <= change.began_at:
            return None
        if change.kind == "folder" or change.is_first_append:
            return Conflict(change.name, is_certain=True, is_about_creation=True)
        if change.basis == "read" or path in self._modified_in_place:
            return Conflict(change.name, is_certain=True)
        if self._was_missing(path, change) and path not in self._scratch_files:
            return Conflict(change.name, is_certain=False)
        return None

    def before_change(self, path: str, change: Change, is_from_job: bool) -> None:
        """Learn from *change*, which is about to be applied, how jobs use the file *path*.

        *is_from_job* says whether a job, rather than the program, wrote the file's current content.
        """
        if not os.path.isfile(path):
            self._created_at[path] = time.time_ns()
        elif change.kind == "file" and not self._was_missing(path, change):
            if change.basis == "unobserved" and _extends_or_fills(path, change, is_from_job):
                self._modified_in_place.add(path)
            elif change.basis != "read" and not change.is_append:
                self._scratch_files.add(path)

    def after_change(self, path: str) -> None:
        now = time.time_ns()
        if self._created_at.get(path, 0) > self._changed_at.get(path, 0):
            # The file is new.  A job that began while it was being written has not seen it either.
            self._created_at[path] = now
        self._changed_at[path] = now

    def _was_missing(self, path: str, change: Change) -> bool:
        """Whether *path* was created only after the job that made *change* had begun."""
        return self._created_at.get(path, 0) > change.began_at


def _extends_or_fills(path: str, change: Change, is_from_job: bool) -> bool:
    """Whether *change* appends to *path*, or fills a file that the program has prepared.

    A prepared file is one that no job wrote, and that is empty or already has the final size.
    """
    content = change.content
    size = os.path.getsize(content) if isinstance(content, str) else len(content)
    return change.is_append or (not is_from_job and os.path.getsize(path) in (0, size))
