"""Tests how a pool stores the dependencies of a call, such as files it read."""

from __future__ import annotations

import pytest

from pyboinc.executor.call_reads import Dependency, as_record, reads_in
from pyboinc.reuse.record import ReadKind

STORED_NAMES = {
    "data/a.csv": (ReadKind.PATH, "data/a.csv"),
    "the files *.csv": (ReadKind.MATCHES, "*.csv"),
    "the link latest": (ReadKind.LINK_TARGET, "latest"),
    "written plot.png": (ReadKind.WRITTEN, "plot.png"),
    "opened mesh.h5": (ReadKind.OPENED, "mesh.h5"),
    "unopened out.csv": (ReadKind.UNOPENED, "out.csv"),
    "present mesh.h5": (ReadKind.PRESENT, "mesh.h5"),
    "started in runs": (ReadKind.COMMAND_DIRECTORY, "runs"),
    "written": (ReadKind.PATH, "written"),
    "the package scipy": (ReadKind.PACKAGE_FILES, "scipy"),
    "the program gmx": (ReadKind.PROGRAM, "gmx"),
    "$RATE": (ReadKind.ENVIRONMENT, "RATE"),
    "$ inherited RATE": (ReadKind.INHERITED_VARIABLE, "RATE"),
    "$ the program's arguments": (ReadKind.ARGUMENTS, ""),
    "$ the working directory": (ReadKind.WORKING_DIRECTORY, ""),
    "$ what its worker read earlier": (ReadKind.EARLIER_READS, ""),
    "$ the files that could not be watched": (ReadKind.UNKNOWN, ""),
}
"""Names that released versions have stored, each with its kind and its subject."""


@pytest.mark.parametrize("name", STORED_NAMES)
def test_released_name_is_read_as_its_kind(name: str) -> None:
    assert reads_in({name: "state"}) == {STORED_NAMES[name]: "state"}


def test_file_that_is_named_like_another_kind_stays_a_path() -> None:
    reads = {Dependency(ReadKind.PATH, name): "state" for name in STORED_NAMES}
    assert reads_in(as_record(reads)) == reads
