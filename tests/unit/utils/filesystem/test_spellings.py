"""Tests the recognition of other spellings of a path, and the rules that depend on it.

The disk is pyfakefs's, which ignores case or not as a test chooses.
"""

from __future__ import annotations

import io
import os
from pathlib import Path

import pytest
from pyboinc_simulator.repository.redirection import FileAccess, Redirector
from pyboinc_simulator.repository.view import View
from pyfakefs.fake_filesystem import FakeFilesystem, OSType

from pyboinc.errors import ConfigurationError
from pyboinc.lab.server.admin.backup import back_up
from pyboinc.lab.server.members.access_keys import AccessKeys, KeyOwner
from pyboinc.shipping.analysis.include_patterns import IncludedFiles
from pyboinc.shipping.analysis.send_policy import is_secret
from pyboinc.shipping.archive.packing import pack
from pyboinc.shipping.archive.zip_writer import uncompressed_zip
from pyboinc.slave import files
from pyboinc.utils.filesystem.spellings import is_other_spelling, respell_below

COMPOSED = "caf\u00e9"
DECOMPOSED = "cafe\u0301"


@pytest.fixture
def mac(fs: FakeFilesystem) -> FakeFilesystem:
    fs.os = OSType.MACOS
    return fs


@pytest.fixture
def linux(fs: FakeFilesystem) -> FakeFilesystem:
    fs.os = OSType.LINUX
    return fs


def add_files(fs: FakeFilesystem, *paths: str) -> None:
    for path in paths:
        fs.create_file(path, contents="# text\n")


def test_other_case_is_another_spelling_if_the_file_exists(mac: FakeFilesystem) -> None:
    add_files(mac, "/study/data")
    assert is_other_spelling("/Study/DATA", "/study/data")
    assert not is_other_spelling("/study/data", "/study/data")
    assert not is_other_spelling("/study/MISSING", "/study/missing")


def test_two_files_or_a_link_are_not_spellings_of_one_name(linux: FakeFilesystem) -> None:
    add_files(linux, "/data", "/DATA")
    os.symlink("/data", "/Data")
    os.link("/data", "/linked")
    assert not any(is_other_spelling(path, "/data") for path in ("/DATA", "/Data", "/linked"))


def test_other_normal_form_is_another_spelling_if_it_is_the_same_file(mac: FakeFilesystem) -> None:
    add_files(mac, f"/{COMPOSED}")
    os.link(f"/{COMPOSED}", f"/{DECOMPOSED}")  # pyfakefs does not ignore normalization itself
    assert is_other_spelling(f"/{COMPOSED.upper()}", f"/{DECOMPOSED}")


def test_only_the_directory_is_respelled(mac: FakeFilesystem) -> None:
    mac.create_dir("/ada/Study")
    study = Path("/ada/Study")
    assert str(respell_below(study, Path("/ADA/study/Out.csv"))) == "/ada/Study/Out.csv"
    assert str(respell_below(study, Path("/ADA/study2/Out.csv"))) == "/ADA/study2/Out.csv"
    assert str(respell_below(study, Path("/ADA"))) == "/ADA"


# What is sent with a slave

LIKE_OWN_FILES = ("Old/1_0.out", "PyBOINC.toml", ".Venv/pyvenv.cfg", ".PyBOINC/spool")


def included(*patterns: str) -> set[str]:
    root = Path("/job")
    return {path.relative_to(root).as_posix() for path in IncludedFiles(root, patterns).files}


def test_own_files_in_another_case_are_not_sent(mac: FakeFilesystem) -> None:
    add_files(mac, "/job/Old/notes.txt", *(f"/job/{name}" for name in LIKE_OWN_FILES))
    assert included(".") == {"Old/notes.txt"}
    for name in LIKE_OWN_FILES:
        with pytest.raises(ConfigurationError, match="matches no file"):
            included(name)


def test_files_that_only_resemble_own_files_are_sent(linux: FakeFilesystem) -> None:
    names = {*LIKE_OWN_FILES, ".GIT/config"}
    add_files(linux, "/job/old/1_0.out", *(f"/job/{name}" for name in names))
    assert included(*LIKE_OWN_FILES, ".GIT") == names


