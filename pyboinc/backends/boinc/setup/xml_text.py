"""Edits individual elements of an XML file, preserving every other byte.

Administrators edit `config.xml` and `project.xml` by hand, with comments, blank lines and their own
indentation, which re-serialising would destroy.  Each edit stores the old and the new text, so that
it can be undone exactly.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from pyboinc.backends.boinc.xml_elements import Element
from pyboinc.typed.project_xml import encode_text

_INDENT = "    "


class Edit(NamedTuple):
    """One change of a file: the text *before* was replaced by *after*."""

    before: str
    after: str


def insert_element(data: bytes, parent: Element, xml: str) -> tuple[bytes, Edit]:
    """Append *xml*, indented by four spaces per level, to *parent*; return new data and edit."""
    newline = "\r\n" if b"\r\n" in data else "\n"
    text = "".join(newline + line for line in _reindent(xml, data, parent))
    line_for_end_tag = newline + _indentation(data, parent.start)
    if parent.content_start == parent.end:  # an empty element: <name/>
        start_tag = _decode(data[parent.start : parent.end]).removesuffix("/>").rstrip() + ">"
        return replace_element(data, parent, f"{start_tag}{text}{line_for_end_tag}</{parent.name}>")
    position = len(data[: parent.content_end].rstrip())
    if b"\n" not in data[position : parent.content_end]:
        text += line_for_end_tag
    return data[:position] + encode_text(text) + data[position:], Edit("", text)


def replace_element(data: bytes, element: Element, xml: str) -> tuple[bytes, Edit]:
    """Replace *element* with *xml*; return the new data, and the edit."""
    edit = Edit(_decode(data[element.start : element.end]), xml)
    return data[: element.start] + encode_text(xml) + data[element.end :], edit


def _reindent(xml: str, data: bytes, parent: Element) -> Iterator[str]:
    """Yield the lines of *xml*, indented in the same way as the children of *parent*."""
    parent_indent = _indentation(data, parent.start)
    child_indent = _indentation(data, parent.children[0].start) if parent.children else ""
    if len(child_indent) <= len(parent_indent):
        child_indent = parent_indent + _INDENT
    one_level = child_indent.removeprefix(parent_indent)
    for line in xml.splitlines():
        depth = (len(line) - len(line.lstrip())) // len(_INDENT)
        yield child_indent + depth * one_level + line.lstrip()


def _decode(data: bytes) -> str:
    """The inverse of ``encode_text``, even for bytes that are not valid UTF-8."""
    return data.decode("utf-8", "surrogateescape")


def _indentation(data: bytes, position: int) -> str:
    """Return the leading whitespace of the line that contains *position*."""
    line = data[data.rfind(b"\n", 0, position) + 1 : position]
    return line[: len(line) - len(line.lstrip(b" \t"))].decode("ascii")


def undo_edit(data: bytes, edit: Edit) -> bytes | None:
    """Return *data* with *edit* reverted, or None unless the edited text occurs exactly once."""
    after = encode_text(edit.after)
    if data.count(after) != 1:
        return None
    return data.replace(after, encode_text(edit.before))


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
