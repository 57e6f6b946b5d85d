"""Tests of the project's RSA key and upload certificates: formats, signatures and storage.

An *upload certificate* is a signature that the scheduler gives a client with each task.  It permits
the upload of one file with a given name, up to a given size.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from servers.served_bench import has_signed

from pyboinc.errors import DirectoryDamaged
from pyboinc.server.scheduler.files.keys import (
    Key,
    TransferSecret,
    generate_key,
    load_or_make_key,
)

KEY = generate_key()


def test_public_key_uses_boinc_format() -> None:
    """The format is the bit length, eight lines of hex digits (modulus, exponent), and a dot."""
    first, *lines, dot = KEY.public.splitlines()

    assert (first, dot, [len(line) for line in lines]) == ("1024", ".", [64] * 8)
    assert lines[-1].endswith("010001")
    assert int("".join(lines[:4]), 16) == KEY.modulus


@pytest.mark.parametrize("text", ["", ".", "zz", "00" * 128, "ff" * 128, "0" * 5000, "\0"])
def test_malformed_signature_is_rejected(tmp_path: Path, text: str) -> None:
    assert not has_signed(KEY, b"a", text)
    assert not TransferSecret(tmp_path / "keys/upload").authorises_upload("a", 1, text)


def test_certificate_is_bound_to_name_and_size(tmp_path: Path) -> None:
    secret = TransferSecret(tmp_path / "keys/upload")
    certificate = secret.upload_certificate("1_0_0_r0", 100)

    assert secret.authorises_upload("1_0_0_r0", 100, certificate.strip())
    assert not secret.authorises_upload(
        "1_0_1_r0", 100, certificate
    ) and not secret.authorises_upload("1_0_0_r0", 101, certificate)
    reloaded = TransferSecret(tmp_path / "keys/upload")
    assert reloaded.authorises_upload("1_0_0_r0", 100, certificate)
    assert not TransferSecret(tmp_path / "keys/another").authorises_upload(
        "1_0_0_r0", 100, certificate
    )


def test_signature_of_another_key_is_rejected() -> None:
    assert not has_signed(KEY, b"data", Key(KEY.modulus - 2, KEY.secret_exponent).sign(b"data"))


def test_key_is_persistent_and_private(tmp_path: Path) -> None:
    path = tmp_path / "keys/code_sign"
    first = load_or_make_key(path)

    assert load_or_make_key(path) == first
    assert path.stat().st_mode & 0o777 == 0o600
    assert path.parent.stat().st_mode & 0o777 == 0o700
    path.write_text("1024\n00\n.\n")
    with pytest.raises(DirectoryDamaged, match="is not a valid key"):
        load_or_make_key(path)
