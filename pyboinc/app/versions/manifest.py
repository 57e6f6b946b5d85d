"""Writes and reads ``version.xml``, which tells BOINC the role of each file of an app version.

BOINC's format has no room for our own data, so two comments carry it.  They are in files that were
published long ago, and their wording must not change::

    <!-- It runs what the key 0123456789abcdef has signed, and nothing else. -->
    <!-- Modules of packages in it: numpy scipy -->
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from pyboinc.app.versions import AppVersion

_MODULES_LABEL = "Modules of packages in it: "
_NO_MODULES = "-"

#: Clients only offer shared memory to apps that declare API version 6.0 or later.
_API_VERSION = "7.0.0"


def version_xml(
    app_version: AppVersion,
    main: str,
    others: Collection[str] = (),
    package_files: Iterable[str] = (),
) -> bytes:
    """Return the version.xml for the program *main* and the additional files *others*.

    Files that contain an interpreter are marked for gzip transfer, which cuts them to a third of
    their size.  *package_files* lists the files in site-packages.
    """
    modules = " ".join(_top_level_modules(package_files)) or _NO_MODULES
    lines = [
        "<version>",
        f"    <!-- {app_version.key_statement} -->",
        f"    <!-- {_MODULES_LABEL}{modules} -->",
    ]
    for name in [main, *others]:
        lines += ["    <file>", f"        <physical_name>{name}</physical_name>"]
        if name == main:
            lines.append("        <main_program/>")
        if name in others or name.endswith(".exe"):
            lines.append("        <gzip/>")
        lines.append("    </file>")
    lines += [f"    <api_version>{_API_VERSION}</api_version>", "</version>\n"]
    return "\n".join(lines).encode()


def _top_level_modules(package_files: Iterable[str]) -> list[str]:
    names = set()
    for path in package_files:
        if path.endswith((".py", ".pyc", ".pyd", ".so")):
            top_level, is_in_directory, _ = path.partition("/")
            names.add(top_level if is_in_directory else top_level.partition(".")[0])
    return sorted(name for name in names if name.isidentifier() and not name.startswith("_"))


def bundled_modules(text: bytes) -> frozenset[str] | None:
    """Return the third-party modules in an app version, given the *text* of its ``version.xml``.

    Return None if it was built by an earlier PyBOINC that did not record them.
    """
    match = re.search(rb"<!-- " + _MODULES_LABEL.encode() + rb"([^<>]*) -->", text)
    if match is None:
        uses_system_python = b"_python3</physical_name>" in text  # so it bundles nothing
        return frozenset() if uses_system_python else None
    return frozenset(match[1].decode().split()) - {_NO_MODULES}


def trusted_key_id(text: bytes) -> str:
    """Return the id of the key that a ``version.xml`` or main program trusts; empty if none."""
    match = re.search(rb"the key ([0-9a-f]{16}) has signed", text)
    return match[1].decode() if match else ""
