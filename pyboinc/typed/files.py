"""Text files as people save them: by Notepad, a spreadsheet, a shell on Windows, or by mail."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from pyboinc.errors import ConfigurationError
from pyboinc.typed.characters import plain_characters
from pyboinc.typed.quantities import WrittenFloat

_BYTE_ORDER_MARKS = {  # long ones first, because that of UTF-32 begins like that of UTF-16
    b"\xff\xfe\x00\x00": "utf-32",
    b"\x00\x00\xfe\xff": "utf-32",
    b"\xef\xbb\xbf": "utf-8-sig",
    b"\xff\xfe": "utf-16",
    b"\xfe\xff": "utf-16",
}


def find_spelling_on_disk(path: Path) -> Path:
    """Return *path* as it is spelled on disk, if it is there in another spelling.

    A Mac may write é as an e and an accent: people see the same name, but it is another file.
    """
    if str(path).isascii() or path.exists():
        return path
    import unicodedata

    spelled = Path(path.anchor)
    parts = path.relative_to(path.anchor).parts
    for part in parts:
        spellings = [part, *(unicodedata.normalize(form, part) for form in ("NFC", "NFD"))]
        spelled /= next((spelling for spelling in spellings if (spelled / spelling).exists()), part)
    return spelled


def decode_text(data: bytes, path: Path, *, any_letters: bool = False, secret: bool = False) -> str:
    """Return the text that the file *path* holds as *data*, its lines ended by ``\\n``.

    It reads UTF-8 and UTF-16, with or without a byte-order mark.  Any other encoding raises
    ``ConfigurationError``, which names the line, and shows it unless it is *secret*.  With
    *any_letters* it reads other encodings, too: letters outside ASCII may come out as other
    letters, but the same letter always comes out the same.
    """
    encoding = _detect_encoding(data)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if any_letters and encoding == "utf-8":
            text = data.decode("latin-1")
        else:
            raise _encoding_error(data, error, path, secret) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _detect_encoding(data: bytes) -> str:
    for mark, encoding in _BYTE_ORDER_MARKS.items():
        if data.startswith(mark):
            return encoding
    if b"\x00" in data:
        # In UTF-16 one of the two bytes of each plain letter is 0.
        even, odd = data[::2], data[1::2]
        if _is_mostly_zero(odd) and 0 not in even:
            return "utf-16-le"
        if _is_mostly_zero(even) and 0 not in odd:
            return "utf-16-be"
    return "utf-8"


def _is_mostly_zero(data: bytes) -> bool:
    return data.count(0) > len(data) / 2


def _encoding_error(
    data: bytes, error: UnicodeDecodeError, path: Path, secret: bool
) -> ConfigurationError:
    number = data.count(b"\n", 0, error.start) + 1
    line = data.splitlines()[number - 1].decode("cp1252", "replace").strip()
    line_text = "it" if secret or error.encoding != "utf-8" else f"{line[:100]!r}"
    return ConfigurationError(
        f"{path}, line {number}: {line_text} is not in UTF-8; save the file again, with that "
        "encoding"
    )


def parse_toml(data: bytes, path: Path) -> dict[str, Any]:
    """Return the tables of the TOML file *path*, which holds *data*.

    If it is no TOML, it is read again with plain characters in the place of those that a word
    processor has put in.
    """
    import tomllib  # slow to import, and most job directories have no such file

    text = decode_text(data, path)
    try:
        return tomllib.loads(text, parse_float=WrittenFloat)
    except tomllib.TOMLDecodeError as error:
        first_error = error
    try:
        return tomllib.loads(plain_characters(text), parse_float=WrittenFloat)
    except tomllib.TOMLDecodeError:
        hint = _line_and_advice(text, first_error)
        raise ConfigurationError(f"{path} is not TOML: {first_error}{hint}") from None


def _line_and_advice(text: str, error: Exception) -> str:
    """Return the line at fault, and what may be wrong with it."""
    place = re.search(r"at line (\d+)", str(error))
    lines = text.splitlines()
    number = int(place[1]) if place else len(lines)  # else it says "at end of document"
    if not 0 < number <= len(lines):
        return ""
    advice = 'write numbers as 0.3, and texts and values with a unit in quotes, as "4GB"'
    if "overwrite" in str(error):
        advice = "that name is given twice; keep one"
    return f": {lines[number - 1].strip()!r}; {advice}"
