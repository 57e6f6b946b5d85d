"""A job directory of a release, unpacked and run with the current code."""

from __future__ import annotations

import json
import os
from hashlib import sha256
from pathlib import Path
from subprocess import CompletedProcess

from runs.cli_apps import python, run_process

from released.released_data import unpack


class Released:
    """A job directory that a release left behind."""

    def __init__(self, commit: str, name: str, workdir: Path) -> None:
        self.path = unpack(commit, name, workdir)
        self._earlier = len(self._runs())

    def _runs(self) -> list[str]:
        return Path(f"{self.path}.runs").read_text().splitlines()

    def new_runs(self) -> list[str]:
        """Return the inputs that slaves have computed since the directory was unpacked."""
        return self._runs()[self._earlier :]

    def inputs(self) -> set[str]:
        """Return all inputs that slaves have computed, including those in the recording."""
        return set(self._runs())

    def outcomes(self) -> int:
        """How many jobs have an outcome."""
        return sum(len(os.listdir(self.path / name)) for name in ("new", "old"))

    def run(self, *flags: str, script: str = "app_master.py") -> CompletedProcess[str]:
        """Run the command that began the batch."""
        return python(script, "--workers=1", *flags, cwd=self.path)

    def run_pool(self, *flags: str, trusts: bool = True) -> CompletedProcess[str]:
        """Run ``measure.py``, which reuses the release's results only if it *trusts* them."""
        trust = ["--trust-old-results"] if trusts else []
        return self.run(*flags, *trust, script="measure.py")

    def sources(self) -> dict[str, str]:
        """Return the text of each of the program's modules."""
        return {path.name: path.read_text() for path in self.path.glob("*.py")}

    def printed(self) -> str:
        """What the program printed when the release ran it."""
        return (self.path / "printed.txt").read_text()

    def cli(self, *words: str) -> CompletedProcess[str]:
        """Run a ``pyboinc`` command in the directory."""
        return run_process(*words, cwd=self.path)

    def had(self, changes: dict[str, str]) -> None:
        """Apply text replacements to the master, and record it as the version that ran."""
        master = self.path / "app_master.py"
        text = master.read_text()
        for before, now in changes.items():
            assert before in text
            text = text.replace(before, now)
        master.write_text(text)
        path = self.path / ".pyboinc/run.json"
        record = json.loads(path.read_text())
        record["files"]["app_master.py"] = sha256(master.read_bytes()).hexdigest()
        path.write_text(json.dumps(record))

    def replay(self, job: str) -> CompletedProcess[str]:
        """Run ``pyboinc replay``, setting TMPDIR so that the slave finds its log of runs."""
        return run_process("replay", job, cwd=self.path, TMPDIR=str(self.path.parent))

    def repair(self) -> None:
        """Remove the cause of the slave's failure."""
        Path(f"{self.path}.mended").touch()
