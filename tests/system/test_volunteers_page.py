"""Runs the commands in the guides to a BOINC project against a fake one, and checks their output.

The fake has a real database, and programs, daemons and volunteers that behave like BOINC's.
``PYTHONPATH=tests/support python tests/system/test_volunteers_page.py`` writes the current output
into the pages.
"""

from __future__ import annotations

import difflib
import re
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from boinc_project import mariadb
from boinc_project.place import StandIn
from boinc_project.world import World
from job_hosts import pythons
from runs.doc_sessions import blocks, environment_with_tools, masked, run_session, shortened
from source import ROOT

PAGES = {"volunteers.md": 3, "public_project.md": 6}
"""Each page, with its number of ``console`` code blocks."""

HOME = "/home/ada"
PROJECT_PATH = "/home/boincadm/projects/test"
"""The project's directory as the page shows it."""

_ATTACH = r"--project_attach http://127\.0\.0\.1:\d+/test/ \d+_[0-9a-f]{32}"
"""Matches the fake project's address and a weak account key, for which a page has placeholders."""

_MORE_MASKS = [
    (r"\b[0-9a-f]{16,64}\b", "DIGEST"),
    (r"\b\d{1,3}(,\d{3})+ ", "N "),
    (r"\.xml\.\S+", ".xml.BACKUP"),
    (r"with Python [0-9.]+", "with PYTHON"),
    (r" +", " "),
]
"""Patterns for varying text that ``doc_sessions.masked`` leaves, each with its replacement."""


@contextmanager
def project(root: Path) -> Iterator[None]:
    """Run a fake BOINC project, with its daemons and volunteers, that is not yet set up."""
    stand_in = StandIn(root, prepared=False)
    world = World(stand_in)
    try:
        with world.at_work():
            yield
    finally:
        world.close()
        stand_in.close()


def sessions(text: str, home: Path) -> Iterator[tuple[str, str]]:
    """Run the page; yield the documented and the actual text of each console session."""
    # `pyboinc build` downloads a Python for each platform.  Give it fake ones from a directory.
    mirror = str(pythons.mirror(home / "mirror", runs=False))
    tools = environment_with_tools(home)
    environment = {**tools, "HOME": str(home), "UV_PYTHON_INSTALL_MIRROR": mirror}
    root = home / "projects/test"
    with project(root):
        for language, content in blocks(text):
            if language == "console":
                printed = run_session(content.replace(PROJECT_PATH, str(root)), home, environment)
                printed = printed.replace(str(root), PROJECT_PATH).replace(str(home), HOME)
                printed = re.sub(_ATTACH, "--project_attach http://example.org/test/ KEY", printed)
                yield content, shortened(printed, content)


def normalize(output: str) -> list[str]:
    """Return the lines of *output*, with everything that varies between runs masked."""
    lines = masked(output)
    for pattern, word in _MORE_MASKS:
        lines = [re.sub(pattern, word, line) for line in lines]
    return lines


@pytest.mark.parametrize("page", PAGES)
def test_documented_steps_print_what_is_shown(page: str, on_disk: Path) -> None:
    mariadb.require()
    count = 0
    for shown, actual in sessions((ROOT / "docs" / page).read_text(), on_disk):
        difference = list(difflib.unified_diff(normalize(shown), normalize(actual), page, "run"))
        assert not difference, "\n".join([*difference, "", "It printed:", actual])
        count += 1
    assert count == PAGES[page]


if __name__ == "__main__":
    for path in (ROOT / "docs" / page for page in PAGES):
        with tempfile.TemporaryDirectory() as directory:
            text = path.read_text()
            for shown, actual in sessions(text, Path(directory)):
                sys.stderr.write(actual)
                text = text.replace(shown, actual, 1)
            path.write_text(text)
