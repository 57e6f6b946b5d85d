"""Tests the lines for ``pyboinc.toml`` that name what calls need."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from pyboinc.config import readers
from pyboinc.pools.remote.needed_settings import include_patterns, output_patterns, toml_line
from pyboinc.shipping.analysis.include_patterns import IncludedFiles
from pyboinc.slave.output_files import is_declared

ODD_NAMES = ["a[1].csv", "*.txt", "what?", 'say "a".md', " edge ", "~draft", "a,b", "größe.dat"]


def create(root: Path, *names: str) -> None:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("data")


class TestTomlLine:
    def test_lists_the_values(self) -> None:
        assert toml_line("include", ["data/a.csv", "b"]) == 'include = ["data/a.csv", "b"]'

    @pytest.mark.parametrize("value", [*ODD_NAMES, "a\\b", "a\nb\x1b[2J\x7f", "\u202e\U000e0001"])
    def test_any_text_is_printable_and_is_read_back(self, value: str) -> None:
        line = toml_line("include", [value])

        assert line.isprintable()
        assert tomllib.loads(line) == {"include": [value]}

    def test_a_name_that_is_not_utf8_gives_valid_toml(self) -> None:
        assert tomllib.loads(toml_line("include", ["a\udce9"])) == {"include": ["a\ufffd"]}


class TestSuggestedIncludePatterns:
    @pytest.mark.parametrize(
        ("used", "unused", "expected"),
        [
            ("in/a.csv", "", "in/a.csv"),
            ("in/a.csv in/b.csv gain.txt", "in/notes.txt", "gain.txt in/*.csv"),
            ("in/a.csv in/b.csv", "in/salaries.csv", "in/a.csv in/b.csv"),
            ("in/a.csv in/b.csv", "in/.c.csv", "in/a.csv in/b.csv"),
            ("in/a in/b", "in/more/c", "in/a in/b"),
            ("set1.h5 set2.5.h5", "other.h5", "set*.h5"),
            ("map_north.png map_south.png", "logo.png", "map_*.png"),
            ("runs/a/in.txt runs/b/in.txt", "runs/a/out.txt", "runs/*/in.txt"),
            ("../in/1.csv ../in/2.csv", "", "../in/*.csv"),
            ("../in/1.csv ../in/2.csv", "../in/3.csv", "../in/1.csv ../in/2.csv"),
            (".a.csv .b.csv", "", ".a.csv .b.csv"),
            ("a.json b.json token.json .env .ssh/config", "", "a.json b.json"),
        ],
    )
    def test_match_only_used_files(
        self, tmp_path: Path, used: str, unused: str, expected: str
    ) -> None:
        root = tmp_path / "project"
        root.mkdir()
        create(root, *used.split(), *unused.split())

        assert include_patterns(used.split(), str(root)) == expected.split()

    @pytest.mark.parametrize("name", ODD_NAMES)
    def test_an_odd_name_matches_only_itself(self, tmp_path: Path, name: str) -> None:
        create(tmp_path, name, "a1.csv", "b.txt", "whats", "edge")

        patterns = readers.file_names(include_patterns([name], str(tmp_path)))

        assert list(IncludedFiles(tmp_path, patterns).files) == [tmp_path / name]


class TestSuggestedOutputPatterns:
    def test_match_old_outputs_but_no_other_file(self, tmp_path: Path) -> None:
        create(tmp_path, "fit_9.csv", "data.csv")

        names = ["fit_1.csv", "fit_2.csv", "a.csv", "b.csv"]

        assert output_patterns(names, str(tmp_path)) == ["a.csv", "b.csv", "fit_*.csv"]

    def test_cover_the_next_run_of_a_program_that_names_a_folder_by_the_date(self, tmp_path):
        names = [f"run-2027-01-08/{case}/forces.dat" for case in "ab"]

        assert output_patterns(names, str(tmp_path)) == ["run-*-*-*/*/forces.dat"]

    def test_keep_a_number_whose_wildcard_would_match_another_file(self, tmp_path):
        create(tmp_path, "fit_notes.csv")

        assert output_patterns(["fit_1.csv"], str(tmp_path)) == ["fit_1.csv"]

    @pytest.mark.parametrize(
        ("name", "patterns"),
        [
            ("run1/.state/a.json", ["run*/.state/a.json"]),
            (".done7", [".done*"]),
            (".7.done", [".*.done"]),
            ("out/.7", ["out/.7"]),
            (".git/config", []),
            ("made.py", []),
            ("out/pyboinc.toml", []),
            ("a\\b", []),
        ],
    )
    def test_cover_just_what_can_come_back(
        self, tmp_path: Path, name: str, patterns: list[str]
    ) -> None:
        assert list(readers.output_patterns(output_patterns([name], str(tmp_path)))) == patterns

    @pytest.mark.parametrize("name", ODD_NAMES)
    def test_an_odd_name_gives_a_valid_setting(self, tmp_path: Path, name: str) -> None:
        assert is_declared(name, readers.output_patterns(output_patterns([name], str(tmp_path))))
