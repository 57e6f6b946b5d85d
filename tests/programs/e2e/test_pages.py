"""The examples in the manual work: each page's files are written and its commands are run.

A ``python`` block that begins with the comment ``# NAME`` is the file NAME, and so is a ``toml``
block.  A ``console`` block is a *session*: its lines with ``$`` are typed, and the others are the
expected output, apart from details that vary.
A ``diff`` block that begins with ``# NAME`` edits that file.
A comment such as ``<!-- tested: 2 sessions in squares -->`` ends a *guide*, which begins at the
previous such comment or at the top of the page.  The sessions of a guide share one directory.
``PYTHONPATH=tests/support python tests/programs/e2e/test_pages.py [PAGE...]`` writes the current
output into the pages.
"""

from __future__ import annotations

import difflib
import re
import sys
import tempfile
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

import pytest
from job_hosts import mac
from pyboinc_simulator.answers.compare import Answer
from pyboinc_simulator.campaign.scenario import Kind
from pyboinc_simulator.checks.registry import NAMES
from pyboinc_simulator.checks.running.read_options import read_options
from pyboinc_simulator.probes.probe import Trait
from runs.doc_sessions import (
    blocks,
    environment_with_tools,
    masked,
    name_of,
    patched,
    run_session,
    shortened,
)
from source import ROOT

from pyboinc.cli import init
from pyboinc.cli.common.simulator_options import PROGRAM_FLAGS
from pyboinc.config.table import BY_NAME

_MARKER = re.compile(r"<!-- tested: (\d+) sessions? in (\w+) -->")


class Guide(NamedTuple):
    """A part of a page whose sessions run in one job directory."""

    page: Path
    text: str
    directory: str
    session_count: int


def find_guides() -> Iterator[Guide]:
    for page in sorted(ROOT.glob("docs/*.md")):
        text = page.read_text()
        start = 0
        for marker in _MARKER.finditer(text):
            yield Guide(page, text[start : marker.start()], marker[2], int(marker[1]))
            start = marker.end()


GUIDES = {f"{guide.page.stem}-{guide.directory}": guide for guide in find_guides()}
WITH_REAL_CLIENTS = ["tutorial-percolation", "pools_on_hosts-scale"]
"""The guides with a further session, which needs BOINC's client."""


def write_example(job: Path) -> None:
    for name in init.APP_FILES:
        (job / name).write_text(init.read_template(name))


def sessions(
    guide: Guide, workdir: Path, *, real_clients: bool = False
) -> Iterator[tuple[str, str]]:
    """Follow a guide in *workdir*; yield each session as the page shows it, and as it ran."""
    environment = environment_with_tools(workdir)
    job = workdir / guide.directory
    job.mkdir()
    for language, content in blocks(guide.text):
        if language in ("python", "toml") and (name := name_of(content)):
            (job / name).parent.mkdir(exist_ok=True)
            (job / name).write_text(content)
        elif language == "diff" and (name := name_of(content)):
            (job / name).write_text(patched((job / name).read_text(), content))
        elif language == "console" and (real_clients or "--boinc-clients" not in content):
            printed = run_session(content, job, environment).replace(str(workdir), "/home/ada")
            yield content, shortened(printed, content)


def check_guide(guide: Guide, workdir: Path, *, real_clients: bool = False) -> int:
    """Assert that each session prints what the page shows; return the number of sessions."""
    count = 0
    for shown, actual in sessions(guide, workdir, real_clients=real_clients):
        difference = list(difflib.unified_diff(masked(shown), masked(actual), "page", "run"))
        assert not difference, "\n".join([*difference, "", "It printed:", actual])
        count += 1
    return count


@pytest.fixture
def tmp_path(on_disk: Path) -> Path:
    """Override pytest's directory, which may be in memory, with one on a real disk."""
    return on_disk


@pytest.mark.parametrize("name", [name for name in GUIDES if name not in WITH_REAL_CLIENTS])
def test_commands_print_what_the_page_shows(name: str, tmp_path: Path) -> None:
    assert check_guide(GUIDES[name], tmp_path) == GUIDES[name].session_count


def test_tutorial_works_on_a_mac(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in mac.variables_for("macos", tmp_path).items():
        monkeypatch.setenv(name, value)
    assert check_guide(GUIDES["tutorial-percolation"], tmp_path) == 4


@pytest.mark.parametrize("name", WITH_REAL_CLIENTS)
def test_guide_works_on_real_clients(name: str, tmp_path: Path) -> None:
    assert check_guide(GUIDES[name], tmp_path, real_clients=True) > GUIDES[name].session_count


def test_ci_command_writes_its_reports(tmp_path: Path) -> None:
    github, gitlab = re.findall(
        r"pyboinc simulate .*--junit-xml.*", (ROOT / "docs/testing.md").read_text()
    )
    assert github == gitlab
    job = tmp_path / "squares"
    job.mkdir()
    write_example(job)
    master = job / "app_master.py"
    master.write_text(master.read_text().replace("range(100)", "range(10)"))

    printed = run_session(f"$ {github}; echo $?", job, environment_with_tools(tmp_path))

    assert printed.splitlines()[-1] == "0", printed
    assert len(ElementTree.parse(job / "simulate.xml").findall(".//testcase")) == len(NAMES)
    assert (job / "simulate.html").exists()


def test_simulate_page_lists_all_checks_events_and_flags() -> None:
    text = (ROOT / "docs/checks.md").read_text()
    events = [kind.value.format(job="N", number="K", name="NAME") for kind in Kind]
    assert [name for name in NAMES if f"| `{name}` |" not in text] == []
    scenarios = (ROOT / "docs/faults.md").read_text()
    assert [name for name in (*events, *Trait) if f" `{name}`" not in scenarios] == []
    text += scenarios + (ROOT / "docs/testing.md").read_text()
    own_flags = [flag.opts[0] for flag in PROGRAM_FLAGS if flag.name not in BY_NAME]
    assert [flag for flag in own_flags if f"`{flag}" not in text] == []


def test_simulate_page_has_valid_settings(tmp_path: Path) -> None:
    page = list(blocks((ROOT / "docs/checks.md").read_text()))
    (tmp_path / "app_master.py").touch()
    (tmp_path / "answers.py").write_text(next(text for _, text in page if "def same(" in text))
    options = []
    for settings in (text for language, text in page if language == "toml"):
        (tmp_path / "pyboinc.toml").write_text(settings)
        options.append(read_options(tmp_path / "app_master.py", (), ()))
    checks, accepting, tolerance, function = options
    assert len(accepting.acceptance.entries_of("order")) == 1
    assert (checks.ignore, checks.strict, checks.time_budget) == (("failed-job",), True, 120)
    assert tolerance.sameness.tolerance.relative == 0.02
    expected, actual = (Answer((f"p = {p} +- 0.0079 after 14 batches",)) for p in (0.2013, 0.21))
    function.sameness.function.load(nullcontext)
    assert not function.sameness.compare(expected, actual).change


if __name__ == "__main__":
    chosen = {Path(name).name for name in sys.argv[1:]}
    for guide in GUIDES.values():
        if chosen and guide.page.name not in chosen:
            continue
        with tempfile.TemporaryDirectory() as directory:
            ran = list(sessions(guide, Path(directory), real_clients=True))
        text = guide.page.read_text()
        updated = ""
        for shown, actual in ran:
            before, _, text = text.partition(f"```console\n{shown}```")
            updated += f"{before}```console\n{actual}```"
        guide.page.write_text(updated + text)
