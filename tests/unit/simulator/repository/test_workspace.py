"""A mirror behaves like the real files, finds what a run has changed, and spares the originals.

These tests stand in for the program: the guard takes their code for the user's.
"""

from __future__ import annotations

import bz2
import io
import os
import pickle
import random
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from disks.file_trees import read_tree, write_tree
from pyboinc_simulator.answers.files_written import REMOVED, contents_of
from pyboinc_simulator.campaign.run_files import Leftover, RunFiles
from pyboinc_simulator.repository import caches, guard, mounts, survey
from pyboinc_simulator.repository.view import RecordKind
from pyboinc_simulator.repository.workspace import Workspace, require_space

from pyboinc.errors import ConfigurationError
from pyboinc.system import landlock

DATA = {"a": "first", "b": "second", "d/a": "third", "d/e/": ""}
DATA |= {f"filler{number}": "" for number in range(6)}


@pytest.fixture
def study(tmp_path, monkeypatch):
    """A repository with data, beside another disk that has the same.  The kernel does not help."""
    monkeypatch.setattr(mounts, "can_mount", lambda: False)
    for directory in ("study/data", "disk/data", "expected"):
        write_tree(tmp_path / directory, DATA)
    return write_tree(tmp_path / "study", {"app/fit.py": ""})


@contextmanager
def mirror_of(study):
    scratch = study.parent / "scratch"
    workspace = Workspace([str(study)], str(study / "app"), scratch / "files", scratch)
    with closing(workspace):
        files = RunFiles(workspace, scratch / "tmp", study / "app", study)
        files.begin({})
        yield files


def running(files):
    return guard.applied(files.workspace.view)


def next_run(files, was_baseline=False):
    files.end(was_baseline)
    files.begin({})


def append(path):
    with open(path, "a") as file:
        file.write("+")


NAMES = "a", "b", "c", "d", "d/a", "d/c", "d/e", "d/e/c", "c/a"
OPERATIONS = (
    lambda path, _: path.write_text("new"),
    lambda path, _: append(path),
    lambda path, _: path.read_text(),
    lambda path, _: path.touch(exist_ok=False),
    lambda path, _: path.unlink(),
    lambda path, _: path.mkdir(),
    lambda path, _: path.rmdir(),
    lambda path, _: shutil.rmtree(path),
    lambda path, _: os.truncate(path, 1),
    lambda path, _: sorted(os.listdir(path)),
    lambda path, _: (path.exists(), path.is_dir()),
    lambda path, other: os.replace(path, other),
    lambda path, other: shutil.copy2(path, other) and None,
)


def outcomes(top, steps):
    for number, name, other in steps:
        try:
            yield OPERATIONS[number](top / name, top / other)
        except OSError:
            yield "error"
    yield read_tree(top)


@pytest.mark.parametrize(
    ("place", "is_mirrored", "max_files"),
    [
        pytest.param("study/data", True, 100, id="copied"),
        pytest.param("study/data", False, 100, id="copied, by its absolute path"),
        pytest.param("study/data", True, 5, id="beyond the limit"),
        pytest.param("study/data", False, 5, id="beyond the limit, by its absolute path"),
        pytest.param("disk/data", True, 100, id="outside, by a relative path"),
        pytest.param("disk/data", False, 100, id="outside"),
    ],
)
def test_any_operations_act_as_on_real_files_and_change_no_original(
    study, monkeypatch, seed, place, is_mirrored, max_files
):
    monkeypatch.setattr(survey, "MAX_FILES", max_files)
    draw = random.Random(seed)
    real = study.parent / place
    original = read_tree(real)
    with mirror_of(study) as files:
        for _ in range(4):
            steps = [
                (draw.randrange(len(OPERATIONS)), draw.choice(NAMES), draw.choice(NAMES))
                for _ in range(15)
            ]
            # A directory outside can be moved into itself, since the original stays.
            steps = [step for step in steps if not step[2].startswith(f"{step[1]}/")]
            model = shutil.copytree(study.parent / "expected", study.parent / "model")
            expected = list(outcomes(model, steps))
            shutil.rmtree(model)
            with running(files):
                actual = list(
                    outcomes(files.workspace.mirrored(real) if is_mirrored else real, steps)
                )
            assert actual == expected, str(steps)
            assert read_tree(real) == original, steps
            next_run(files)


