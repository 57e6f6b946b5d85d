"""Tests signatures against altered archives and other keys, and the files of private keys.

The quick tests are in ``test_signing.py``.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from disks.signed_archives import ZIPPED, pem, split_archive
from fakes import quick_keys

from pyboinc.errors import ConfigurationError, RejectedArchive
from pyboinc.shipping.archive import signing
from pyboinc.slave import archive as slave_archive
from pyboinc.slave.archive import open_archive


@pytest.fixture(autouse=True)
def keys_are_checked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Validate private keys on loading, which the rest of the test suite skips for speed."""
    monkeypatch.setattr(serialization, "load_pem_private_key", quick_keys.load_with_checks)


@pytest.fixture(scope="module")
def key() -> rsa.RSAPrivateKey:
    return signing.generate()


@pytest.fixture(scope="module")
def other_key() -> rsa.RSAPrivateKey:
    return signing.generate()


@pytest.fixture(scope="module")
def public_key(key: rsa.RSAPrivateKey) -> str:
    return signing.public_key(key)


@pytest.fixture(scope="module")
def archive(key: rsa.RSAPrivateKey) -> bytes:
    return signing.sign_archive(ZIPPED, "app_slave.py", key)


# -- valid signatures


def test_cryptography_verifies_signature(archive: bytes, key: rsa.RSAPrivateKey) -> None:
    """The library ``cryptography`` serves as an independent verifier."""
    _, _, third, signed = split_archive(archive)
    signature = bytes.fromhex(third.decode().split()[1])
    key.public_key().verify(signature, signed, padding.PKCS1v15(), hashes.SHA256())
    with pytest.raises(InvalidSignature):
        key.public_key().verify(signature, signed + b"\0", padding.PKCS1v15(), hashes.SHA256())


# -- tampering and forgeries


def test_any_flipped_bit_is_rejected(archive: bytes, public_key: str, seed: int) -> None:
    header_size = len(archive) - len(split_archive(archive)[3])
    generator = random.Random(seed)
    offsets = [
        *range(header_size),
        *generator.sample(range(header_size, len(archive)), 200),
        len(archive) - 1,
    ]
    for offset in offsets:
        changed = bytearray(archive)
        changed[offset] ^= 1 << generator.randrange(8)
        with pytest.raises(RejectedArchive):
            open_archive(bytes(changed), public_key)


def test_another_key_is_refused(
    archive: bytes, public_key: str, other_key: rsa.RSAPrivateKey
) -> None:
    """The archive is refused even if its header claims that the project's key has signed it."""
    foreign_archive = signing.sign_archive(ZIPPED, "app_slave.py", other_key)
    with pytest.raises(
        RejectedArchive, match=f"must be signed by {slave_archive.key_id(public_key)}"
    ):
        open_archive(foreign_archive, public_key)
    first, _, third, signed = split_archive(foreign_archive)
    with pytest.raises(RejectedArchive, match="was changed or damaged"):
        open_archive(first + split_archive(archive)[1] + third + signed, public_key)


# -- keys


def test_private_key_is_owner_only_and_never_overwritten(
    key: rsa.RSAPrivateKey, tmp_path: Path
) -> None:
    path = tmp_path / "private.pem"
    before = os.umask(0)
    try:
        signing.save(key, path)
    finally:
        os.umask(before)
    assert path.stat().st_mode & 0o777 == 0o600
    with pytest.raises(ConfigurationError, match="was not changed"):
        signing.save(key, path)
    assert signing.public_key(signing.load(path)) == signing.public_key(key)
    assert not signing.is_encrypted(path)


def test_encrypted_key_requires_passphrase(key: rsa.RSAPrivateKey, tmp_path: Path) -> None:
    path = tmp_path / "private.pem"
    signing.save(key, path, "ein langer Satz")
    assert signing.is_encrypted(path)
    assert signing.public_key(signing.load(path, "ein langer Satz")) == signing.public_key(key)
    with pytest.raises(ConfigurationError, match="the passphrase is wrong"):
        signing.load(path, "a wrong one")
    with pytest.raises(ConfigurationError, match="has a passphrase, and none was given"):
        signing.load(path)
    plain = tmp_path / "plain.pem"
    signing.save(key, plain)
    with pytest.raises(ConfigurationError, match="has no passphrase"):
        signing.load(plain, "needless")


def test_a_damaged_key_is_refused(key: rsa.RSAPrivateKey, tmp_path: Path) -> None:
    lines = pem(key).decode().splitlines()
    letter = "A" if lines[3][0] != "A" else "B"  # within the modulus
    lines[3] = letter + lines[3][1:]
    path = tmp_path / "private.pem"
    path.write_text("\n".join(lines))
    with pytest.raises(ConfigurationError, match="is damaged"):
        signing.load(path)
