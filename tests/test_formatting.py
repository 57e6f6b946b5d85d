"""What is printed for people is printable, and a command that is printed can be copied."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from unicodedata import category

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.backends.boinc.project import cron_line
from pyboinc.cli import main
from pyboinc.formatting import (
    excerpt,
    pluralize,
    printable,
    printable_line,
    shell_quote,
)
from pyboinc.log import say

WORDS = st.text(st.characters(exclude_characters="\x00", exclude_categories=["Cs"]), max_size=12)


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
def test_what_could_deceive_is_shown_as_an_escape(text: str, shown: str) -> None:
    """Safe output: what could move a cursor, recolour, hide or turn text around is an escape."""
    assert printable(text) == shown


@pytest.mark.slow
@given(st.text())
def test_whatever_is_printed_is_printable(text: str) -> None:
    """Safe output: letters, marks and blanks; nothing that a terminal obeys; lines stay lines."""
    shown = printable(text)

    assert {category(letter) for letter in set(shown) - set("\n\t\u200c\u200d")}.isdisjoint(
        {"Cc", "Cf", "Cs", "Zl", "Zp"}
    )
    assert shown.count("\n") == text.count("\n")
    assert len(printable_line(text).splitlines()) <= 1


def test_a_long_line_of_a_strangers_is_cut() -> None:
    """Safe output: one line of a megabyte does not fill the terminal."""
    assert len(excerpt("x" * 1_000_000)) < 500
    assert excerpt("short\n" + "y" * 900).startswith("short\nyyy")


@pytest.mark.slow
@given(st.lists(WORDS, min_size=1, max_size=20))
def test_a_command_means_in_a_shell_what_was_meant(words: list[str]) -> None:
    """Commands: a name with blanks, quotes, ``$`` or escapes stays one word, and printable."""
    command = shell_quote("printf", r"%s\0", *words)

    assert printable_line(command) == command
    typed = subprocess.run(["bash", "-c", command], stdout=subprocess.PIPE, check=True).stdout
    assert typed.decode().split("\0")[:-1] == words


def test_a_name_that_is_not_utf_8_can_be_copied(tmp_path: Path) -> None:
    """Commands: an old archive has names in another encoding; the command finds the file."""
    (tmp_path / os.fsdecode(b"M\xfcller.csv")).write_text("found")

    command = shell_quote("cat", *tmp_path.iterdir())

    assert subprocess.check_output(["bash", "-c", command]) == b"found"


def test_a_per_cent_does_not_end_a_line_of_cron() -> None:
    """Commands: cron takes a bare ``%`` for the end of the line."""
    assert r"cd '/home/ada/50\% done' &&" in cron_line(Path("/home/ada/50% done"))


def test_a_report_names_any_file(tmp_path: Path) -> None:
    """Safe output: a name that is not UTF-8 does not cost the simulation."""
    hosts = tmp_path / os.fsdecode(b"M\xfcller.toml")
    hosts.write_text("[[hosts]]\ncount = 5\n")
    page = tmp_path / "report.html"

    words = ["simulate", "--jobs=5", "--seeds=1", f"--hosts={hosts}", f"--report={page}"]
    run = CliRunner().invoke(main, words)

    assert run.exit_code == 0, run.output
    assert r"M\xfcller.toml" in page.read_text()


def test_messages_of_masters_and_verbs_are_printable(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Safe output: the ways to the terminal look at what they print, not each message."""
    evil = tmp_path / "a\x1b[2Jb\u202ec"
    evil.mkdir()

    say(f"pyboinc: {evil} is full")
    told = CliRunner().invoke(main, ["status", str(evil)]).output

    assert r"a\x1b[2Jb\u202ec is full" in capfd.readouterr().err
    assert r"a\x1b[2Jb\u202ec" in told
    assert "\x1b" not in told


def test_numbers_have_the_right_word() -> None:
    """Counts: one job, two jobs, no retries."""
    assert (pluralize(1, "job"), pluralize(2, "job")) == ("1 job", "2 jobs")
    assert pluralize(0, "retry", "retries") == "0 retries"
