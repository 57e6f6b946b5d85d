"""Tests the line in which a host reports where its calls have searched for files."""

import pytest

from pyboinc.slave.file_report import FileReport
from pyboinc.slave.files_left import describe_files_left


def through_stderr(capsys, report):
    report.write()
    return FileReport.read(f"before\n{capsys.readouterr().err}after\n")


def test_report_survives_among_other_output(capsys):
    report = FileReport(["a b/*.csv", "c/**/\u00e9\n"], ["old.txt"])
    assert through_stderr(capsys, report) == report


@pytest.mark.parametrize("searched", [(), ["*.csv"]])
def test_report_includes_the_warning_about_files_left(capsys, searched):
    warning = describe_files_left(["a.png"])
    report = through_stderr(capsys, FileReport(searched, left_warning=warning))
    assert (report.searched, report.left_warning) == (searched, warning)


def test_job_that_has_used_no_files_writes_nothing(capsys):
    FileReport().write()
    assert capsys.readouterr().err == ""


def test_patterns_that_are_too_many_are_widened(capsys):
    patterns = [f"data/{number}/*.csv" for number in range(500)]
    assert through_stderr(capsys, FileReport(patterns)).searched == ["data/[0-9]*/*.csv"]
    patterns = [f"data/{'a' * length}/*.csv" for length in range(1, 100)]
    assert through_stderr(capsys, FileReport(patterns)).searched == ["data/**"]


@pytest.mark.parametrize(
    "text",
    ["", "[" * 100_000, "[1]", '{"other": []}', '{"searched": [1]}', '{"removed": 1}'],
    ids=["empty", "deep", "list", "unknown key", "number as pattern", "number as list"],
)
def test_malformed_report_counts_as_none(text):
    assert FileReport.read(f"files that the job has used: {text}") == FileReport()