def test_outcomes_in_the_users_directory_do_not_change_a_slaves_archive(
    mac: FakeFilesystem, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fstat", lambda _: os.stat("/"))  # pyfakefs's fails for stdout
    add_files(mac, "/job/Old/mine.out")
    mac.create_file("/job/app_slave.py", contents="import glob\nglob.glob('Old/*.out')\n")
    before = pack(Path("/job"), "app_slave.py")
    add_files(mac, "/job/old/1_0.out")
    assert before.data_files == ("Old/mine.out",)
    assert pack(Path("/job"), "app_slave.py").digest == before.digest


def test_secret_directory_in_another_case_is_secret(mac: FakeFilesystem) -> None:
    add_files(mac, "/job/.aws/config")
    assert not included(".AWS")
    assert is_secret(Path("/job/.AWS/config"))


# Unpacking


def unpack_files(members: dict[str, bytes]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        # pyfakefs has no unbuffered files.
        patch.setattr(files, "read_bytes", lambda path: Path(path).read_bytes())
        files.unpack(io.BytesIO(uncompressed_zip(members)), "/slot/code")


def test_archive_is_refused_if_one_file_would_replace_another(mac: FakeFilesystem) -> None:
    for _ in range(2):  # also when the first file is already there
        with pytest.raises(ConfigurationError, match=r"'Data/a\.csv' and 'data/A\.csv'.*of them$"):
            unpack_files({"Data/a.csv": b"1", "data/A.csv": b"2"})


def test_names_in_two_normal_forms_are_refused_if_they_are_one_file(mac: FakeFilesystem) -> None:
    mac.create_dir(f"/slot/code/{COMPOSED}")
    os.symlink(COMPOSED, f"/slot/code/{DECOMPOSED}")
    with pytest.raises(ConfigurationError, match="rename"):
        unpack_files({f"{COMPOSED}/a": b"1", f"{DECOMPOSED}/a": b"2"})


def test_one_file_under_two_spellings_is_unpacked(mac: FakeFilesystem) -> None:
    unpack_files({"A.csv": b"1", "a.csv": b"1"})
    assert Path("/slot/code/a.csv").read_bytes() == b"1"


def test_names_in_two_cases_are_unpacked_where_they_are_two_files(linux: FakeFilesystem) -> None:
    for _ in range(2):
        unpack_files({"A.csv": b"1", "a.csv": b"2"})
        assert [Path("/slot/code", name).read_text() for name in ("A.csv", "a.csv")] == ["1", "2"]


# The simulator's guard

COPY = "/scratch/files/run/ada/Study/fit.csv"


def redirector_of_study(fs: FakeFilesystem) -> Redirector:
    add_files(fs, "/ada/Study/fit.csv", COPY)
    return Redirector(View("/scratch/files", "/scratch", ["/ada/Study"]))


def test_simulation_protects_the_original_under_another_spelling(mac: FakeFilesystem) -> None:
    redirector = redirector_of_study(mac)
    assert redirector.place("/ada/study/fit.csv", FileAccess.REPLACE) == COPY
    assert redirector.place("/ADA/Study/fit.csv", FileAccess.REMOVE) == COPY


def test_directory_that_only_resembles_the_original_gets_a_copy_of_its_own(
    linux: FakeFilesystem,
) -> None:
    redirector = redirector_of_study(linux)
    linux.create_dir("/ada/study")
    assert redirector.place("/ada/study/fit.csv", FileAccess.REPLACE) == COPY.lower()


# A lab


def test_backup_inside_the_lab_is_refused_under_another_spelling(mac: FakeFilesystem) -> None:
    mac.create_dir("/lab/backup/earlier")
    with pytest.raises(ConfigurationError, match="inside the lab's directory"):
        back_up(Path("/lab"), Path("/Lab/backup"))


def test_two_people_never_share_a_directory(mac: FakeFilesystem) -> None:
    keys = AccessKeys(Path("/lab"))
    keys.invite("Ada")
    mac.create_dir("/lab/people/Bob")  # the batches of someone who is no longer invited
    for name, other in (("ada", "Ada"), ("BOB", "Bob")):
        with pytest.raises(ConfigurationError, match=f"{name!r} and {other!r} differ only in case"):
            keys.invite(name)
    keys.invite("Ada")
    keys.invite("Bob")
    assert keys.invited() == ["Ada", "Bob"]


def test_names_in_two_cases_are_two_people_where_they_are_two_directories(
    linux: FakeFilesystem,
) -> None:
    keys = AccessKeys(Path("/lab"))
    for name in ("Ada", "ada"):
        assert keys.owner_of(keys.invite(name)) == KeyOwner(name)
