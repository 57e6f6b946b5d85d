"""Says where an installer puts the files of a wheel, and makes the scripts that it would make.

Hosts use this for the wheels of a job (:mod:`.package_cache`), and ``pyboinc build`` for those that
an app version bundles.  All paths are relative to the *prefix*, the top of a Python installation or
virtual environment, and have forward slashes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

PYTHON_SHEBANG = b"#!python"
"""How a script in a wheel begins if the installer has to fill in the interpreter."""

# Scripts run the python3 beside them, since a shebang can't have a relative path or spaces.  The
# form feed makes the second line a comment for Python, but a failing command for the shell.  The
# usual string literal would break a script that has a docstring and a `from __future__` import.
_LAUNCHER = b'#!/bin/sh\n\f#/ 2> /dev/null || exec "${0%/*}/python3" "$0" "$@"\n'

_ENTRY_POINT_SCRIPT = """\
import sys
from {} import {}
if __name__ == "__main__":
    sys.exit({}())
"""


class Layout:
    """The directories of a prefix, for the version *python*, such as "3.12"."""

    def __init__(self, python: str, is_windows: bool) -> None:
        self._is_windows = is_windows
        self.library = "Lib/site-packages" if is_windows else f"lib/python{python}/site-packages"
        self.scripts = "Scripts" if is_windows else "bin"
        self._headers = f"include/site/python{python}"

    def path_of(self, member: str) -> str:
        """Return where the file *member* of a wheel is installed."""
        match = re.fullmatch(r"([^/]+)\.data/(purelib|platlib|scripts|headers|data)/(.+)", member)
        if match is None:
            return f"{self.library}/{member}"
        release, kind, path = match.groups()
        directories = {
            "scripts": f"{self.scripts}/",
            "headers": f"{self._headers}/{release.partition('-')[0]}/",
            "data": "",
        }
        return directories.get(kind, f"{self.library}/") + path

    def scripts_from(self, member: str, read: Callable[[str], bytes]) -> dict[str, bytes]:
        """Return the scripts that an installer writes for *member*, by path; usually none.

        ``read(member)`` returns its content.  A script at the member's own path replaces it.
        """
        scripts = {}
        if self._is_windows:  # each script would need an exe that starts it
            return {}
        if is_script(member) and (content := read(member)).startswith(PYTHON_SHEBANG):
            scripts[self.path_of(member)] = _LAUNCHER + content.partition(b"\n")[2]
        elif re.fullmatch(r"[^/]+\.dist-info/entry_points\.txt", member):
            for name, module, function in commands_in(read(member).decode("utf-8", "replace")):
                scripts[f"{self.scripts}/{name}"] = _LAUNCHER + entry_point_script(module, function)
        return scripts


def entry_point_script(module: str, function: str) -> bytes:
    return _ENTRY_POINT_SCRIPT.format(module, function.partition(".")[0], function).encode()


def is_script(member: str) -> bool:
    return re.match(r"[^/]+\.data/scripts/", member) is not None


def commands_in(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield the name, module and function of each command in the *text* of entry_points.txt."""
    section = ""
    for line in map(str.strip, text.splitlines()):
        if line.startswith("["):
            section = line
        elif section in ("[console_scripts]", "[gui_scripts]"):
            match = re.match(r"(\w[^=/\\]*?)\s*=\s*([\w.]+)\s*:\s*([\w.]+)", line)
            if match:
                yield match[1], match[2], match[3]
