"""Tests the slave half on the oldest Python that a volunteer may have.

``tox -e slave38`` runs this file on Python 3.8, with only pytest installed.  The ordinary test run
includes it too, on its own Python version.
"""

from __future__ import annotations

import datetime
import enum
import os
import shutil
import subprocess
import sys
import types
import typing
import zipfile
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from job_hosts.slot_python import PACKAGE, python

from pyboinc import codec
from pyboinc.errors import EncodeError, RejectedResult

DATA = Path(__file__).parents[2] / "data"
"""Holds ``slave.signed``, an archive that every future version must be able to open.

Its private key was discarded, so the archive cannot be signed again.
"""

APP_TYPES = """
class Number:
    def __init__(self, value):
        self.value = value
"""


class Colour(enum.Enum):
    RED = 1


class Point(typing.NamedTuple):
    x: int
    y: float


@dataclass
class Everything:
    point: Point
    colour: Colour
    when: datetime.datetime
    parts: typing.List[object] = field(default_factory=list)


LOCAL_CLASSES = codec.Registry.from_modules([sys.modules[__name__]])


@pytest.fixture
def slot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A slot with an input, the number 7, as the master encodes it."""
    app_types = types.ModuleType("app_types")
    exec(APP_TYPES, vars(app_types))
    monkeypatch.setitem(sys.modules, "app_types", app_types)
    classes = codec.Registry.from_modules([app_types])
    (tmp_path / "in").write_bytes(codec.encode(app_types.Number(7), "input", classes))
    return tmp_path


def run(slot: Path, program: str) -> subprocess.CompletedProcess[str]:
    """Run *program* in *slot* as a volunteer's computer would."""
    with zipfile.ZipFile(str(slot / "archive.zip"), "w") as archive:
        archive.writestr("app_types.py", APP_TYPES)
        archive.writestr("app_slave.py", program)
    return python(slot, "-m", "pyboinc.slave.runner", "archive.zip", "app_slave.py")


def read_output(slot: Path) -> object:
    """Return the number in the slave's output."""
    classes = codec.Registry.from_modules([sys.modules["app_types"]])
    return codec.decode((slot / "out").read_bytes(), classes).value


def test_every_slave_side_module_is_importable(tmp_path: Path) -> None:
    other_system = "posix" if sys.platform == "win32" else "windows"
    names = [
        ".".join(["pyboinc", *path.relative_to(PACKAGE).with_suffix("").parts])
        for pattern in ("slave/[a-z]*.py", "codec/[a-z]*.py")
        for path in PACKAGE.glob(pattern)
        if path.stem != other_system
    ]
    assert {"pyboinc.slave.runner", "pyboinc.codec.loader"} <= set(names)
    imported = python(tmp_path, "-W", "error", "-c", "import " + ", ".join(names))
    assert (imported.stderr, imported.returncode) == ("", 0)


def test_values_round_trip() -> None:
    when = datetime.datetime(2024, 2, 29, 12, 30, tzinfo=datetime.timezone.utc)
    parts: typing.List[object] = [None, True, 2**70, b"x", {1: (2, 3)}, {"a"}, 1j, 0.5]
    value = Everything(Point(1, 2.5), Colour.RED, when, parts)
    assert codec.decode(codec.encode(value), LOCAL_CLASSES) == value


def test_app_types_can_import_close_to() -> None:
    from pyboinc import bitwise, close_to

    point = Point(1, 2.0)
    near = Point(1, 2.0 + 1e-12)
    other = Point(1, 2.1)
    values = [
        Everything(variant, Colour.RED, datetime.datetime.min) for variant in (point, near, other)
    ]
    assert close_to()(values[0], values[1]) and not close_to()(values[0], values[2])
    assert bitwise(values[0], values[0]) and not bitwise(values[0], values[1])


def test_malicious_pickle_is_rejected() -> None:
    with pytest.raises(RejectedResult):
        codec.decode(b"\x80\x04cos\nsystem\n(S'true'\ntR.", LOCAL_CLASSES)


def test_unserializable_output_error_names_attribute() -> None:
    with pytest.raises(EncodeError, match="parts"):
        codec.encode(Everything(Point(1, 2), Colour.RED, datetime.datetime.min, [lambda: 0]))


def test_a_slave_returns_its_output(slot: Path) -> None:
    ended = run(
        slot,
        "from app_types import Number\n"
        "from pyboinc import pyboinc_fraction_done, pyboinc_get_input, pyboinc_return_output\n"
        "pyboinc_fraction_done(0.5)\n"
        "pyboinc_return_output(Number(pyboinc_get_input().value ** 2))\n",
    )
    assert (ended.stderr, ended.returncode) == ("", 0)
    assert read_output(slot) == 49


