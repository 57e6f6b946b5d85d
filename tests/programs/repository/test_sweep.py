"""Tests the command behind ``make sweep``, which runs the long, exhaustive tests.

The sweep consists of named parts.  Each part reports counts of what it tried, and its failures.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from sweep import Part, __main__
from sweep.__main__ import PARTS, main, record


def stub_parts(monkeypatch: pytest.MonkeyPatch, failures: list[str]) -> None:
    """Replace every part with a stub that reports a count of 1 and the given *failures*."""
    done = Part({"things": 1}, failures)
    monkeypatch.setattr(__main__, "run", lambda name, seed, only: (done, 0.0))


def test_sweep_without_failures_succeeds(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    stub_parts(monkeypatch, [])
    assert main(["--seed", "7"]) == 0
    printed = capsys.readouterr().out
    assert printed.startswith("seed 7\n") and printed.endswith("0 failures\n")
    assert all(f"{name}: 1 things: 0 failures, 0 s\n" in printed for name in PARTS)


def test_failure_is_printed_and_fails_command(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    stub_parts(monkeypatch, ["write 3, EIO: hangs"])
    assert main(["fuzz"]) == 1
    assert "  write 3, EIO: hangs\n" in capsys.readouterr().out


def test_an_unknown_part_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["fuzzy"])
    assert "no such part: fuzzy; there are " in capsys.readouterr().err


def test_counts_are_recorded_part_by_part(tmp_path: Path) -> None:
    path = tmp_path / "results.json"
    record("pairs", Part({"pairs": 3}), 1, path)
    record("fuzz", Part({"files": 30_000}, ["one"]), 2, path)
    record("pairs", Part({"pairs": 4}), 3, path)
    results = json.loads(path.read_text())
    assert [(name, entry["counts"], entry["failures"]) for name, entry in results.items()] == [
        ("pairs", {"pairs": 4}, 0),
        ("fuzz", {"files": 30_000}, 1),
    ]
