"""Works out, from a job directory, which command runs its *master* (the user's program) again."""

from __future__ import annotations

import os
from collections.abc import Sequence

from pyboinc import config
from pyboinc.backends import Failure
from pyboinc.errors import PyboincError
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.run_record import EXECUTOR_ORIGIN
from pyboinc.master.caller import absolute_path
from pyboinc.master.changed_slaves import find_relevant_slave_changes
from pyboinc.master.failure_advice import suggested_settings
from pyboinc.master.next_command import (
    MASTERS_COMMAND,
    NAMES_WITHOUT_FILE,
    RUN_CELL_AGAIN,
    with_settings,
    words_to_run,
)
from pyboinc.printed import shell_quote


class StoredMaster:
    """The program that made the calls in *directory*.

    An edited program makes a new *edition* of the calls, and the record describes the origin of
    each.  Old job directories have no such description.
    """

    def __init__(self, directory: JobDirectory, edition: int) -> None:
        self._directory = directory
        self._record = directory.run_record
        origins = self._record.origins
        self._origin = origins.get(str(edition)) or origins.get(EXECUTOR_ORIGIN, {})

    @property
    def name(self) -> str:
        """The program's path, relative to the job directory; empty for a notebook."""
        path: str = self._origin.get("program", "")
        if os.path.isabs(path):  # the directory may have been moved, together with the program
            path = os.path.relpath(path, self._record.directory)
        if path and (self._directory.path / path).is_file():
            return path
        return self._record.program  # the last one started here, even if it was refused

    @property
    def is_notebook(self) -> bool:
        return not self.name and self._origin.get("program") == ""

    @property
    def argv(self) -> list[str] | None:
        """The argument list that runs the program, or None if the program has no file."""
        if not self.name or self.name in NAMES_WITHOUT_FILE:
            return None
        path = absolute_path(self._directory.path / self.name)
        return words_to_run(path, self._origin.get("arguments", ()))

    @property
    def command(self) -> str:
        """The shell command that continues the batch or, if there is none, words in its place."""
        if self.argv is not None:
            command = shell_quote(*self.argv)
        else:
            command = RUN_CELL_AGAIN if self.is_notebook else MASTERS_COMMAND
        settings = dict(self._record.serve_settings)
        if self._record.backend != config.load(self._directory.path).backend:
            settings = {"backend": self._record.backend, **settings}
        return with_settings(command, settings)

    def command_to_continue(self, failures: Sequence[Failure] = ()) -> str:
        """Return :attr:`command` with the settings that it needs to run without prompting.

        These include the settings suggested by *failures*.  If the jobs' code has changed, an
        explanation follows on a second line, so that users can copy the whole first line.
        """
        settings = suggested_settings(failures, self._directory)
        if self.is_notebook:  # notebooks never prompt about changed code
            return with_settings(self.command, settings)
        try:
            changes = find_relevant_slave_changes(self._directory)
            explanation = "; ".join(changes)
        except PyboincError as error:
            changes = []
            explanation = f"but first: {error}"
        if changes or "include" in settings:  # more files change the jobs' archive, too
            settings["accept_changes"] = True
        command = with_settings(self.command, settings)
        return f"{command}\n  ({explanation})" if explanation else command