def test_answer_has_what_is_written_anywhere_but_not_what_is_only_read(study):
    disk = study.parent / "disk"
    with mirror_of(study) as files:
        copy = files.workspace.mirrored(study)
        with running(files):
            (copy / "data/a").write_text("changed")
            (copy / "data/b").unlink()
            (copy / "../disk/data/b").read_text()
            (disk / "data/a").write_text("replaced")
            (disk / "new").write_text("created")
            (disk / ".cache").write_text("hidden")
            with open(copy / "data/d/a", "r+"):
                pass
        written = files.written(())
        assert written.pop("../data/b") == REMOVED
        assert contents_of(written) == {
            "../data/a": b"changed",
            str(disk / "data/a"): b"replaced",
            str(disk / "new"): b"created",
        }
    assert read_tree(disk / "data") == read_tree(study.parent / "expected")
    assert os.listdir(disk) == ["data"]


@pytest.mark.parametrize("source", ["disk/data/d", "study/data/d", "disk/new"])
@pytest.mark.parametrize("target", ["disk/moved", "disk/empty"])
def test_directory_that_is_moved_outside_is_undone_with_its_entries(study, source, target):
    top = study.parent
    (top / "disk/empty").mkdir()
    original = read_tree(top / "disk")
    with mirror_of(study) as files:
        with running(files):
            write_tree(top / "disk/new", {"a": "third", "e/": ""})
            os.rename(top / source, top / target)
            assert read_tree(top / target) == {"a": "third", "e/": ""}
        next_run(files)
        assert read_tree(top / "disk") == original


def test_write_that_keeps_the_size_and_the_time_is_found_and_undone(study):
    with mirror_of(study) as files:
        copy = files.workspace.mirrored(study / "data/a")
        with running(files), open(copy, "r+") as file:
            file.write("F")
        shutil.copystat(study / "data/a", copy)
        assert contents_of(files.written(())) == {"../data/a": b"First"}
        next_run(files)
        assert copy.read_text() == "first"


def test_baselines_files_come_back_between_runs(study):
    with mirror_of(study) as files:
        data = files.workspace.mirrored(study / "data")
        shutil.rmtree(data / "d")
        write_tree(data, {"a": "changed", "d": "a file", "out/x": "new"})
        baseline = read_tree(data)
        for was_baseline in (True, False):
            next_run(files, was_baseline)
            assert read_tree(data) == read_tree(study / "data")
            (data / "b").unlink()
            files.workspace.show_baseline()
            assert read_tree(data) == baseline
            files.end(is_baseline=True)
            files.begin({})


def test_leftovers_are_undone_and_the_job_directory_stays(study):
    with mirror_of(study) as files:
        app = files.workspace.mirrored(study / "app")
        write_tree(app, {"jobs/.pyboinc/": "", "jobs/new/": "", "fit.py": "new", "out/result": ""})
        leftovers = files.find_leftovers(undone=())
        assert leftovers == {
            "fit.py": Leftover.CHANGED_FILE,
            "out/result": Leftover.NEW_FILE,
            "out": Leftover.NEW_DIRECTORY,
        }
        files.find_leftovers(undone=leftovers)
        assert read_tree(app) == {"fit.py": "", "jobs/": "", "jobs/.pyboinc/": "", "jobs/new/": ""}


def test_undoing_follows_no_link_that_has_replaced_a_directory(study):
    disk = study.parent / "disk/data"
    with mirror_of(study) as files:
        data = files.workspace.mirrored(study / "data")
        shutil.rmtree(data)
        data.symlink_to(disk)
        files.find_leftovers(undone=["../data/a"])
        next_run(files, was_baseline=True)
        files.workspace.show_baseline()
    assert read_tree(disk) == read_tree(study / "data")


def test_links_lead_to_the_copies_of_their_targets(study):
    disk = study.parent / "disk"
    links = {"near": "../data/a", "absolute": study / "data/b", "far": "../../disk/data"}
    for name, target in links.items():
        (study / "app" / name).symlink_to(target)
    before = read_tree(study), read_tree(disk)
    with mirror_of(study) as files:
        app = files.workspace.mirrored(study / "app")
        for name in ("near", "absolute", "far/a"):
            (app / name).write_text("unguarded")
        assert sorted(files.written(())) == ["../data/a", "../data/b", str(disk / "data/a")]
        assert os.readlink(app / "near") == "../data/a"
    assert (read_tree(study), read_tree(disk)) == before


