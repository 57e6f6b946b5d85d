"""Runs programs on a Mac: this computer if it is one, and otherwise an imitation.

``macos/site-packages/macos_imitation.py`` is the imitation.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from launching.starter import WITHOUT_FORKING, Process
from runs.masters import Run, Workdir, finish
from source import SUPPORT

IS_MAC = sys.platform == "darwin"

IMITATION = SUPPORT / "macos/site-packages"

SYSTEMS = ["macos"] if IS_MAC else ["linux", "macos"]
"""The systems on which a test can run here, for ``pytest.mark.parametrize``."""


def variables_for(system: str, directory: Path) -> dict[str, str]:
    """Return the environment variables with which programs see *system*.

    As on a Mac, TMPDIR is then a long path through a link.  It is created in *directory*.
    """
    if system != "macos":
        return {}
    temporary = "folders/zz/zyxvpxvq6csfxvn_n0000000000000/T"
    (directory / "private" / temporary).mkdir(parents=True, exist_ok=True)
    if not (directory / "var").exists():
        (directory / "var").symlink_to("private")
    path = [] if IS_MAC else [str(IMITATION)]
    path += filter(None, [os.environ.get("PYTHONPATH")])
    variables = {"TMPDIR": f"{directory}/var/{temporary}", "PYTHONPATH": os.pathsep.join(path)}
    return variables | WITHOUT_FORKING


class MacWorkdir(Workdir):
    """A job directory below *directory*, whose programs run on a Mac.

    A pool's script is ``fit.py``.
    """

    def __init__(self, directory: Path, files: Mapping[str, str] | None = None, **options) -> None:
        super().__init__(directory.resolve() / "job", files, **options)
        self.variables = variables_for("macos", directory)

    def start(self, *flags: str, environ=None, **options) -> Process:
        return super().start(*flags, environ={**self.variables, **(environ or {})}, **options)

    def start_script(self, *arguments: str, **environ: str) -> Process:
        return self.start(environ=environ, command=[sys.executable, "fit.py", *arguments])

    def run_script(self, *arguments: str, code: int = 0, **environ: str) -> Run:
        run = finish(self.start_script(*arguments, **environ))
        assert run.code == code, run
        return run

    def python(self, *arguments: str, **environ: str) -> Run:
        return self.run(environ=environ, command=[sys.executable, *arguments])
