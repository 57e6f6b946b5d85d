"""Checks module docstrings, and the links, index and API reference of the documentation."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner
from source import ROOT

from pyboinc.cli.docs import INDEX_ENTRIES, command
from pyboinc.public_names import MODULE_BY_NAME

# The directories whose Markdown files are checked.
PLACES = (".", "docs", "docs/internals", "examples/*", "benchmarks", "ops", "tests", "tests/data")
DOCUMENTS = sorted(document for place in PLACES for document in ROOT.glob(f"{place}/*.md"))


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_relative_links_resolve(document: Path) -> None:
    text = re.sub(r"```.*?```", "", document.read_text(), flags=re.DOTALL)
    for target in re.findall(r"\]\(([^)\s]+)\)", text):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        linked = (document.parent / name).resolve() if name else document
        assert linked.exists(), f"{document.name} links to {target}"
        if anchor:
            assert anchor in anchors(linked.read_text()), f"{document.name} links to {target}"


def test_each_page_is_in_the_index() -> None:
    docs = ROOT / "docs"
    trees = re.findall(r"```\{toctree\}\n.*?\n\n(.*?)```", (docs / "index.md").read_text(), re.S)
    listed = [line.split("<")[-1].rstrip(">") for tree in trees for line in tree.splitlines()]
    pages = [str(page.relative_to(docs).with_suffix("")) for page in docs.rglob("*.md")]
    assert sorted(["index", *listed]) == sorted(pages)


def test_each_index_entry_finds_its_section() -> None:
    """An entry must be directly below its heading, and no other page or entry may hide it."""
    for page in ROOT.glob("docs/**/*.md"):
        text = page.read_text()
        for entries in INDEX_ENTRIES.finditer(text):
            heading = text[: entries.start()].splitlines()[-2]
            for entry in entries[1].split(", "):
                shown = CliRunner().invoke(command, [entry]).stdout
                assert shown.partition("\n")[0] == heading, entry


GUIDES = re.findall(
    r"^\w+$", (ROOT / "docs/index.md").read_text().partition(":caption: Reference")[0], re.MULTILINE
)
"""The pages that the index lists before the reference."""


@pytest.mark.parametrize("name", GUIDES)
def test_guide_has_a_code_block_for_every_hundred_words(name: str) -> None:
    page, _, _ = (ROOT / f"docs/{name}.md").read_text().partition("\n## Details\n")
    prose, block_count = re.subn(r"^```.*?^```$", "", page, flags=re.DOTALL | re.MULTILINE)
    assert len(prose.split()) <= 100 * block_count


def test_api_reference_has_every_public_name() -> None:
    documented = re.findall(r"\.\. auto\w+:: pyboinc\.(\w+)\n", (ROOT / "docs/api.md").read_text())
    assert set(MODULE_BY_NAME) - set(documented) == set()


def anchors(text: str) -> set[str]:
    """Return the link anchors of the headings in a Markdown text."""
    headings = re.findall(r"^#+ +(.*?) *$", text, flags=re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
