"""Tests ``pyboinc keygen``, which creates a project's key pair, and ``pyboinc sign``."""

from __future__ import annotations

import hashlib
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest
from runs.cli_apps import run_cli

from pyboinc.cli import keygen
from pyboinc.cli.common import options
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


def test_keygen_creates_private_key_directory(key_directory: Path) -> None:
    assert {path.name for path in key_directory.iterdir()} == {
        keygen.PRIVATE_KEY_FILE,
        keygen.PUBLIC_KEY_FILE,
    }
    assert key_directory.stat().st_mode & 0o777 == 0o700


def test_keygen_creates_key_pair_and_never_overwrites(key_directory: Path) -> None:
    private = key_directory / keygen.PRIVATE_KEY_FILE
    public = key_directory / keygen.PUBLIC_KEY_FILE
    assert signing.public_key(signing.load(private)) == public.read_text()
    assert private.stat().st_mode & 0o777 == 0o600
    before = private.read_bytes()
    again = run_cli("keygen", key_directory, "--no-passphrase")
    assert again.exit_code == 2
    assert "already exists and was kept" in again.output
    assert private.read_bytes() == before


def test_a_key_made_with_a_byte_order_mark_opens(key_directory: Path, tmp_path: Path) -> None:
    """Early releases treated a file's byte-order mark as part of the passphrase."""
    signing.save(
        signing.load(key_directory / keygen.PRIVATE_KEY_FILE),
        tmp_path / "key",
        "\ufeffopen sesame ",
    )
    assert signing.load(tmp_path / "key", "open sesame ")


def test_passphrase_in_legacy_encoding_is_rejected(tmp_path: Path) -> None:
    """Its encoding can't be guessed reliably, so the user might later be unable to type it."""
    (tmp_path / "words").write_bytes(b"p\xe4ss\n")
    refused = run_cli("keygen", tmp_path, "--passphrase-file", tmp_path / "words")
    assert refused.exit_code == 2
    assert "words, line 1: it is not in UTF-8; save the file as UTF-8" in refused.output


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text.replace("\n", "\r\n"),
        lambda text: text.rstrip(),
        lambda text: text.replace("\n", " \n\n"),
        lambda text: "".join(f"> {line}\n" for line in textwrap.wrap(text.upper(), 72)),
    ],
)
def test_public_key_tolerates_whitespace_changes(
    key_directory: Path, tmp_path: Path, change: Callable[[str], str]
) -> None:
    """Mail clients, editors and git on Windows make these changes."""
    text = (key_directory / keygen.PUBLIC_KEY_FILE).read_text()
    for encoding in ("utf-8", "utf-8-sig"):
        (tmp_path / "key").write_bytes(change(text).encode(encoding))
        assert signing.read_public_key(tmp_path / "key") == text


def test_private_key_tolerates_editor_changes(key_directory: Path, tmp_path: Path) -> None:
    text = (key_directory / keygen.PRIVATE_KEY_FILE).read_text()
    (tmp_path / "key").write_bytes(text.replace("\n", "\r\n").encode("utf-8-sig"))
    assert signing.load(tmp_path / "key")
    assert not signing.is_encrypted(tmp_path / "key")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ([], "no terminal to ask for the passphrase"),
        (["--no-passphrase", "--passphrase-file", __file__], "contradict"),
        # The test replaces "/dev/null" with an empty regular file.
        (["--passphrase-file", "/dev/null"], "the passphrase is empty"),
    ],
)
def test_keygen_requires_passphrase_or_explicit_opt_out(
    tmp_path: Path, flags: list[str], message: str
) -> None:
    if flags[-1:] == ["/dev/null"]:
        (tmp_path / "empty").touch()
        flags = ["--passphrase-file", str(tmp_path / "empty")]
    refused = run_cli("keygen", tmp_path, *flags)
    assert refused.exit_code == 2
    assert message in refused.output
    assert not (tmp_path / keygen.PRIVATE_KEY_FILE).exists()


def test_keygen_prompts_for_passphrase_on_terminal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", type("Terminal", (), {"isatty": lambda self: True})())
    monkeypatch.setattr("click.prompt", lambda *arguments, **options: "ein langer Satz")
    assert keygen.read_passphrase(None, "key", new=True) == "ein langer Satz"


# -- sign


def test_sign_lists_contents_before_signing(key_directory: Path, tmp_path: Path) -> None:
    archive = tmp_path / "a.zip"
    archive.write_bytes(ZIPPED)
    signed = run_cli("sign", archive, "--key", key_directory / keygen.PRIVATE_KEY_FILE, "--yes")
    assert signed.exit_code == 0, signed.output
    assert hashlib.sha256(ZIPPED).hexdigest() in signed.output
    assert f"{5:>10,} {hashlib.sha256(b'seven').hexdigest()[:16]} data/x.txt" in signed.output
    public = (key_directory / keygen.PUBLIC_KEY_FILE).read_text()
    fields, zipped = open_archive((tmp_path / "a.signed").read_bytes(), public)
    assert (fields["slave"], zipped) == ("app_slave.py", ZIPPED)
    again = run_cli("sign", archive, "--key", key_directory / keygen.PRIVATE_KEY_FILE)
    assert (again.exit_code, "is signed already" in again.output) == (0, True)


