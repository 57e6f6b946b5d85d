"""Tests that only an archive signed with the project's key is opened, and how keys are stored.

A signed archive has a header of three lines (the format, the key's id and the signature), followed
by the signed data.  Hosts verify it with PyBOINC's own RSA code, so many tests here try forgeries.
The keys have 3072 bits, so a signature has 384 bytes, or 768 hex digits.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import zipfile
from hashlib import sha256
from io import BytesIO
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from disks.signed_archives import ZIPPED, pem, split_archive
from fakes import quick_keys

from pyboinc.errors import ConfigurationError, RejectedArchive
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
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
def public_key(key: rsa.RSAPrivateKey) -> str:
    return signing.public_key(key)


@pytest.fixture(scope="module")
def archive(key: rsa.RSAPrivateKey) -> bytes:
    return signing.sign_archive(ZIPPED, "app_slave.py", key)


def with_signature_of(archive: bytes, key: rsa.RSAPrivateKey, block: bytes) -> bytes:
    """Return *archive* with its signature replaced by a raw RSA signature of *block*."""
    numbers = key.private_numbers()
    message = int.from_bytes(block, "big")
    # pow(message, d, n) by the Chinese remainder theorem, which is much quicker.
    mod_p = pow(message, numbers.dmp1, numbers.p)
    mod_q = pow(message, numbers.dmq1, numbers.q)
    number = mod_q + numbers.q * (numbers.iqmp * (mod_p - mod_q) % numbers.p)
    first, second, _, signed = split_archive(archive)
    return first + second + b"signature %0768x\n" % number + signed


# -- valid signatures


def test_signed_archive_round_trips(archive: bytes, public_key: str) -> None:
    fields, zipped = open_archive(archive, public_key)
    assert fields["slave"] == "app_slave.py"
    assert zipped == ZIPPED


def test_signing_is_deterministic(archive: bytes, key: rsa.RSAPrivateKey) -> None:
    assert signing.sign_archive(ZIPPED, "app_slave.py", key) == archive


def test_openssl_verifies_signature(archive: bytes, key: rsa.RSAPrivateKey, tmp_path: Path) -> None:
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    _, _, third, signed = split_archive(archive)
    (tmp_path / "signature").write_bytes(bytes.fromhex(third.decode().split()[1]))
    (tmp_path / "signed").write_bytes(signed)
    spki = serialization.PublicFormat.SubjectPublicKeyInfo
    (tmp_path / "key").write_bytes(key.public_key().public_bytes(serialization.Encoding.PEM, spki))
    command = "openssl dgst -sha256 -verify key -signature signature signed"
    subprocess.run(command.split(), cwd=tmp_path, check=True, stdout=subprocess.DEVNULL)


# -- tampering and forgeries


@pytest.mark.parametrize("suffix", [b"\0", b"\n", b"PK\5\6" + bytes(18)])
def test_extended_or_truncated_archive_is_rejected(
    archive: bytes, public_key: str, suffix: bytes
) -> None:
    with pytest.raises(RejectedArchive):
        open_archive(archive + suffix, public_key)
    for length in [*range(0, 900, 7), len(archive) - 1]:
        with pytest.raises(RejectedArchive):
            open_archive(archive[:length], public_key)


def test_the_signature_of_another_archive_is_refused(
    archive: bytes, public_key: str, key: rsa.RSAPrivateKey
) -> None:
    zipped = uncompressed_zip({"app_slave.py": b"theirs", "other.py": b"theirs"})
    for another in (
        signing.sign_archive(zipped, "app_slave.py", key),
        signing.sign_archive(zipped, "other.py", key),
    ):
        first, second, third, _ = split_archive(another)
        with pytest.raises(RejectedArchive, match="was changed or damaged"):
            open_archive(first + second + third + split_archive(archive)[3], public_key)


@pytest.mark.parametrize(
    "corrupt",
    [
        lambda a, b, c, d: b"\n" + a + b + c + d,
        lambda a, b, c, d: b" " + a + b + c + d,
        lambda a, b, c, d: a.replace(b"\n", b"\r\n") + b + c + d,
        lambda a, b, c, d: a.replace(b" 1", b" 2") + b + c + d,
        lambda a, b, c, d: b + a + c + d,
        lambda a, b, c, d: a + b + b + c + d,
        lambda a, b, c, d: a + b + c + c + d,
        lambda a, b, c, d: a + b + b"\n" + c + d,
        lambda a, b, c, d: a + b + c + b"\n" + d,
        lambda a, b, c, d: a + b + c.upper() + d,
        lambda a, b, c, d: a + b + b"signature " + c[10:].upper() + d,
        lambda a, b, c, d: a + b + c.replace(b"signature ", b"signature 0x") + d,
        lambda a, b, c, d: a + b + c.replace(b"signature ", b"signature 00") + d,
        lambda a, b, c, d: a + b + c.replace(b"signature ", b"signature -") + d,
        lambda a, b, c, d: a + b + c.replace(b"signature ", b"signature  ") + d,
        lambda a, b, c, d: a + b + b"signature \n" + d,
        lambda a, b, c, d: a + b + b"signature " + b"0" * 768 + b"\n" + d,
        lambda a, b, c, d: a + b + b"signature " + b"0" * 767 + b"1\n" + d,
        lambda a, b, c, d: a + b + b"signature " + b"f" * 768 + b"\n" + d,
        lambda a, b, c, d: a + b + b"signature " + b"1" * 2048 + b"\n" + d,
        lambda a, b, c, d: a + b + b'{"slave": "app_slave.py"}\n' + c + d,
        lambda a, b, c, d: a + b + c + b'{"slave": "data/x.bin"}\n' + d,
        lambda a, b, c, d: a + b + c + d.partition(b"\n")[2],
        lambda a, b, c, d: d,
        lambda a, b, c, d: b"",
    ],
)
def test_non_canonical_header_is_rejected(archive: bytes, public_key: str, corrupt: object) -> None:
    """Each case rebuilds the archive from its three header lines a, b, c and its signed data d."""
    with pytest.raises(RejectedArchive):
        open_archive(corrupt(*split_archive(archive)), public_key)  # type: ignore[operator]


def test_signature_plus_modulus_is_rejected(
    archive: bytes, key: rsa.RSAPrivateKey, public_key: str
) -> None:
    """Adding the key's modulus to a signature gives a number that RSA's formula accepts too.

    Anybody could then make a second valid archive from a signed one.
    """
    first, second, third, signed = split_archive(archive)
    number = int(third.split()[1], 16) + key.public_key().public_numbers().n
    with pytest.raises(RejectedArchive):
        open_archive(first + second + b"signature %0768x\n" % number + signed, public_key)


def signature_blocks(signed: bytes) -> dict[str, bytes]:
    """Return PKCS #1 v1.5 blocks for *signed*, by description.

    The block named "true" is the correct one.  The others are malformed in ways that a careless
    verifier would accept.
    """
    # The ASN.1 prefix that identifies SHA-256 (RFC 8017, section 9.2).
    prefix = bytes.fromhex("3031300d060960864801650304020105000420")
    # The same without the ASN.1 NULL parameter.
    prefix_without_null = bytes.fromhex("302f300b0609608648016503040201" + "0420")
    digest = sha256(signed).digest()

    def padded(content: bytes, kind: int = 1, fill: bytes = b"\xff", rest: bytes = b"") -> bytes:
        room = 384 - 3 - len(content) - len(rest)
        return b"\x00" + bytes([kind]) + fill * room + b"\x00" + content + rest

    return {
        "true": padded(prefix + digest),
        "garbage after the digest": b"\x00\x01"
        + b"\xff" * 8
        + b"\x00"
        + prefix
        + digest
        + bytes(384 - 11 - 51),
        "garbage in the padding": padded(prefix + digest, fill=b"\xfe"),
        "zeros in the padding": b"\x00\x01" + bytes(330) + b"\x00" + prefix + digest,
        "encryption's padding": padded(prefix + digest, kind=2),
        "no padding": bytes(333) + prefix + digest,
        "no name of the hash": padded(digest),
        "a name without its NULL": padded(prefix_without_null + digest),
        "a byte at the end": padded(prefix + digest, rest=b"\0"),
        "SHA-1's name": padded(bytes.fromhex("3021300906052b0e03021a05000414") + digest[:20]),
        "half a digest": padded(prefix + digest[:16]),
        "another digest": padded(prefix + sha256(signed + b"x").digest()),
    }


@pytest.mark.parametrize("name", sorted(signature_blocks(b"")))
def test_malformed_padding_is_rejected(
    archive: bytes, key: rsa.RSAPrivateKey, public_key: str, name: str
) -> None:
    """Bleichenbacher's forgery of 2006 and its variants hide garbage in or after the padding."""
    block = signature_blocks(split_archive(archive)[3])[name]
    assert len(block) == 384 or name == "zeros in the padding"
    forged = with_signature_of(archive, key, block.rjust(384, b"\0"))
    if name == "true":
        assert forged == archive
        open_archive(forged, public_key)
    else:
        with pytest.raises(RejectedArchive, match="was changed or damaged"):
            open_archive(forged, public_key)


