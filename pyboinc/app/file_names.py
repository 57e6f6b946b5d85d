"""Checks that a file name works on every host, and can be shown safely on a terminal."""

from __future__ import annotations

import os
import re


def problem_with_name(name: str) -> str | None:
    """Return why *name* is not a portable file name and how to fix it, or None if it is."""
    try:
        name.encode()
    except UnicodeEncodeError:
        better = os.fsencode(name).decode("cp1252", "replace")
        return f"its name is not in UTF-8, as happens with old ZIP files; rename it to {better!r}"
    if "\\" in name:
        return "its name has a backslash, which separates directories on Windows; rename it"
    if has_control_characters(name):
        return "its name has a control character; rename it"
    return None


def has_control_characters(name: str) -> bool:
    """Return whether *name* could look like another name, or like two lines, on a terminal."""
    return re.search("[\0-\x1f\x7f-\x9f\u2028\u2029]", name) is not None
