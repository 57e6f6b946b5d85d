"""An archive to sign, and the parts of signed archives and keys."""

from __future__ import annotations

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from pyboinc.shipping.archive.zip_writer import uncompressed_zip

ZIPPED = uncompressed_zip({"app_slave.py": b"print('ours')\n", "data/x.bin": bytes(range(256))})


def split_archive(archive: bytes) -> tuple[bytes, bytes, bytes, bytes]:
    """Return the three header lines, each with its newline, and the signed data."""
    lines = archive.split(b"\n", 3)
    return lines[0] + b"\n", lines[1] + b"\n", lines[2] + b"\n", lines[3]


def pem(key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