def test_key_with_small_exponent_is_rejected(archive: bytes, public_key: str) -> None:
    """With the exponent 1, or 3 and a careless verifier, anybody could forge a signature."""
    first, _, _, signed = split_archive(archive)
    lines = public_key.splitlines()
    target = int.from_bytes(signature_blocks(signed)["garbage after the digest"], "big")
    root = cube_root_rounded_up(target)
    for exponent, signature in (
        (1, int.from_bytes(signature_blocks(signed)["true"], "big")),
        (3, root),
    ):
        weak = f"{lines[0]}\n{lines[1]}\n{exponent:x}\n"
        second = f"key {slave_archive.key_id(weak)}\n".encode()
        forged = first + second + b"signature %0768x\n" % signature + signed
        with pytest.raises(RejectedArchive, match=f"exponent {exponent} "):
            open_archive(forged, weak)


def cube_root_rounded_up(number: int) -> int:
    """Return the smallest integer whose cube is not below *number*."""
    low = 0
    high = 1 << (number.bit_length() // 3 + 1)
    while low < high:
        middle = (low + high) // 2
        low, high = (middle + 1, high) if middle**3 < number else (low, middle)
    return low


@pytest.mark.parametrize(
    "text",
    [
        "",
        "pyboinc-public-key 1\n",
        "pyboinc-public-key 1\n{n:x}\n",
        "pyboinc-public-key 2\n{n:x}\n10001\n",
        "pyboinc-public-key 1\n{n:x}\n10001",
        "pyboinc-public-key 1\n{n:x}\n10001\n\n",
        "pyboinc-public-key 1\n0{n:x}\n10001\n",
        "pyboinc-public-key 1\n{n:X}\n10001\n",
        "pyboinc-public-key 1\n{n:x}\n0\n",
        "pyboinc-public-key 1\n{small:x}\n10001\n",
        "pyboinc-public-key 1\n{even:x}\n10001\n",
        "pyboinc-public-key 1\n{huge:x}\n10001\n",
        "pyboinc-public-key 1\n1\n10001\n",
        "-----BEGIN PUBLIC KEY-----\n",
    ],
)
def test_invalid_public_key_is_rejected(archive: bytes, key: rsa.RSAPrivateKey, text: str) -> None:
    n = key.public_key().public_numbers().n
    text = text.format(n=n, small=(1 << 2047) + 1, even=n - 1, huge=(1 << 9000) + 1)
    with pytest.raises(RejectedArchive):
        open_archive(archive, text)


@pytest.mark.parametrize("line", [b"[]", b"{}", b"not JSON", b"\xff", b"null", b""])
def test_signature_for_another_purpose_is_rejected(
    key: rsa.RSAPrivateKey, public_key: str, line: bytes
) -> None:
    """The signatures are valid, but the signed data does not describe a slave's archive."""
    for fields in (line, json.dumps({"format": slave_archive.FORMAT}).encode()):
        signed = fields + b"\n" + ZIPPED
        signature = key.sign(signed, padding.PKCS1v15(), hashes.SHA256())
        with pytest.raises(RejectedArchive, match="what was signed"):
            open_archive(slave_archive.seal(signed, signature, public_key), public_key)


# -- keys


def test_invalid_key_errors_name_the_cause(tmp_path: Path) -> None:
    path = tmp_path / "private.pem"
    for check in (signing.load, signing.is_encrypted):
        with pytest.raises(ConfigurationError, match="cannot be read"):
            check(path)
    path.write_text("no key")
    with pytest.raises(ConfigurationError, match="not a usable private key"):
        signing.load(path)
    path.write_bytes(pem(ec.generate_private_key(ec.SECP256R1())))
    with pytest.raises(ConfigurationError, match="not an RSA key"):
        signing.load(path)
    path.write_bytes(pem(rsa.generate_private_key(public_exponent=65537, key_size=2048)))
    with pytest.raises(RejectedArchive, match="2048 bits"):
        signing.load(path)


def test_only_a_slaves_archive_is_signed(key: rsa.RSAPrivateKey) -> None:
    with pytest.raises(ConfigurationError, match="not a slave.s archive"):
        signing.sign_archive(b"PK", "app_slave.py", key)
    with pytest.raises(ConfigurationError, match="damaged; .*Bad CRC-32 for file 'app_slave"):
        signing.sign_archive(ZIPPED.replace(b"ours", b"hers"), "app_slave.py", key)
    with pytest.raises(ConfigurationError, match=r"no program 'other\.py'"):
        signing.sign_archive(ZIPPED, "other.py", key)


@pytest.mark.parametrize(
    ("method", "limit", "reason"),
    [
        (zipfile.ZIP_DEFLATED, "_MAX_UNPACKED_BYTES", "unpack to more than 2 bytes"),
        (zipfile.ZIP_STORED, "_MAX_MEMBERS", "more than 2 files"),
        (zipfile.ZIP_BZIP2, "_CHUNK_BYTES", "compressed by an unsupported method"),
    ],
)
def test_archive_that_would_take_unbounded_memory_is_not_signed(
    method: int, limit: str, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The limits matter because a lab signs whatever its users upload.

    *limit* names the constant that is set to 2.  For bzip2 it is an irrelevant one, because that
    method is always refused.
    """
    monkeypatch.setattr(signing, limit, 2)
    zipped = BytesIO()
    with zipfile.ZipFile(zipped, "w", method) as archive:
        for name in "abc":
            archive.writestr(name, b"x")
    with pytest.raises(ConfigurationError, match=reason):
        signing.checked_names(zipped.getvalue())