def test_copy_of_a_read_only_checkout_can_be_written(study):
    (study / "data/a").chmod(0o444)
    (study / "data").chmod(0o555)
    with mirror_of(study) as files:
        paths = (files.workspace.mirrored(study / name) for name in ("data", "data/a"))
        assert [path.stat().st_mode & 0o777 for path in paths] == [0o755, 0o644]
    (study / "data").chmod(0o755)


@pytest.mark.parametrize("opener", ["connect", "Connection"])
@pytest.mark.parametrize("address", ["{}", "file:{}?mode=rw"])
@pytest.mark.parametrize("name", ["study/rates.db", "disk/rates.db"])
def test_database_is_changed_only_in_the_mirror(study, opener, address, name):
    file = study.parent / name
    with closing(sqlite3.connect(file)) as database:
        database.execute("create table rates as select 7")
    original = file.read_bytes()
    with mirror_of(study) as files:
        with running(files):
            database = getattr(sqlite3, opener)(address.format(file), uri=True)
            assert isinstance(database, sqlite3.Connection)
        with closing(database):
            database.executescript("update rates set [7] = 8")
            with pytest.raises(TypeError, match="cannot pickle"):
                pickle.dumps(database)
        assert list(contents_of(files.written(())).values()) == [b"rates: (8,)\n"]
    assert file.read_bytes() == original


def test_subprocess_and_library_get_the_copy_for_an_absolute_path(study):
    original = read_tree(study)
    with mirror_of(study) as files:
        with running(files):
            subprocess.run(f"rm '{study}/data/a'", shell=True, check=True)
            subprocess.run(["rm", "b"], cwd=study / "data", check=True)
            bz2.open(study / "data/d/a", "wb").close()
        assert sorted(files.written(())) == ["../data/a", "../data/b", "../data/d/a"]
    assert read_tree(study) == original


@pytest.mark.parametrize("command", ["cat a d/a", "cat {0}/a {0}/d/a", "cd {0} && cat a d/a"])
def test_subprocess_sees_what_the_program_has_replaced_outside(study, command):
    data = study.parent / "disk/data"
    with mirror_of(study) as files:
        with running(files):
            (data / "a").write_text("new ")
            (data / "b").unlink()
            printed = subprocess.check_output(
                f"{command.format(data)}; echo more >> {data}/b",
                shell=True,
                cwd=study if "{0}" in command else data,
            )
        assert printed == b"new third"
        written = {str(data / "a"): b"new ", str(data / "b"): b"more\n"}
        assert contents_of(files.written(())) == written
    assert read_tree(data) == read_tree(study.parent / "expected")


def test_directory_above_a_working_directory_outside_is_not_copied(study):
    disk = study.parent / "disk"
    with mirror_of(study) as files:
        files.workspace.mirrored(disk / "data/d").mkdir(parents=True)
        with running(files):
            assert guard.translate(str(disk)) == str(disk)


def test_subprocess_gets_the_files_and_directories_that_the_program_has_made_outside(study):
    disk = study.parent / "disk"
    with mirror_of(study) as files:
        with running(files):
            write_tree(disk, {"input": "new", "out/": ""})
            subprocess.run(["cp", disk / "input", disk / "out/first"], check=True)
            subprocess.run(["cp", disk / "input", disk / "out"], check=True)
        names = "input", "out/first", "out/input"
        assert contents_of(files.written(())) == {str(disk / name): b"new" for name in names}
        assert os.listdir(disk) == ["data"]


def test_returned_file_outside_is_read_from_its_copy(study):
    file = study.parent / "disk/new"
    with mirror_of(study) as files:
        with running(files):
            file.write_text("returned")
        assert contents_of(files.written([str(file)])) == {str(file): b"returned"}


def test_directory_outside_keeps_its_permissions(study):
    data = study.parent / "disk/data"
    mode = data.stat().st_mode
    with mirror_of(study) as files, running(files):
        data.chmod(0o700)
    assert data.stat().st_mode == mode


