"""Runs master programs as subprocesses that submit their jobs to a stand-in BOINC project."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from launching import starter
from runs.masters import PROGRAM, Workdir

from boinc_project.place import StandIn


class BoincWorkdir(Workdir):
    """A job directory whose batch is at the stand-in *project*."""

    def __init__(
        self, path: Path, project: StandIn, files: Mapping[str, str] | None = None, calls: int = 4
    ) -> None:
        super().__init__(path, files, calls)
        self.project = project

    @property
    def environ(self) -> dict[str, str]:
        """The environment variables with which a user runs masters on this project."""
        return {
            "PYBOINC_BACKEND": "boinc",
            "PYBOINC_DIR": str(self.project.root),
            "PYBOINC_SIGNING_KEY": str(self.project.key),
        }

    def start(
        self,
        *flags: str,
        environ: Mapping[str, str] | None = None,
        command: Sequence[str] = PROGRAM,
    ) -> starter.Process:
        """Start the program, or another command, with the project in its environment."""
        return super().start(*flags, environ={**self.environ, **(environ or {})}, command=command)

    def select(self, query: str) -> list[tuple[object, ...]]:
        """Run *query* on the project's database, and return its rows."""
        return list(self.project.select(query))

    def workunits(self, batch: str) -> list[str]:
        """Return the names of the jobs of *batch*, such as ``1_0``, in order of creation."""
        query = "select name from workunit where batch=%s order by id"
        return [str(name).removeprefix("pyb_") for (name,) in self.project.select(query, batch)]

    def uploads(self) -> set[str]:
        """Return an empty set: hosts upload to the project, not to the job directory."""
        return set()
