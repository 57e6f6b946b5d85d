"""Tests control characters, quoting and odd file names in what PyBOINC prints.

The quick tests are in ``test_formatting.py``.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from unicodedata import category

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.cli import main
from pyboinc.utils.messages.formatting import (
    printable,
    printable_line,
    shell_quote,
)

WORDS = st.text(st.characters(exclude_characters="\x00", exclude_categories=["Cs"]), max_size=12)


@given(st.text())
def test_output_contains_only_printable_characters(text: str) -> None:
    shown = printable(text)

    # These Unicode categories are control and format characters, surrogates and line separators.
    # Newlines and tabs are allowed, and so are the two invisible joiners that Persian text needs.
    assert {category(letter) for letter in set(shown) - set("\n\t\u200c\u200d")}.isdisjoint(
        {"Cc", "Cf", "Cs", "Zl", "Zp"}
    )
    assert shown.count("\n") == text.count("\n")
    assert len(printable_line(text).splitlines()) <= 1


@given(st.lists(WORDS, min_size=1, max_size=20))
def test_command_arguments_are_shell_quoted(words: list[str]) -> None:
    command = shell_quote("printf", r"%s\0", *words)

    assert printable_line(command) == command
    printed = subprocess.run(["bash", "-c", command], stdout=subprocess.PIPE, check=True).stdout
    assert printed.decode().split("\0")[:-1] == words


@pytest.mark.linux  # APFS refuses names that are not UTF-8
def test_report_accepts_non_utf8_file_name(tmp_path: Path) -> None:
    hosts = tmp_path / os.fsdecode(b"M\xfcller.toml")
    hosts.write_text("[[hosts]]\ncount = 5\n")
    page = tmp_path / "report.html"

    words = ["plan", "--jobs=5", "--seeds=1", f"--hosts={hosts}", f"--report={page}"]
    run = CliRunner().invoke(main, words)

    assert run.exit_code == 0, run.output
    assert r"M\xfcller.toml" in page.read_text()