def test_cache_in_the_home_is_really_written(study, monkeypatch):
    home = write_tree(study.parent / "home", {".keras/": "", ".ssh/": ""})
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    with mirror_of(study) as files:
        with running(files):
            write_tree(home, {".cache/fonts": "", ".keras/model": "", ".ssh/config": ""})
        assert not files.written(())
    assert sorted(path.name for path in home.glob("*/*")) == ["fonts", "model"]


@pytest.mark.parametrize("cache", ["study/.cache", "."])
def test_cache_that_overlaps_the_repository_is_protected(study, monkeypatch, cache):
    monkeypatch.setenv("HOME", "/nowhere")
    monkeypatch.setenv("XDG_CACHE_HOME", str(study.parent / cache))
    assert caches.cache_directories([str(study)]) == []
    assert not (study / ".cache").exists()


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("cp: cannot create regular file '{}/data/a b': Permission denied", "data/a b"),
        ("(name = '{}/data/a', errno = 13, error message = 'Permission denied')", "data/a"),
        ("/bin/sh: 1: cannot create {}/new/a: Read-only file system", "new/a"),
        ("Cannot open file '{}/made/a': No such file or directory", "made/a"),
        ("Cannot open file '{}/input': No such file or directory", "input"),
        ("Cannot open file '{}/data/c': No such file or directory", None),
        ("reading {}/data/a", None),
        ("Permission denied", None),
    ],
)
def test_refused_write_is_recognized_by_its_message(study, monkeypatch, line, name):
    monkeypatch.setattr(landlock, "is_available", lambda: True)
    disk = study.parent / "disk"
    with mirror_of(study) as files:
        with running(files):
            write_tree(disk, {"made/": "", "input": ""})
        refused = list(files.writes_refused_in(line.format(disk)))
    assert refused == ([str(disk / name)] if name else [])


def test_second_missed_file_brings_its_whole_directory(study, monkeypatch):
    monkeypatch.setattr(survey, "MAX_FILES", 5)
    with mirror_of(study) as files:
        data = files.workspace.mirrored(study / "data")
        assert files.fetch_files_named_in("unable to open 'data/a'")
        assert os.listdir(data) == ["a"]
        assert files.fetch_files_named_in(f"cat: {study}/data/b: No such file")
        assert (data / "d/a").exists()
        assert not files.fetch_files_named_in("data/b app/fit.py nothing")


def test_write_to_the_repository_that_cannot_be_redirected_is_refused(study):
    with mirror_of(study) as files:
        with running(files), pytest.raises(ConfigurationError, match="cannot redirect"):
            io.FileIO(study / "data/a", "w")
        assert list(files.workspace.view.recorded(RecordKind.REFUSED)) == [str(study / "data/a")]
    assert (study / "data/a").read_text() == "first"


@pytest.mark.parametrize("name", ["data/a", "app/new.py"])
def test_changes_to_the_originals_are_noticed(study, name):
    with mirror_of(study) as files:
        write_tree(study, {"app/__pycache__/": ""})
        assert not files.workspace.is_outdated()
        write_tree(study, {name: "edited"})
        assert files.workspace.is_outdated()


@pytest.mark.parametrize("directory", ["study/src", "disk/src"])
def test_module_is_imported_from_the_mirror(study, monkeypatch, directory):
    """One directory is named as by an editable install, and the other as by ``"../.."``."""
    real = write_tree(study.parent / directory, {"tides/__init__.py": "", "tides/fit.py": ""})
    with mirror_of(study) as files, running(files):
        mirrored = files.workspace.mirrored(real)
        sys.path.append(str(real if directory.startswith("study") else mirrored))
        try:
            __import__("tides.fit")
            assert Path(sys.modules["tides.fit"].__file__) == mirrored / "tides/fit.py"
        finally:
            for name in ("tides", "tides.fit"):
                sys.modules.pop(name, None)


def test_error_has_no_frame_of_the_guard(study):
    with mirror_of(study) as files, running(files), pytest.raises(FileNotFoundError) as caught:
        open(study / "missing")  # noqa: SIM115
    assert [entry.path for entry in caught.traceback] == [Path(__file__)]


def test_copy_that_does_not_fit_is_refused(tmp_path):
    with pytest.raises(ConfigurationError, match="have 1,000,000,000.0 GB, .* set TMPDIR"):
        require_space(tmp_path, 10**18)
