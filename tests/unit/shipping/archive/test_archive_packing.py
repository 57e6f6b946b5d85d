"""Tests that a slave's archive has all that it needs, and the same bytes on every computer."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import zipfile
from hashlib import sha256
from pathlib import Path

import pytest

from pyboinc.errors import ConfigurationError
from pyboinc.shipping.analysis import job_files
from pyboinc.shipping.analysis.program_files import describe_changes_since, find_program_files
from pyboinc.shipping.archive.packing import pack

SLAVE = "from app_types import Input\nimport numpy, pkg.part\n"


@pytest.fixture
def job_directory(tmp_path: Path) -> Path:
    """A job directory with a slave, its modules, data files, and files that must never be sent."""
    files = {
        "app_slave.py": SLAVE,
        "app_types.py": "class Input: pass\n",
        "app_master.py": "import app_types\n",
        "pkg/__init__.py": "",
        "pkg/part.py": "import random\n",
        "data/table.csv": "1,2\n",
        "data/deep/more.csv": "3,4\n",
        "data/__pycache__/junk.csv": "",
        "plugin.py": "import helper\n",
        "helper.py": "",
        "my-notes/draft.py": "x = 1\n",
        "pyboinc_checkpoint": "12\n",
        ".pyboinc/spool": "",
        "new/12_0.out": "",
        "old/12_1.out": "",
        ".venv/lib/big.py": "",
    }
    for name, text in files.items():
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return tmp_path


def test_app_types_is_packed_even_if_not_imported(job_directory: Path) -> None:
    """The host needs the class of the input in order to load it."""
    (job_directory / "app_slave.py").write_text("from pyboinc import pyboinc_get_input\n")
    (job_directory / "app_types.py").write_text("import helper\n")

    packed = pack(job_directory, "app_slave.py")

    assert packed.members == ("app_slave.py", "app_types.py", "helper.py")
    assert packed.modules == ("app_types", "helper")


def test_archive_contains_slave_and_its_modules(job_directory: Path) -> None:
    packed = pack(job_directory, "./app_slave.py")

    assert packed.slave == "app_slave.py"
    assert packed.members == ("app_slave.py", "app_types.py", "pkg/__init__.py", "pkg/part.py")
    assert packed.modules == ("app_types", "pkg", "pkg.part")
    assert packed.external == ("numpy",)
    assert packed.preload == ("numpy", "random")
    assert packed.data_files == ()
    with zipfile.ZipFile(io.BytesIO(packed.data)) as archive:
        assert archive.testzip() is None
        assert archive.read("app_slave.py") == SLAVE.encode()


def test_archive_bytes_are_stable(tmp_path: Path) -> None:
    """Stored batches identify their slave by this digest, so it must never change."""
    for name, text in {"a.py": "import b, é.c\n", "b.py": "x = 1\n", "é/c.py": ""}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text, encoding="utf-8")

    packed = pack(tmp_path, "a.py")

    assert packed.members == ("a.py", "b.py", "é/c.py")
    assert packed.digest == "bb6085df537fdbde90291248671b2b8fd522f99f4d9ab8889f5c53859d1a4735"


def test_dates_and_permissions_do_not_affect_archive(job_directory: Path) -> None:
    before = pack(job_directory, "app_slave.py")

    os.utime(job_directory / "app_types.py", (1, 1))
    (job_directory / "app_types.py").chmod(0o700)
    assert pack(job_directory, "app_slave.py") == before

    (job_directory / "app_types.py").write_text("class Input: x = 1\n")
    assert pack(job_directory, "app_slave.py").digest != before.digest


def test_files_are_included_by_name_pattern_and_directory(job_directory: Path) -> None:
    everything = ("data/deep/more.csv", "data/table.csv")

    assert pack(job_directory, "app_slave.py", ["data/table.csv"]).data_files == ("data/table.csv",)
    assert (
        pack(job_directory, "app_slave.py", ["data/*.csv", "data/table.csv"]).data_files
        == everything[1:]
    )
    assert pack(job_directory, "app_slave.py", ["data"]).data_files == everything
    assert pack(job_directory, "app_slave.py", ["**/*.csv"]).data_files == everything
    assert "new/12_0.out" not in pack(job_directory, "app_slave.py", ["**/*"]).members


def test_imports_of_included_module_are_packed(job_directory: Path) -> None:
    packed = pack(job_directory, "app_slave.py", ["plugin.py", "app_types.py", "pkg/__init__.py"])

    assert packed.modules == ("app_types", "pkg", "pkg.part", "plugin", "helper")
    assert packed.data_files == ()


def test_non_importable_file_is_packed_as_data(job_directory: Path) -> None:
    """``my-notes`` is not a valid package name."""
    packed = pack(job_directory, "app_slave.py", ["my-notes"])

    assert packed.data_files == ("my-notes/draft.py",)
    assert "draft" not in "".join(packed.modules)


@pytest.mark.parametrize(
    ("pattern", "message"),
    [
        ("nothing*.csv", r"include 'nothing\*\.csv' matches no file"),
        ("new", "include 'new' matches no file"),
        ("../*.csv", "leads out of the job directory"),
        ("/etc/passwd", "leads out of the job directory"),
        ("a**b/**c", "matches no file|is not a pattern"),
        ("", "an empty entry"),
    ],
)
def test_include_without_matches_is_rejected(
    job_directory: Path, pattern: str, message: str
) -> None:
    with pytest.raises(ConfigurationError, match=message):
        pack(job_directory, "app_slave.py", [pattern])


def test_oversized_archive_is_rejected(
    job_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_files, "MAX_ARCHIVE_BYTES", 1_000)
    (job_directory / "data/table.csv").write_bytes(bytes(2_000))

    with pytest.raises(
        ConfigurationError, match=r"1,000 bytes at most, .* the rest is data/table\.csv"
    ):
        pack(job_directory, "app_slave.py", ["data"])


def test_archive_with_too_many_files_is_rejected(
    job_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_files, "MAX_MEMBERS", 10)
    for number in range(10):
        (job_directory / f"data/{number}.png").touch()
    with pytest.raises(ConfigurationError, match=r"10 at most: put small files together"):
        pack(job_directory, "app_slave.py", ["data"])


def test_a_slave_runs_from_its_archive(tmp_path: Path) -> None:
    files = {
        "slaves/app_slave.py": "import app_types, helper, space.leaf, pkg.part\n"
        "print(app_types.VALUE, helper.VALUE, space.leaf.VALUE, pkg.part.VALUE)\n",
        "slaves/helper.py": "VALUE = 2\n",
        "app_types.py": "VALUE = 1\n",
        "space/leaf.py": "VALUE = 3\n",
        "pkg/__init__.py": "",
        "pkg/part.py": "VALUE = 4\n",
    }
    for name, text in files.items():
        (tmp_path / "job" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "job" / name).write_text(text)
    packed = pack(tmp_path / "job", "slaves/app_slave.py")
    archive = tmp_path / f"{packed.digest}.zip"
    archive.write_bytes(packed.data)
    program = (
        "import sys, zipimport\nsys.path[:0] = sys.argv[1:]\n"
        "exec(zipimport.zipimporter(sys.argv[1]).get_code('app_slave'))\n"
    )

    process = subprocess.run(
        [sys.executable, "-c", program, str(archive / "slaves"), str(archive)],
        cwd=tmp_path,
        check=True,
        capture_output=True,
        text=True,
    )

    assert process.stdout == "1 2 3 4\n"


def test_members_have_ordinary_modes(job_directory: Path) -> None:
    """A file is only executable if it was so on disk; a Python file also needs a "#!" line."""
    for name, mode in {"data/solve": 0o700, "helper.py": 0o755, "data/table.csv": 0o600}.items():
        (job_directory / name).touch()
        (job_directory / name).chmod(mode)
    (job_directory / "run.py").write_text("#!/usr/bin/env python3\n")
    (job_directory / "run.py").chmod(0o755)

    packed = pack(job_directory, "app_slave.py", ["data/*", "helper.py", "run.py"])

    with zipfile.ZipFile(io.BytesIO(packed.data)) as archive:
        modes = {info.filename: info.external_attr >> 16 for info in archive.infolist()}
    assert {name for name, mode in modes.items() if mode == 0o100755} == {"data/solve", "run.py"}
    assert {mode for name, mode in modes.items() if name.endswith("/")} == {0o40755}
    assert modes["helper.py"] == modes["data/table.csv"] == 0o100644


def test_making_a_file_executable_changes_the_digest(job_directory: Path) -> None:
    before = pack(job_directory, "app_slave.py", ["data/table.csv"])

    (job_directory / "data/table.csv").chmod(0o755)

    assert pack(job_directory, "app_slave.py", ["data/table.csv"]).digest != before.digest


def file_digests(
    job_directory: Path, *programs: str, include: tuple[str, ...] = ()
) -> dict[str, str]:
    """Return the SHA-256 of each file that *programs* use, by the file's name.

    The first release of PyBOINC stored this in job directories, and ``describe_changes_since``
    compares it with the current files.
    """
    files = [
        find_program_files(job_directory, program, include).files.contents for program in programs
    ]
    return {name: sha256(data).hexdigest() for contents in files for name, data in contents.items()}


def test_program_changes_are_listed_per_file(job_directory: Path) -> None:
    programs = ["app_master.py", "app_slave.py"]
    before = file_digests(job_directory, *programs)
    assert set(before) >= {"app_master.py", "app_slave.py", "app_types.py", "pkg/part.py"}
    assert describe_changes_since(before, job_directory, programs) == []

    (job_directory / "app_slave.py").write_text("import app_types, helper\n")
    (job_directory / "helper.py").write_text("x = 1\n")
    (job_directory / "pkg/part.py").unlink()

    assert describe_changes_since(before, job_directory, programs) == [
        "app_slave.py changed",
        "helper.py is new",
        "pkg/part.py is gone",
    ]


def test_changed_data_file_is_detected(job_directory: Path) -> None:
    before = file_digests(job_directory, "app_slave.py", include=("data/*.csv",))
    (job_directory / "data/table.csv").write_text("1,3\n")

    changes = describe_changes_since(before, job_directory, ["app_slave.py"], ["data/*.csv"])
    assert changes == ["data/table.csv changed"]


def test_adding_missing_file_is_not_program_change(job_directory: Path) -> None:
    """A user who adds a forgotten data file can then resume without being asked."""
    (job_directory / "app_slave.py").write_text("open('power.txt')")
    before = file_digests(job_directory, "app_slave.py")
    (job_directory / "power.txt").write_text("2")
    assert describe_changes_since(before, job_directory, ["app_slave.py"]) == []
