"""Tests that printed text can't control the terminal, and that printed commands can be pasted."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyboinc.backends.boinc.project import cron_line
from pyboinc.cli import main
from pyboinc.utils.messages.formatting import (
    excerpt,
    pluralize,
    printable,
    shell_quote,
)
from pyboinc.utils.messages.log import say


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("plain \u00e9 \u4e2d", "plain \u00e9 \u4e2d"),
        ("a\tb\nc", "a\tb\nc"),
        ("donn\u00e9es\u00a0brutes, \u3000", "donn\u00e9es\u00a0brutes, \u3000"),
        (
            "\u0646\u0645\u06cc\u200c\u0634\u0648\u062f",
            "\u0646\u0645\u06cc\u200c\u0634\u0648\u062f",
        ),
        ("\x1b[31mred\x07", "\\x1b[31mred\\x07"),
        ("\r over", "\\r over"),
        ("\u202egnihton", "\\u202egnihton"),
        ("\ud800", "\\ud800"),
        (os.fsdecode(b"M\xfcller"), "M\\xfcller"),
        ("\x9b2J", "\\x9b2J"),
        ("\u2028", "\\u2028"),
        ("pass\u200bword", "pass\\u200bword"),
    ],
)
def test_control_characters_are_escaped(text: str, shown: str) -> None:
    assert printable(text) == shown


def test_long_untrusted_line_is_truncated() -> None:
    assert len(excerpt("x" * 1_000_000)) < 500
    assert excerpt("short\n" + "y" * 900).startswith("short\nyyy")


@pytest.mark.linux  # APFS refuses names that are not UTF-8
def test_quoted_non_utf8_name_finds_its_file(tmp_path: Path) -> None:
    (tmp_path / os.fsdecode(b"M\xfcller.csv")).write_text("found")

    command = shell_quote("cat", *tmp_path.iterdir())

    assert subprocess.check_output(["bash", "-c", command]) == b"found"


def test_percent_sign_is_safe_in_cron_line() -> None:
    """cron treats an unescaped ``%`` as the end of the command."""
    assert r"cd '/home/ada/50\% done' &&" in cron_line(Path("/home/ada/50% done"))


def test_master_and_command_messages_are_sanitized(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    evil = tmp_path / "a\x1b[2Jb\u202ec"
    evil.mkdir()

    say(f"pyboinc: {evil} is full")
    output = CliRunner().invoke(main, ["status", str(evil)]).output

    assert r"a\x1b[2Jb\u202ec is full" in capfd.readouterr().err
    assert r"a\x1b[2Jb\u202ec" in output
    assert "\x1b" not in output


def test_counts_are_pluralized() -> None:
    assert (pluralize(1, "job"), pluralize(2, "job")) == ("1 job", "2 jobs")
    assert pluralize(0, "retry", "retries") == "0 retries"
