"""Sphinx configuration of the documentation site, which ``make docs`` builds without a network."""

from __future__ import annotations

from pathlib import Path

import click
from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.util.logging import getLogger

import pyboinc
from pyboinc.cli import main
from pyboinc.cli.docs import INDEX_ENTRIES

DOCS = Path(__file__).resolve().parent

project = "PyBOINC"
release = pyboinc.__version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx_click"]

myst_heading_anchors = 4  # the same anchors as GitHub's
highlight_language = "text"
smartquotes = False  # they would turn --flag into a dash
default_role = "code"  # --help texts quote commands in single backticks
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
maximum_signature_line_length = 80
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"PyBOINC {release}"
html_show_copyright = False
html_copy_source = False
html_static_path = ["site.css", "sidebar.js"]
html_js_files = ["sidebar.js"]
html_css_files = ["site.css"]
html_search_scorer = str(DOCS / "search_scorer.js")


PAGE_FOR_FILE = {"README.md": "index", "CHANGELOG.md": "changelog", "examples": "gallery"}
"""The page that stands for each file or directory of the repository."""


def replace_links_to_repository(app: Sphinx, doctree: nodes.document) -> None:
    """Point links that leave docs/ to a page of the site, or else reduce them to their text.

    MyST would offer such files as downloads.
    """
    page = Path(doctree["source"])
    link_types = addnodes.pending_xref, addnodes.download_reference
    for link in list(doctree.findall(lambda node: isinstance(node, link_types))):
        if link.get("reftype") != "myst":
            continue
        if link.get("refdomain") == "doc":
            target = DOCS / f"{link['reftarget']}.md"
        else:
            target = page.parent / link["reftarget"].partition("#")[0]
        target = target.resolve()
        if target.is_relative_to(DOCS) or not target.exists():
            continue  # Sphinx resolves the link, or reports it
        if other_page := PAGE_FOR_FILE.get(target.relative_to(DOCS.parent).parts[0]):
            reference = addnodes.pending_xref(
                "", *link.children, refdomain="std", reftype="doc", reftarget=f"/{other_page}"
            )
            reference.attributes.update(refdoc=link["refdoc"], refexplicit=True, refwarn=True)
            link.replace_self(reference)
        else:
            link.replace_self(link.children)


def refuse_downloads(app: Sphinx, doctree: nodes.document) -> None:
    for link in doctree.findall(addnodes.download_reference):
        getLogger(__name__).warning("%s would be a download", link["reftarget"], location=link)


def add_index_entries(app: Sphinx, doctree: nodes.document) -> None:
    """Let the search find a section by the same index entries as ``pyboinc docs WORD``."""
    for comment in list(doctree.findall(nodes.raw)):
        if found := INDEX_ENTRIES.match(comment.astext()):
            section_id = comment.parent["ids"][0]
            # The search lists "main" entries first, and others last.
            entries = [("single", word, section_id, "main", None) for word in found[1].split(", ")]
            comment.replace_self(addnodes.index(entries=entries))


def escape_wildcards(app: Sphinx, context: object, lines: list[str]) -> None:
    """Keep the ``*`` of a file pattern in a ``--help`` text from starting emphasis."""
    lines[:] = [line.replace("*", r"\*") for line in lines]


def name_commands() -> None:
    """Give each command its name: sphinx-click would call them all after their function."""
    context = click.Context(main)
    for name in main.list_commands(context):
        main.get_command(context, name).name = name


def setup(app: Sphinx) -> None:
    name_commands()
    # Sphinx collects the downloads at priority 500.
    app.connect("doctree-read", replace_links_to_repository, priority=400)
    app.connect("doctree-read", refuse_downloads, priority=410)
    app.connect("doctree-read", add_index_entries)
    app.connect("sphinx-click-process-description", escape_wildcards)
    app.connect("sphinx-click-process-options", escape_wildcards)
