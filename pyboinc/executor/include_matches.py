"""Follows the files that a pool's setting ``include`` matches while the program runs.

A program may write the inputs of its next round after its function's archive was packed.  So the
patterns are matched again for any call that was submitted after the last search.
"""

from __future__ import annotations

from collections.abc import Set
from pathlib import Path

from pyboinc.analysis.include_patterns import IncludeSearch
from pyboinc.config import Settings
from pyboinc.executor.function_for_volunteers import ImportedFiles
from pyboinc.executor.output_directories import next_moment


class IncludeMatches:
    """The included files of *program*, by the names that a call's dependencies have.

    The methods raise ``ConfigurationError`` if a pattern matches nothing, or too much.
    """

    def __init__(self, program: ImportedFiles, settings: Settings) -> None:
        self._program = program
        script = program.script
        root = Path(script).parent if script else Path(program.working_directory)
        self._search = IncludeSearch(root, settings.include, settings.outputs)
        self._paths: list[Path] = []
        self._names: dict[str, None] = {}
        self._searched_at = 0

    def search(self) -> list[str]:
        """Return the files that match now, in the order of the patterns."""
        moment = next_moment()
        if (paths := self._search.files()) is not self._paths:
            self._paths = paths
            self._names = {self._program.recorded_name(str(path)): None for path in paths}
        self._searched_at = moment
        return list(self._names)

    def search_without_cache(self) -> list[str]:
        """Like :meth:`search`, but examine each file again, before it is sent."""
        self._search.forget()
        return self.search()

    def for_call(self, submitted_at: int) -> Set[str]:
        if submitted_at > self._searched_at:
            self.search()
        return self._names.keys()
