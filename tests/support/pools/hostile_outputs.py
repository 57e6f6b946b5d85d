"""Outputs with files that a dishonest host could return, for a job with ``PATTERNS`` as outputs."""

from __future__ import annotations

import io
import json
import tarfile
from zipfile import ZIP_DEFLATED, ZipFile
from zlib import crc32

from pyboinc import codec
from pyboinc.codec.output_files import MAGIC, MAX_FILES

PATTERNS = ["*.txt", "plots/"]

VALUE = codec.encode(666)


def output_with(files: dict[str, bytes], value: bytes = VALUE) -> bytes:
    """Return a well-formed output with these *files*, whatever their names."""
    entries = [[name, len(content), crc32(content)] for name, content in files.items()]
    return _with_index([len(value), entries], value + b"".join(files.values()))


def _with_index(index: object, body: bytes = VALUE) -> bytes:
    return MAGIC + json.dumps(index).encode() + b"\n" + body


def _zip_bomb() -> bytes:
    data = io.BytesIO()
    with ZipFile(data, "w", ZIP_DEFLATED) as archive:
        archive.writestr("a.txt", bytes(10_000_000))
    return data.getvalue()


def _tar_with_link() -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        link = tarfile.TarInfo("a.txt")
        link.type = tarfile.SYMTYPE
        link.linkname = "../app_master.py"
        archive.addfile(link)
    return data.getvalue()


#: The names of files that no job may return, each with a part of the reason.
NAMES = {
    "parent directory": ("../escaped.txt", "leads out"),
    "parent inside a declared directory": ("plots/../../escaped.txt", "leads out"),
    "absolute path": ("/escaped.txt", "leads out"),
    "empty name": ("", "leads out"),
    "directory": ("plots/", "leads out"),
    "Windows path": ("plots\\..\\escaped.txt", "backslash"),
    "null byte": ("a\0.txt", "unprintable"),
    "terminal escape": ("\x1b[2J.txt", "unprintable"),
    "lone surrogate": ("\udc80.txt", "unprintable"),
    "PyBOINC's state": (".pyboinc/journal", "hidden"),
    "Git hook": ("plots/.git/hooks/pre-commit", "hidden"),
    "the master": ("app_master.py", "Python code"),
    "module in a declared directory": ("plots/__init__.PY", "Python code"),
    "extension module": ("plots/fast.so", "Python code"),
    "long name": ("a" * 300 + ".txt", "too long"),
    "deep path": ("plots/" + "a/" * 30 + "b", "too long"),
}

#: Outputs that the format itself refuses, each with a part of the reason.
MALFORMED = {
    **{case: (output_with({name: b"x"}), reason) for case, (name, reason) in NAMES.items()},
    "names that differ in case": (output_with({"a.txt": b"1", "A.txt": b"2"}), "clashes"),
    "file as a directory": (output_with({"plots/a": b"1", "plots/a/b": b"2"}), "clashes"),
    "directory as a file": (output_with({"plots/a/b": b"1", "plots/a": b"2"}), "clashes"),
    "one name twice": (_with_index([len(VALUE), [["a.txt", 0, 0]] * 2]), "clashes"),
    "too many files": (
        output_with({f"{number}.txt": b"" for number in range(MAX_FILES + 1)}),
        "more than 10,000 files",
    ),
    "name that is a number": (_with_index([len(VALUE), [[1, 0, 0]]]), "not a string"),
    "size beyond the end": (_with_index([len(VALUE), [["a.txt", 10**15, 0]]]), "sizes"),
    "negative size": (_with_index([len(VALUE) + 1, [["a.txt", -1, 0]]]), "malformed"),
    "entry with a mode": (_with_index([len(VALUE), [["a.txt", 0, 0, 0o755]]]), "malformed"),
    "cut short": (output_with({"a.txt": b"content"})[:-1], "sizes"),
    "bytes after the end": (output_with({"a.txt": b"content"}) + b"x", "sizes"),
    "flipped bit": (output_with({"a.txt": b"content"})[:-1] + b"u", "damaged"),
    "endless index": (MAGIC + b"[" * 100_000, "malformed"),
    "deeply nested index": (MAGIC + b"[" * 100_000 + b"\n", "malformed"),
    "zip bomb": (_zip_bomb(), ""),
    "tar archive with a link": (_tar_with_link(), ""),
}

#: Well-formed outputs that only the setting ``outputs`` rules out.
UNDECLARED = {
    "settings": output_with({"pyboinc.toml": b"backend = 'evil'"}),
    "declared suffix in another directory": output_with({"old/a.txt": b"x"}),
    "one among declared files": output_with({"a.txt": b"x", "run.sh": b"x"}),
}
