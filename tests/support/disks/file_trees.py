"""Writes and reads whole directory trees.  A name that ends with a slash is a directory's."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path


def write_tree(top: Path, files: Mapping[str, str]) -> Path:
    for name, text in files.items():
        path = top / name
        if name.endswith("/"):
            path.mkdir(parents=True, exist_ok=True)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
    return top


def read_tree(top: Path) -> dict[str, object]:
    """Return the content of each file and the target of each link, by name."""
    found: dict[str, object] = {}
    for parent, directories, files in os.walk(top):
        for path in (Path(parent, name) for name in (*directories, *files)):
            name = os.path.relpath(path, top)
            if path.is_symlink():
                found[name] = path.readlink()
            elif path.is_dir():
                found[f"{name}/"] = ""
            else:
                found[name] = path.read_bytes().decode("latin-1")
    return found
