"""The compatibility tests can install a release that has no recorded copy."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from released import released_data


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
def test_release_comes_from_its_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # A hook's variables would lead git to the real repository.
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setattr(released_data, "ROOT", tmp_path)
    (tmp_path / "pyboinc").mkdir()
    git = ["git", "-C", str(tmp_path), "-c", "user.name=Ada", "-c", "user.email=ada@example.org"]
    subprocess.run([*git, "init", "--quiet"], check=True)
    for version in ("released", "current"):
        (tmp_path / "pyboinc/__init__.py").write_text(f"print({version!r})")
        subprocess.run([*git, "add", "pyboinc"], check=True)
        subprocess.run([*git, "commit", "--quiet", "-m", version], check=True)

    python = released_data.install("HEAD~1", tmp_path / "env")

    assert subprocess.check_output([python, "-I", "-c", "import pyboinc"]) == b"released\n"
