"""Tests ``pyboinc keygen`` with passphrases, and ``pyboinc sign`` in a job directory.

The quick tests are in ``test_keygen.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from runs.cli_apps import run_cli
from runs.masters import Workdir

from pyboinc.cli import keygen
from pyboinc.shipping.archive import signing
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave.archive import open_archive

ZIPPED = uncompressed_zip({"app_slave.py": b"pass\n", "data/": b"", "data/x.txt": b"seven"})


@pytest.fixture(scope="module")
def key_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a key pair without a passphrase."""
    directory = tmp_path_factory.mktemp("keys") / "new"
    result = run_cli("keygen", directory, "--no-passphrase")
    assert result.exit_code == 0, result.output
    return directory


def test_a_passphrase_is_taken_from_a_file(tmp_path: Path) -> None:
    passphrase_file = tmp_path / "words"
    passphrase_file.write_text("ein langer Satz\nmore\n")
    assert run_cli("keygen", tmp_path, "--passphrase-file", passphrase_file).exit_code == 0
    archive = tmp_path / "a.zip"
    archive.write_bytes(ZIPPED)
    key = tmp_path / keygen.PRIVATE_KEY_FILE
    signed = run_cli("sign", archive, "--key", key, "--yes", "--passphrase-file", passphrase_file)
    assert signed.exit_code == 0, signed.output
    passphrase_file.write_text("wrong")
    wrong = run_cli("sign", archive, "--key", key, "--yes", "--passphrase-file", passphrase_file)
    assert (wrong.exit_code, "passphrase is wrong" in wrong.output) == (2, True)


@pytest.mark.parametrize(
    "saved",
    [
        "\ufeffOpen sésame\r\nmore".encode(),
        "Open se\u0301same \n".encode(),
    ],
)
def test_passphrase_bom_and_accents_are_normalized(
    key_directory: Path, tmp_path: Path, saved: bytes
) -> None:
    passphrase_file = tmp_path / "words"
    passphrase_file.write_bytes(saved)
    key = tmp_path / "key"
    passphrase = keygen.read_passphrase(passphrase_file, "key", new=True)
    assert passphrase == "Open sésame"
    signing.save(signing.load(key_directory / keygen.PRIVATE_KEY_FILE), key, passphrase)
    for typed in ("Open sésame", "Open se\u0301same "):
        assert signing.load(key, typed)


def test_sign_finds_pending_archives_in_job_directory(
    key_directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An archive that has been modified since the master packed it is refused."""
    job = tmp_path / "job"
    assert Workdir(job).run().code == 0
    monkeypatch.chdir(job)
    signed = run_cli("sign", "--key", key_directory / keygen.PRIVATE_KEY_FILE, "--yes")
    assert signed.exit_code == 0, signed.output
    (archive,) = (job / ".pyboinc" / "bundles").glob("*.zip")
    public = (key_directory / keygen.PUBLIC_KEY_FILE).read_text()
    fields, zipped = open_archive(archive.with_suffix(".signed").read_bytes(), public)
    assert (fields["slave"], zipped) == ("app_slave.py", archive.read_bytes())
    archive.chmod(0o644)
    archive.write_bytes(b"another")
    refused = run_cli("sign", job, "--key", key_directory / keygen.PRIVATE_KEY_FILE, "--yes")
    assert "is not the archive of the slave that was called" in refused.output
