"""XML that people keep: what is put in is there, all else stays, and it can be taken back."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.backends.boinc.xml_elements import (
    Element,
    insert_element,
    parse,
    remove_element,
    undo_edits,
)
from pyboinc.errors import ConfigurationError
from pyboinc.parsing.project_xml import encode_text

ITEM = "<daemon>\n    <cmd>feeder -d 3</cmd>\n</daemon>"


def tree(data: bytes) -> object:
    """What another parser reads: names, attributes, texts, and the comments too."""
    parser = ElementTree.XMLParser(target=ElementTree.TreeBuilder(insert_comments=True))
    return _plain(ElementTree.fromstring(data, parser))


def _plain(node: ElementTree.Element) -> object:
    name = node.tag if isinstance(node.tag, str) else "comment"
    children = [_plain(child) for child in node]
    tails = [(child.tail or "").strip() for child in node]
    return (name, dict(node.attrib), (node.text or "").strip(), children, tails)


def with_item(old: object, path: list[str]) -> object:
    """The tree *old* with the item at the end of the first element of *path*."""
    name, attributes, text, children, tails = old  # type: ignore[misc]  # as _plain makes it
    if not path:
        added = _plain(ElementTree.fromstring(ITEM))
        return (name, attributes, text, [*children, added], [*tails, ""])
    at = [child[0] for child in children].index(path[0])
    changed = [*children[:at], with_item(children[at], path[1:]), *children[at + 1 :]]
    return (name, attributes, text, changed, tails)


BLANKS = st.sampled_from(["", " ", "\n", "\n\n", "\n    ", "\n\t", "  \n  ", "\n        "])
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
    """A config.xml as odd as somebody may have it, with one <daemons>."""
    parts = []
    for _ in range(draw(st.integers(0, 3))):
        parts += [draw(BLANKS), draw(COMMENT), draw(BLANKS), draw(CHILD)]
    inside = "".join([*parts, draw(BLANKS), draw(COMMENT), draw(BLANKS)])
    attribute = draw(ATTRIBUTE)
    daemons = f"<daemons{attribute}>{inside}</daemons{draw(st.sampled_from(['', ' ']))}>"
    if not inside and draw(st.booleans()):
        daemons = f"<daemons{attribute}{draw(st.sampled_from(['', ' ', chr(10)]))}/>"
    head = draw(st.sampled_from(["", '<?xml version="1.0" ?>\n', "<!-- ours -->\n"]))
    config = "<config>\n  <host>here</host></config>"
    pieces = [head, "<boinc>", draw(BLANKS), config, draw(BLANKS), daemons, draw(BLANKS)]
    text = "".join([*pieces, draw(COMMENT), "</boinc>\n"])
    return draw(st.sampled_from([text, text.replace("\n", "\r\n")])).encode()


def daemons_of(data: bytes) -> Element:
    (daemons,) = parse(data, "config.xml").find_all("daemons")
    return daemons


@given(data=documents())
def test_insertion_preserves_other_bytes(data: bytes) -> None:
    """config.xml: the old tree plus ours, and all old bytes around what was put in."""
    daemons = daemons_of(data)
    after, edit = insert_element(data, daemons, ITEM)
    assert tree(after) == with_item(tree(data), ["daemons"])
    if not edit.before:
        begin = after.index(edit.after.encode())
        assert after[:begin] + after[begin + len(edit.after.encode()) :] == data
    else:
        assert edit.before == data[daemons.start : daemons.end].decode()
    assert undo_edits(after, [edit]) == (data, [edit])


@given(data=documents(), others=st.booleans())
def test_insertions_are_removed_in_turn(data: bytes, others: bool) -> None:
    """--remove: what was put in goes, to the byte, and what others put in since stays."""
    first, one = insert_element(data, daemons_of(data), ITEM)
    second, two = insert_element(first, daemons_of(first), ITEM.replace("feeder", "validator"))
    if others:
        second = second.replace(b"</boinc>", b"<!-- since -->\n</boinc>")
        data = data.replace(b"</boinc>", b"<!-- since -->\n</boinc>")
    assert undo_edits(second, [one, two]) == (data, [one, two])


def test_edited_element_is_not_removed_by_text_match() -> None:
    """--remove: an element that somebody has edited is found by a parser instead."""
    data = b"<boinc>\n  <daemons>\n  </daemons>\n</boinc>\n"
    after, edit = insert_element(data, daemons_of(data), ITEM)
    edited = after.replace(b"-d 3", b"-d 4")
    assert undo_edits(edited, [edit]) == (edited, [])
    assert remove_element(edited, daemons_of(edited).children[0]) == data


def test_insertion_matches_surrounding_indentation() -> None:
    """config.xml: tabs where there are tabs, two blanks where there are two."""
    tabs = b"<boinc>\n\t<daemons>\n\t\t<daemon/>\n\t</daemons>\n</boinc>\n"
    after, _ = insert_element(tabs, daemons_of(tabs), ITEM)
    assert b"\n\t\t<daemon>\n\t\t\t<cmd>feeder -d 3</cmd>\n\t\t</daemon>\n\t</daemons>" in after
    two = b"<boinc>\n  <daemons>\n    <daemon/>\n  </daemons>\n</boinc>\n"
    after, _ = insert_element(two, daemons_of(two), ITEM)
    assert b"\n    <daemon>\n      <cmd>feeder -d 3</cmd>\n    </daemon>\n  </daemons>" in after
    empty = b"<boinc>\n    <daemons/>\n</boinc>\n"
    after, _ = insert_element(empty, daemons_of(empty), ITEM)
    assert b"\n    <daemons>\n        <daemon>\n            <cmd>" in after
    assert after.endswith(b"\n        </daemon>\n    </daemons>\n</boinc>\n")


def test_child_values_are_stripped_and_last_wins() -> None:
    """config.xml: values of children, without the blanks around them; of several the last."""
    root = parse(b"<boinc><daemon><cmd>x</cmd><cmd> feeder\n</cmd></daemon></boinc>", "x")
    assert root.children[0].value("cmd") == "feeder"
    assert root.children[0].value("none") == ""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "iso-8859-1", "gb2312", "koi8-r"])
def test_declared_encoding_is_preserved(encoding: str) -> None:
    """config.xml: whatever it says of its encoding, its bytes stay, and places are found."""
    name = {"gb2312": "项目", "koi8-r": "проект"}.get(encoding, "Universität")
    text = f'<?xml version="1.0" encoding="{encoding.removesuffix("-sig")}"?>\n<boinc>\n  <config>'
    text += f"<long_name>{name}</long_name></config>\n  <daemons>\n  </daemons>\n</boinc>\n"
    data = text.encode(encoding)
    shown = parse(data, "config.xml").find_all("config")[0].value("long_name")
    assert encode_text(shown) == name.encode(encoding.removesuffix("-sig"))
    after, edit = insert_element(data, daemons_of(data), ITEM)
    assert [each.value("cmd") for each in daemons_of(after).children] == ["feeder -d 3"]
    assert undo_edits(after, [edit]) == (data, [edit])


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"<boinc><daemons></boinc>", "config.xml can not be read: mismatched tag: line 1"),
        (b"", "no element found"),
        ("<boinc></boinc>".encode("utf-16"), "encoding"),
    ],
)
def test_invalid_xml_error_names_file_and_line(data: bytes, words: str) -> None:
    """config.xml: a file that is no XML is an error which names it and the line."""
    with pytest.raises(ConfigurationError, match=words):
        parse(data, "config.xml")
