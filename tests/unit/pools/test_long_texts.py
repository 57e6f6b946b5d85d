"""How a call's text is taken from the file to which it was written."""

from __future__ import annotations

import pytest

from pyboinc.errors import RejectedResult
from pyboinc.pools.job_output import unseal_output
from pyboinc.pools.long_texts import LongTexts, read_text
from pyboinc.pools.pickles import seal
from pyboinc.pools.program_calls import CallRecord
from pyboinc.pools.signatures import create_secret_key

LINES = 100_000


def take(tmp_path, text, **options):
    texts = LongTexts(str(tmp_path))
    with open(tmp_path / "stdout", "w+b", buffering=0) as file:
        file.write(text)
        taken = texts.take(file.fileno(), **options)
    return taken, list(texts.names.values())


def test_short_text_is_returned_and_cut_off(tmp_path):
    assert take(tmp_path, b"old /copy/new", start=4, without=b"/copy") == (b"/new", [])
    assert (tmp_path / "stdout").read_bytes() == b"old "


def test_long_text_is_stored_without_a_prefix_that_spans_chunks(tmp_path):
    preview, (name,) = take(tmp_path, b"/the/copy/a/b\n" * LINES, without=b"/the/copy")
    assert b"".join(read_text(tmp_path / name)) == b"/a/b\n" * LINES
    assert name.encode() in preview and preview.endswith(b"/a/b\n") and len(preview) < 20_000


def test_long_text_is_returned_if_it_cannot_be_stored(tmp_path):
    (tmp_path / "parts").touch()
    assert take(tmp_path, bytes(20 * LINES)) == (bytes(20 * LINES), [])


def test_output_whose_text_is_missing_is_rejected(tmp_path):
    create_secret_key(tmp_path)
    record = CallRecord("plain", 1, long_texts={1: "parts/gone"})
    with pytest.raises(RejectedResult, match="is missing from"):
        unseal_output(str(tmp_path), seal(str(tmp_path), ([record], []), 10_000, str))
