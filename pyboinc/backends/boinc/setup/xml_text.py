"""Edits individual elements of an XML file, preserving every other byte.

Administrators edit `config.xml` and `project.xml` by hand, with comments, blank lines and their own
indentation, which re-serialising would destroy.  Each edit stores the old and the new text, so that
it can be undone exactly.
"""

from __future__ import annotations

from typing import NamedTuple

from pyboinc.backends.boinc.xml_elements import Element

_INDENT = "    "


class Edit(NamedTuple):
    """One change of a file: the text *before* was replaced by *after*."""

    before: str
    after: str


def insert_element(data: bytes, parent: Element, item: str) -> tuple[bytes, Edit]:
    """Append the element *item* to *parent*; return the new data and the edit.

    *item* is indented by four spaces per level, and is re-indented to match the file.
    """
    newline = "\r\n" if b"\r\n" in data else "\n"
    parent_indent = _indentation(data, parent.start)
    child_indent = _indentation(data, parent.children[0].start) if parent.children else ""
    if len(child_indent) <= len(parent_indent):
        child_indent = parent_indent + _INDENT
    level_indent = child_indent.removeprefix(parent_indent) or _INDENT
    lines = [line.replace(_INDENT, level_indent) for line in item.splitlines()]
    text = newline + newline.join(child_indent + line for line in lines)
    if parent.content_start == parent.content_end == parent.end:  # an empty element: <name/>
        tag = data[parent.start : parent.end].decode("utf-8", "surrogateescape")
        start_tag = tag[:-2].rstrip()
        edit = Edit(tag, f"{start_tag}>{text}{newline}{parent_indent}</{parent.name}>")
        start, end = parent.start, parent.end
    else:
        content = data[parent.content_start : parent.content_end]
        start = end = parent.content_start + len(content.rstrip())
        if b"\n" not in data[start : parent.content_end]:
            text += newline + parent_indent
        edit = Edit("", text)
    return data[:start] + edit.after.encode("utf-8", "surrogateescape") + data[end:], edit


def replace_element(data: bytes, element: Element, replacement: str) -> tuple[bytes, Edit]:
    """Replace *element*; return the new data, and the edit."""
    before = data[element.start : element.end].decode("utf-8", "surrogateescape")
    data = data[: element.start] + replacement.encode() + data[element.end :]
    return data, Edit(before, replacement)


def _indentation(data: bytes, position: int) -> str:
    """Return the leading whitespace of the line that contains *position*."""
    line = data[data.rfind(b"\n", 0, position) + 1 : position]
    return line[: len(line) - len(line.lstrip(b" \t"))].decode("ascii")


def undo_edit(data: bytes, edit: Edit) -> bytes | None:
    """Return *data* with *edit* reverted, or None unless the edited text occurs exactly once."""
    after = edit.after.encode("utf-8", "surrogateescape")
    if data.count(after) != 1:
        return None
    return data.replace(after, edit.before.encode("utf-8", "surrogateescape"))


def remove_element(data: bytes, element: Element) -> bytes:
    """Return *data* without *element* and the whitespace before it."""
    return data[: len(data[: element.start].rstrip())] + data[element.end :]


def undo_edits(data: bytes, edits: list[Edit]) -> tuple[bytes, list[Edit]]:
    """Revert *edits* where possible; return the new data and the edits that were reverted."""
    undone: list[Edit] = []
    for edit in reversed(edits):
        if (restored := undo_edit(data, edit)) is not None:
            data = restored
            undone.insert(0, edit)
    return data, undone
