"""Parses a BOINC project's XML files, recording the byte offsets of each element for editing.

Like BOINC's own programs, and unlike an ordinary XML parser, it ignores the declared encoding, so
that passwords and paths keep their exact bytes.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from xml.parsers import expat

from pyboinc.errors import ConfigurationError
from pyboinc.typed.project_xml import BYTE_ENCODING, BYTE_ORDER_MARK, check_bytes, decode_letters

_TAG_PATTERN = re.compile(rb"""[^"'>]*(?:(?:"[^"]*"|'[^']*')[^"'>]*)*>""")
"""Matches up to the first ``>`` that is not inside quotes."""


@dataclass
class Element:
    """An XML element and its position in the file, as byte offsets."""

    name: str
    #: offset of the start tag's ``<``
    start: int
    content_start: int = 0
    content_end: int = 0
    #: offset just after the end tag's ``>``
    end: int = 0
    #: the text as parsed, with one character for each byte
    raw_text: str = ""
    children: list[Element] = field(default_factory=list)

    @property
    def text(self) -> str:
        """The element's stripped text, excluding the text of its children."""
        return decode_letters(self.raw_text.strip())

    def find_all(self, name: str) -> list[Element]:
        """Return the children called *name*."""
        return [child for child in self.children if child.name == name]

    def find_text(self, name: str) -> str | None:
        """Return the text of the last child called *name*, or None.

        If there are several, BOINC's programs also use the last one.
        """
        children = self.find_all(name)
        return children[-1].text if children else None

    def value(self, name: str) -> str:
        """Return the text of the last child called *name*, or "" if there is none."""
        return self.find_text(name) or ""


def parse(data: bytes, name: str) -> Element:
    """Return the root element of *data*; *name* is the file's name for error messages."""
    check_bytes(data, name)
    try:
        return _ElementReader(data).read()
    except expat.ExpatError as error:
        raise ConfigurationError(
            f"{name} can not be read: {error}; fix it first, since BOINC reads it too"
        ) from None


class _ElementReader:
    """Builds the element tree with expat, which reports the byte offset of each tag."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._bom_length = len(BYTE_ORDER_MARK) if data.startswith(BYTE_ORDER_MARK) else 0
        self._parser = expat.ParserCreate(BYTE_ENCODING)
        self._parser.buffer_text = True
        self._parser.StartElementHandler = self._start_element
        self._parser.EndElementHandler = self._end_element
        self._parser.CharacterDataHandler = self._add_characters
        self._open_elements: list[Element] = []
        self._root: Element

    def read(self) -> Element:
        self._parser.Parse(self._data[self._bom_length :], True)
        return self._root

    def _start_element(self, name: str, attributes: dict[str, str]) -> None:
        start = self._parser.CurrentByteIndex + self._bom_length
        element = Element(name, start)
        element.content_start = _find_end_of_tag(self._data, start)
        if self._open_elements:
            self._open_elements[-1].children.append(element)
        else:
            self._root = element
        self._open_elements.append(element)

    def _end_element(self, name: str) -> None:
        element = self._open_elements.pop()
        if self._data[element.content_start - 2 : element.content_start] == b"/>":
            element.content_end = element.end = element.content_start
        else:
            element.content_end = self._parser.CurrentByteIndex + self._bom_length
            element.end = _find_end_of_tag(self._data, element.content_end)

    def _add_characters(self, text: str) -> None:
        self._open_elements[-1].raw_text += text


def _find_end_of_tag(data: bytes, start: int) -> int:
    """Return the offset just after the tag that begins at *start*, ignoring any quoted `>`."""
    tag = _TAG_PATTERN.match(data, start)
    return tag.end() if tag else len(data)