def test_slave_without_imports_gets_injected_names(slot: Path) -> None:
    program = "import app_types\npyboinc_return_output(Number(pyboinc_get_input().value))\n"
    ended = run(slot, program)
    assert (ended.stderr, ended.returncode) == ("", 0)
    assert read_output(slot) == 7


def test_slave_resumes_from_checkpoint(slot: Path) -> None:
    program = (
        "from app_types import Number\n"
        "import os\n"
        "from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint\n"
        "from pyboinc import pyboinc_return_output\n"
        "state = pyboinc_load_checkpoint()\n"
        "if state is None:\n"
        "    pyboinc_save_checkpoint(Number(40))\n"
        "    os._exit(9)\n"
        "pyboinc_return_output(Number(state.value + 2))\n"
    )
    assert run(slot, program).returncode == 9
    assert run(slot, program).returncode == 0
    assert read_output(slot) == 42


def test_slave_traceback_shows_only_slave_frames(slot: Path) -> None:
    ended = run(slot, "def fails():\n    raise ValueError('seven')\n\nfails()\nimport pyboinc\n")
    assert ended.returncode == 1
    assert ended.stderr.startswith("Traceback")
    assert ended.stderr.endswith("ValueError: seven\n")
    assert "runner.py" not in ended.stderr


def run_volunteer_program(slot: Path) -> subprocess.CompletedProcess[str]:
    key = str(DATA / "slave.public_key")
    return python(slot, "-W", "error", "-m", "pyboinc.slave.volunteer", "--public-key", key)


def test_signed_archive_runs(slot: Path) -> None:
    shutil.copy(str(DATA / "slave.signed"), str(slot / "slave.zip"))
    ended = run_volunteer_program(slot)
    assert (ended.stderr, ended.returncode) == ("", 0)
    assert read_output(slot) == 49


@pytest.mark.parametrize("byte_index", [100, -1])
def test_tampered_archive_does_not_run(slot: Path, byte_index: int) -> None:
    """One bit is flipped, either in the signature or in the zip.

    The slave would be unpacked into the directory "program", so that must not exist.
    """
    changed = bytearray((DATA / "slave.signed").read_bytes())
    changed[byte_index] ^= 1
    (slot / "slave.zip").write_bytes(bytes(changed))
    ended = run_volunteer_program(slot)
    assert (ended.returncode, ended.stderr[:9]) == (2, "pyboinc: ")
    assert not (slot / "program").exists()


@pytest.mark.skipif(sys.platform == "win32", reason="there a launcher is between the two")
def test_slave_exits_silently_on_client_quit(slot: Path) -> None:
    """This process acts as the BOINC client, and has left a request to quit in shared memory.

    The slave must exit without the file ``boinc_finish_called``, which would say that it is done.
    On Windows a separate launcher program runs between the client and the slave.
    """
    (slot / "init_data.xml").write_text(f"<client_pid>{os.getpid()}</client_pid>")
    memory = bytearray(8 * 1024)
    memory[0:9] = b"\1<quit/>\0"  # the first byte marks the message as unread
    (slot / "boinc_mmap_file").write_bytes(bytes(memory))
    ended = run(slot, "while True:\n    pass\n")
    assert (ended.stderr, ended.returncode) == ("", 0)
    assert not (slot / "boinc_finish_called").exists()


OBSERVES_PATHLIB = """
from pyboinc import file_events
names = []
file_events.add_hook(lambda event: names.append(event.name), file_events.STAT)
from pathlib import Path
print(Path("missing").exists(), "missing" in names)
"""


def test_pathlib_works_and_is_observed_if_it_is_imported_late(tmp_path: Path) -> None:
    environ = {"PYTHONPATH": str(PACKAGE.parent)}
    command = [sys.executable, "-S", "-B", "-c", OBSERVES_PATHLIB]
    assert subprocess.check_output(command, cwd=tmp_path, env=environ).strip() == b"False True"


IMPORTS_MULTIPROCESSING = """
import pyboinc.multiprocessing as mp
from pyboinc.errors import NoMasterHere

print(mp.current_process().name)
for make_pool in mp.Pool, mp.pool.Pool, mp.get_context("spawn").Pool:
    try:
        make_pool(2)
    except NoMasterHere:
        print("refused")
"""


def test_job_can_use_multiprocessing_but_not_its_pools(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYBOINC_SLOT", str(tmp_path))
    ended = python(tmp_path, "-c", IMPORTS_MULTIPROCESSING)
    assert (ended.stdout.split(), ended.stderr) == (["MainProcess", *["refused"] * 3], "")
