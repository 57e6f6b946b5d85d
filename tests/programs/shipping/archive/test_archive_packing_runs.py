"""Tests that every archive of a slave is a proper zip file.

The quick tests are in ``test_archive_packing.py``.
"""

from __future__ import annotations

import io
import zipfile

from hypothesis import given
from hypothesis import strategies as st

from pyboinc.shipping.archive.zip_writer import uncompressed_zip

NAMES = st.text("abcé_. ", min_size=1, max_size=6).filter(lambda name: name.strip(". ") == name)
PATHS = st.lists(NAMES, min_size=1, max_size=3).map("/".join)


@given(st.dictionaries(PATHS, st.binary(max_size=50), max_size=6))
def test_every_archive_is_a_proper_zip_file(files: dict[str, bytes]) -> None:
    unique_files = {f"{i}/{name}": data for i, (name, data) in enumerate(files.items())}

    data = uncompressed_zip(unique_files)

    assert data == uncompressed_zip(dict(reversed(unique_files.items())))
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        assert archive.testzip() is None
        members = {info.filename: archive.read(info) for info in archive.infolist()}
    assert {
        name: content for name, content in members.items() if not name.endswith("/")
    } == unique_files
    assert all(f"{name.rpartition('/')[0]}/" in members for name in unique_files)
