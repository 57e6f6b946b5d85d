"""Follows the files that a pool's setting ``include`` matches while the program runs.

A program may write the inputs of its next round after its function's archive was packed.  So the
patterns are matched again for any call that was submitted after the last search.
"""

from __future__ import annotations

from collections.abc import Set
from pathlib import Path

from pyboinc.analysis.include_patterns import IncludedFiles
from pyboinc.config import Settings
from pyboinc.executor.function_for_volunteers import ImportedFiles
from pyboinc.executor.output_directories import next_moment


class IncludeMatches:
    """The included files of *program*, by the names that a call's dependencies have.

    Both methods raise ``ConfigurationError`` if a pattern matches nothing, or too much.
    """

    def __init__(self, program: ImportedFiles, settings: Settings) -> None:
        self._program = program
        self._settings = settings
        script = program.script
        self._root = Path(script).parent if script else Path(program.working_directory)
        self._names: dict[str, None] = {}
        self._searched_at = 0

    def search(self) -> list[str]:
        """Return the files that match now, in the order of the patterns."""
        moment = next_moment()
        included = IncludedFiles(self._root, self._settings.include, self._settings.outputs)
        self._names = {self._program.recorded_name(str(path)): None for path in included.files}
        self._searched_at = moment
        return list(self._names)

    def for_call(self, submitted_at: int) -> Set[str]:
        if submitted_at > self._searched_at:
            self.search()
        return self._names.keys()