@pytest.mark.parametrize("answer", [True, False, "^C"])
def test_sign_requires_confirmation(
    key_directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, answer: object
) -> None:
    import click

    def confirm(*words: object) -> bool:
        if answer == "^C":
            raise click.Abort
        return bool(answer)

    archive = tmp_path / "a.zip"
    archive.write_bytes(ZIPPED)
    refused = run_cli("sign", archive, "--key", key_directory / keygen.PRIVATE_KEY_FILE)
    assert (refused.exit_code, "the same command with --yes" in refused.output) == (2, True)
    assert not (tmp_path / "a.signed").exists()
    monkeypatch.setattr(options, "_can_ask", lambda: True)
    monkeypatch.setattr(click, "confirm", confirm)
    asked = run_cli("sign", archive, "--key", key_directory / keygen.PRIVATE_KEY_FILE)
    assert asked.exit_code == (0 if answer is True else 130)
    assert (tmp_path / "a.signed").exists() is (answer is True)


def test_sign_escapes_or_rejects_deceptive_file_names(key_directory: Path, tmp_path: Path) -> None:
    """A right-to-left override is shown as an escape, and control characters are refused."""
    archive = tmp_path / "a.zip"
    words = ("sign", archive, "--key", key_directory / keygen.PRIVATE_KEY_FILE, "--yes")
    archive.write_bytes(uncompressed_zip({"app_slave.py": b"", "data/\u202egpj.exe": b"x"}))

    assert r" data/\u202egpj.exe" in run_cli(*words).output

    for name in (
        "x\x1b[2K\x1b[1A",
        "x\n         330 8210c3eac176f3be harmless.py",
        "x\u2028",
        "x\x9b2K",
    ):
        archive.write_bytes(uncompressed_zip({"app_slave.py": b"", name: b"steal()"}))
        refused = run_cli(*words)
        assert refused.exit_code == 2
        assert refused.output.count("\n") == 1
        assert "is not signed: the name x\\" in refused.output


def test_sign_reports_invalid_inputs(key_directory: Path, tmp_path: Path) -> None:
    archive = tmp_path / "a.zip"
    archive.write_bytes(ZIPPED)
    damaged = tmp_path / "damaged.zip"
    damaged.write_bytes(ZIPPED.replace(b"seven", b"eight"))
    key = key_directory / keygen.PRIVATE_KEY_FILE
    for words, message in (
        ([archive], "no key was given"),
        ([archive, "--key", key, "--yes", "--slave", "other.py"], "no program 'other.py'"),
        ([key, "--key", key, "--yes"], "not a slave's archive"),
        (
            [damaged, "--key", key, "--yes"],
            "Bad CRC-32 for file 'data/x.txt'",
        ),
        ([tmp_path, "--key", key], "has no jobs yet"),
        ([archive, "--key", tmp_path / "missing"], "cannot be read"),
    ):
        refused = run_cli("sign", *words)
        assert refused.exit_code == 2, refused.output
        assert message in refused.output
    assert not (tmp_path / "a.signed").exists()


def test_sign_detects_program_in_archive(key_directory: Path, tmp_path: Path) -> None:
    """``pyboinc sign`` must work out which file of an archive is the slave.

    An empty *expected_program* means that the archive is ambiguous, so ``--slave`` is needed.  A
    name that ends in ``.call.py`` is that of a slave which a pool has generated.
    """
    slave_source = b"pyboinc_return_output(1)\n"
    archive = tmp_path / "a.zip"
    for files, expected_program in (
        ({"slave.py": slave_source, "helper.py": b""}, "slave.py"),
        ({"only.py": b"import rest\n", "rest.so": b""}, "only.py"),
        ({"fit.f.call.py": b"", "helper.py": b""}, "fit.f.call.py"),
        ({"app_slave.py": b"", "slave.py": slave_source}, "app_slave.py"),
        ({"a.py": slave_source, "b.py": slave_source, "c.py": b""}, ""),
    ):
        archive.write_bytes(uncompressed_zip(files))
        signed = run_cli("sign", archive, "--key", key_directory / keygen.PRIVATE_KEY_FILE, "--yes")
        if expected_program:
            assert f"\n  runs {expected_program}; " in signed.output
            assert signed.exit_code == 0, signed.output
        else:
            assert signed.exit_code == 2
            assert signed.output.endswith("name it: --slave PROGRAM, one of a.py, b.py\n")
