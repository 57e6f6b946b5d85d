"""Records what a job and its current call have done with each path, for all observers of files."""

from __future__ import annotations

from types import TracebackType
from typing import Callable, Dict, TypeVar

_Record = TypeVar("_Record")


class ObservedUse:
    """What one call has done with one path.  Every fact is false until an observer has seen it."""

    #: Python code has looked for the file in vain, and the user does not have it either
    was_absent = False
    #: Python code has looked for the user's file in vain, or has read a partial copy of it
    was_missed = False
    #: where the call has first missed the file
    traceback: TracebackType | None = None
    #: the call has tried to read the missed file, rather than only testing for it
    was_read_in_vain = False
    #: Python code has read the file before it changed; recorded only for sent files that may be
    #: an earlier run's outputs
    was_read = False
    #: Python code has opened the file for writing, or has renamed something to it
    was_written = False
    #: a write has discarded the file's earlier content
    was_overwritten = False
    #: Python code has unlinked the file, so that a later lookup is no miss
    was_unlinked = False
    #: Python code has removed or renamed a file that the user has
    was_removed = False
    #: a command has named the file, and so may have emptied or removed it
    was_in_command = False
    #: a command has named the file while it was missing, or the call's error names it
    may_be_missed = False
    #: a command has named this directory, whose files may not have been sent
    may_lack_files = False

    @property
    def was_looked_for(self) -> bool:
        """Whether Python code has found the file missing."""
        return self.was_missed or self.was_absent


class PathHistory:
    """What a job has done with one path, in any of its calls."""

    #: Python code has opened the file in a way that creates it
    was_created = False
    #: some call has had ``ObservedUse.was_absent``
    was_absent = False
    #: this host has only the end of the user's file: what its calls have appended
    is_partial = False


def is_needed(use: ObservedUse, *, is_created: bool, is_continued: bool, is_begun: bool) -> bool:
    """Whether a call's result may be wrong for lack of one of the user's files.

    A missed file is needed, unless the job has since created it (*is_created*).  A file that
    *is_continued* is needed even then: it is an earlier call's output, or the host has only its
    end.  A file that *is_begun* was only tested for, to decide whether to write a header, so it is
    not needed unless the call has also tried to read it.
    """
    if not use.was_missed or (is_begun and not use.was_read_in_vain):
        return False
    return is_continued or not is_created


class RecordsByPath(Dict[str, _Record]):
    """A record for each absolute path, which *new_record* makes at the path's first use."""

    def __init__(self, new_record: Callable[[], _Record]) -> None:
        self._new_record = new_record

    def __missing__(self, path: str) -> _Record:
        return self.setdefault(path, self._new_record())

    def where(self, condition: Callable[[_Record], bool]) -> list[str]:
        """Return the paths whose record meets the *condition*, in the order of their first use."""
        # The copy is for the call's threads, which may still add paths.
        return [path for path, record in self.copy().items() if condition(record)]
