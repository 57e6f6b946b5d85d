"""Tests the project's encoding of keys and its signatures on generated data.

The quick tests are in ``test_keys.py``.
"""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from servers.served_bench import has_signed

from pyboinc.server.scheduler.files.keys import (
    from_hex_lines,
    generate_key,
    to_hex_lines,
)

KEY = generate_key()


@given(st.binary(max_size=200))
def test_text_encoding_round_trips(data: bytes) -> None:
    assert from_hex_lines(to_hex_lines(data).strip()) == data


@settings(max_examples=25)  # signing is slow
@given(st.binary(max_size=100), st.binary(max_size=100))
def test_signature_verifies_only_signed_bytes(data: bytes, other: bytes) -> None:
    signature = KEY.sign(data)

    assert has_signed(KEY, data, signature)
    assert has_signed(KEY, other, signature) == (other == data)
