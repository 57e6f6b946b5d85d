"""Tests that edits of hand-written XML files preserve all other bytes, and can be undone."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.backends.boinc.configuration.xml_elements import (
    Element,
    insert_element,
    parse,
    remove_element,
    undo_edits,
)
from pyboinc.errors import ConfigurationError
from pyboinc.utils.parsing.project_xml import encode_text

DAEMON_XML = "<daemon>\n    <cmd>feeder -d 3</cmd>\n</daemon>"


def reference_tree(data: bytes) -> object:
    """Parse *data* with ElementTree into nested tuples, including attributes and comments."""
    parser = ElementTree.XMLParser(target=ElementTree.TreeBuilder(insert_comments=True))
    return _to_tuples(ElementTree.fromstring(data, parser))


def _to_tuples(node: ElementTree.Element) -> object:
    name = node.tag if isinstance(node.tag, str) else "comment"
    children = [_to_tuples(child) for child in node]
    tails = [(child.tail or "").strip() for child in node]
    return (name, dict(node.attrib), (node.text or "").strip(), children, tails)


def with_daemon_added(old: object, path: list[str]) -> object:
    """Return the tree *old* with :data:`DAEMON_XML` appended to the element at *path*."""
    name, attributes, text, children, tails = old  # type: ignore[misc]  # see _to_tuples
    if not path:
        added = _to_tuples(ElementTree.fromstring(DAEMON_XML))
        return (name, attributes, text, [*children, added], [*tails, ""])
    index = [child[0] for child in children].index(path[0])
    changed = [
        *children[:index],
        with_daemon_added(children[index], path[1:]),
        *children[index + 1 :],
    ]
    return (name, attributes, text, changed, tails)


WHITESPACE = st.sampled_from(["", " ", "\n", "\n\n", "\n    ", "\n\t", "  \n  ", "\n        "])
COMMENT = st.sampled_from(
    ["", "<!-- a daemon -->", "<!-- </daemons> <daemon> -->", "<!--\n two lines\n-->", "<?ours x?>"]
)
ATTRIBUTE = st.sampled_from(["", ' a="1"', " a='>'", ' a = "&lt;/daemons>"', '\n   a="1"'])
CHILD = st.sampled_from(
    [
        "<daemon><cmd>feeder</cmd></daemon>",
        "<daemon>\n            <cmd>x &amp; y</cmd>\n        </daemon>",
        "<daemon/>",
        "<![CDATA[</daemons>]]>",
        "text ü",
    ]
)


@st.composite
def documents(draw: st.DrawFn) -> bytes:
    """Generate an oddly formatted config.xml that has exactly one <daemons> element."""
    parts = []
    for _ in range(draw(st.integers(0, 3))):
        parts += [draw(WHITESPACE), draw(COMMENT), draw(WHITESPACE), draw(CHILD)]
    inside = "".join([*parts, draw(WHITESPACE), draw(COMMENT), draw(WHITESPACE)])
    attribute = draw(ATTRIBUTE)
    daemons = f"<daemons{attribute}>{inside}</daemons{draw(st.sampled_from(['', ' ']))}>"
    if not inside and draw(st.booleans()):
        daemons = f"<daemons{attribute}{draw(st.sampled_from(['', ' ', chr(10)]))}/>"
    head = draw(st.sampled_from(["", '<?xml version="1.0" ?>\n', "<!-- ours -->\n"]))
    config = "<config>\n  <host>here</host></config>"
    pieces = [
        head,
        "<boinc>",
        draw(WHITESPACE),
        config,
        draw(WHITESPACE),
        daemons,
        draw(WHITESPACE),
    ]
    text = "".join([*pieces, draw(COMMENT), "</boinc>\n"])
    return draw(st.sampled_from([text, text.replace("\n", "\r\n")])).encode()


def daemons_of(data: bytes) -> Element:
    (daemons,) = parse(data, "config.xml").find_all("daemons")
    return daemons


@given(data=documents())
def test_insertion_preserves_other_bytes(data: bytes) -> None:
    daemons = daemons_of(data)
    after, edit = insert_element(data, daemons, DAEMON_XML)
    assert reference_tree(after) == with_daemon_added(reference_tree(data), ["daemons"])
    # The edit is a pure insertion, unless an empty <daemons/> had to be replaced as a whole.
    if not edit.before:
        begin = after.index(edit.after.encode())
        assert after[:begin] + after[begin + len(edit.after.encode()) :] == data
    else:
        assert edit.before == data[daemons.start : daemons.end].decode()
    assert undo_edits(after, [edit]) == (data, [edit])


@given(data=documents(), is_edited_by_hand=st.booleans())
def test_insertions_are_removed_in_turn(data: bytes, is_edited_by_hand: bool) -> None:
    first, first_edit = insert_element(data, daemons_of(data), DAEMON_XML)
    second, second_edit = insert_element(
        first, daemons_of(first), DAEMON_XML.replace("feeder", "validator")
    )
    if is_edited_by_hand:
        second = second.replace(b"</boinc>", b"<!-- since -->\n</boinc>")
        data = data.replace(b"</boinc>", b"<!-- since -->\n</boinc>")
    assert undo_edits(second, [first_edit, second_edit]) == (data, [first_edit, second_edit])


def test_edited_element_is_not_removed_by_text_match() -> None:
    """``undo_edits`` looks for the inserted text, which is gone.  ``remove_element`` works."""
    data = b"<boinc>\n  <daemons>\n  </daemons>\n</boinc>\n"
    after, edit = insert_element(data, daemons_of(data), DAEMON_XML)
    edited = after.replace(b"-d 3", b"-d 4")
    assert undo_edits(edited, [edit]) == (edited, [])
    assert remove_element(edited, daemons_of(edited).children[0]) == data


def test_insertion_matches_surrounding_indentation() -> None:
    tabs = b"<boinc>\n\t<daemons>\n\t\t<daemon/>\n\t</daemons>\n</boinc>\n"
    after, _ = insert_element(tabs, daemons_of(tabs), DAEMON_XML)
    assert b"\n\t\t<daemon>\n\t\t\t<cmd>feeder -d 3</cmd>\n\t\t</daemon>\n\t</daemons>" in after
    two_spaces = b"<boinc>\n  <daemons>\n    <daemon/>\n  </daemons>\n</boinc>\n"
    after, _ = insert_element(two_spaces, daemons_of(two_spaces), DAEMON_XML)
    assert b"\n    <daemon>\n      <cmd>feeder -d 3</cmd>\n    </daemon>\n  </daemons>" in after
    empty = b"<boinc>\n    <daemons/>\n</boinc>\n"
    after, _ = insert_element(empty, daemons_of(empty), DAEMON_XML)
    assert b"\n    <daemons>\n        <daemon>\n            <cmd>" in after
    assert after.endswith(b"\n        </daemon>\n    </daemons>\n</boinc>\n")


def test_child_values_are_stripped_and_last_wins() -> None:
    root = parse(b"<boinc><daemon><cmd>x</cmd><cmd> feeder\n</cmd></daemon></boinc>", "x")
    assert root.children[0].value("cmd") == "feeder"
    assert root.children[0].value("none") == ""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "iso-8859-1", "gb2312", "koi8-r"])
def test_declared_encoding_is_preserved(encoding: str) -> None:
    name = {"gb2312": "项目", "koi8-r": "проект"}.get(encoding, "Universität")
    text = f'<?xml version="1.0" encoding="{encoding.removesuffix("-sig")}"?>\n<boinc>\n  <config>'
    text += f"<long_name>{name}</long_name></config>\n  <daemons>\n  </daemons>\n</boinc>\n"
    data = text.encode(encoding)
    parsed_name = parse(data, "config.xml").find_all("config")[0].value("long_name")
    assert encode_text(parsed_name) == name.encode(encoding.removesuffix("-sig"))
    after, edit = insert_element(data, daemons_of(data), DAEMON_XML)
    assert [daemon.value("cmd") for daemon in daemons_of(after).children] == ["feeder -d 3"]
    assert undo_edits(after, [edit]) == (data, [edit])


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"<boinc><daemons></boinc>", "config.xml can not be read: mismatched tag: line 1"),
        (b"", "no element found"),
        ("<boinc></boinc>".encode("utf-16"), "encoding"),
    ],
)
def test_invalid_xml_error_names_file_and_line(data: bytes, message: str) -> None:
    with pytest.raises(ConfigurationError, match=message):
        parse(data, "config.xml")
