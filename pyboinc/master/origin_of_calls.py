"""Finds and records the origin of a program's calls: all that they depend on."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from pyboinc.jobdir import JobDirectory
from pyboinc.master.changes_since_run import origin_of_program
from pyboinc.reuse.function_keys import keys_of_function, keys_of_variables
from pyboinc.reuse.origin import Origin
from pyboinc.reuse.program_reads import PROGRAM_READS

LATER_PHASE = "which phase of the program it is"
"""Marks the origin of calls that were made by a later phase, not by the first one."""


class OriginOfCalls:
    """What the calls of *make_calls* depend on: code, arguments, files, environment variables.

    *program* is None in a notebook.  *follows_executors* says that executors of this run have made
    the recorded calls, after another phase.
    """

    def __init__(
        self,
        directory: JobDirectory,
        make_calls: Callable[[], object],
        program: Path | None,
        follows_executors: bool,
    ) -> None:
        self.program = program
        self.follows_executors = follows_executors
        self.is_accepted = False
        """Whether the calls that count are kept by the user's wish, and not those of now."""
        self._directory = directory
        self._function_name = getattr(make_calls, "__qualname__", "")
        # These keys are made now, because make_calls may change the variables that it reads.
        self._notebook_keys = keys_of_function(make_calls) if program is None else None
        early = PROGRAM_READS.early_variables if program else ()
        self._early_keys = keys_of_variables(make_calls, early) if early else {}

    def recorded(self, edition: int) -> Origin | None:
        """Return what the calls of *edition* depended on; None if the first release made them."""
        return Origin.from_data(self._directory.run_record.origins.get(str(edition)))

    def find(self, previous: Origin | None, edition: int) -> Origin:
        """Return what the calls of now depend on; *previous* is the same for those of *edition*."""
        origin = origin_of_program(self._directory, self.program, previous, edition)
        origin.function, origin.early = self._function_name, self._early_keys
        if self._notebook_keys is not None:
            origin.code, hides_files = self._notebook_keys
            if hides_files:
                origin.others.append("what an open file or a cache has")
        return origin

    def record(self, edition: int, skipped_make_calls: bool) -> None:
        """Record what the calls of this *edition* depend on.

        If this run has *skipped_make_calls*, it has not read all of that.  Then the earlier record
        says what to look at.
        """
        record, current = self._directory.run_record, self._directory.journal.edition
        has_earlier = skipped_make_calls or edition == current
        origin = self.find(self.recorded(current) if has_earlier else None, edition)
        origin.is_accepted = self.is_accepted
        if self.follows_executors:
            origin.others.append(LATER_PHASE)
        # A crash before the journal has the new edition brings the next run back to the current.
        kept = {name: data for name, data in record.origins.items() if name == str(current)}
        record.origins = {**kept, str(edition): origin.as_data()}
        record.files = {}  # of format 1, which had nothing else
