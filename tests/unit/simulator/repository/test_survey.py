"""What belongs to a program's repository, and what a copy of it gets."""

from __future__ import annotations

import os

import pytest
from disks.file_trees import write_tree
from pyboinc_simulator.repository import survey as surveys
from pyboinc_simulator.repository.survey import roots_of, survey

GIT = {"study/.git/HEAD": ""}


@pytest.mark.parametrize(
    ("files", "program", "current", "roots"),
    [
        (GIT, "study/examples/small/run", "study/examples/small/run", ["study"]),
        (GIT, "study", "data", ["study"]),
        (GIT | {"study/lib/.git/HEAD": ""}, "study/lib", "study", ["study/lib"]),
        (
            {"study/.git/modules/lib/HEAD": "", "study/lib/.git": "gitdir: ../.git/modules/lib\n"},
            "study/lib",
            "study/lib",
            ["study"],
        ),
        (
            {
                "study/.git/worktrees/next/commondir": "../..\n",
                "next/.git": "gitdir: ../study/.git/worktrees/next\n",
            },
            "next/scripts",
            "next",
            ["next", "study/.git"],
        ),
        ({".git/HEAD": ""}, "study/scripts", "study", ["study"]),  # a checkout of dotfiles
        ({}, "study/scripts", "study", ["study"]),
        ({}, "study/scripts", "study/scripts", ["study"]),
        ({}, "study/src/fits", "study/work", ["study"]),
        ({}, "study", "study", ["study"]),
        ({}, "study", ".", ["study"]),
        ({}, "study", "data/today", ["data/today", "study"]),
    ],
)
def test_repository_is_the_checkout_or_else_the_project_but_never_the_home(
    tmp_path, monkeypatch, files, program, current, roots
):
    monkeypatch.setenv("HOME", str(tmp_path))
    write_tree(tmp_path, files | {f"{program}/": "", f"{current}/": ""})
    assert roots_of(tmp_path / program, tmp_path / current) == [str(tmp_path / n) for n in roots]


def names(paths, top):
    return sorted(os.path.relpath(path, top) for path in paths)


def test_copy_has_no_environment_and_nothing_of_real_runs(tmp_path):
    files = ["env/conda-meta/", "venv/pyvenv.cfg", "scratch/", "app/fit.py", "app/old/mine.csv"]
    files += ["app/new/1_0.out", "app/old/1_1.out", "app/.pyboinc/spool", "app/__pycache__/fit.pyc"]
    write_tree(tmp_path, dict.fromkeys(files, "") | {"app/pyboinc_checkpoint": "1\n"})
    found = survey([str(tmp_path)], str(tmp_path / "app"), str(tmp_path / "scratch"))
    assert names(found.entries, tmp_path) == [
        ".",
        "app",
        "app/fit.py",
        "app/old",
        "app/old/mine.csv",
    ]
    assert names(found.installed, tmp_path) == ["env", "scratch", "venv"]


def test_links_add_their_targets_but_not_the_home_or_the_system(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    write_tree(tmp_path, {"study/": "", "disk/models/a": "", "disk/table": "", "home/": ""})
    targets = "../disk/models", "../disk/table", "../home", "/usr/lib", "..", "nowhere"
    for number, target in enumerate(targets):
        (tmp_path / "study" / str(number)).symlink_to(target)
    found = survey([str(tmp_path / "study")], str(tmp_path / "study"))
    assert names(found.trees, tmp_path) == ["disk/models", "disk/table", "study"]


@pytest.mark.parametrize(("is_whole", "left_out"), [(False, ["app/large"]), (True, [])])
def test_limits_leave_out_data_before_code(tmp_path, monkeypatch, is_whole, left_out):
    monkeypatch.setattr(surveys, "MAX_FILES", 40)
    monkeypatch.setattr(surveys, "MAX_BYTES", 50)
    data = {f"data/{folder}/{number}": "" for folder in "abc" for number in range(20)}
    large = dict.fromkeys(["app/large", "large"], "x" * 100)
    write_tree(tmp_path, data | large | {"src/study/models/deep/fit.py": "pass"})
    found = survey([str(tmp_path)], str(tmp_path / "app"), is_whole=is_whole)
    assert names(found.left_out, tmp_path) == [*left_out, "data/b", "data/c", "large"]
    assert str(tmp_path / "src/study/models/deep/fit.py") in found.entries
