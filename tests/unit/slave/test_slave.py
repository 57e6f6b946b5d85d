"""Tests the slave's API (input, output, progress, checkpoints), and running a slave directly."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import pyboinc
from pyboinc import codec, slave
from pyboinc.errors import EncodeError, RejectedResult, SlaveError
from pyboinc.slave.calls import MANIFEST_FILE
from pyboinc.slave.calls.call_instance import CallInstance
from pyboinc.slave.calls.script import ImportedProgram
from pyboinc.slave.module_variables import _comparable_variables

NO_CLASSES = codec.Registry({})


@pytest.fixture
def slot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A slot with the input 7, for which this process is the slave; it allows no user classes."""
    monkeypatch.setattr(slave, "_instance", slave.Instance(str(tmp_path), slave.ModuleRegistry([])))
    (tmp_path / "in").write_bytes(codec.encode(7))
    return tmp_path


def read_output(slot: Path) -> Any:
    return codec.decode((slot / "out").read_bytes(), NO_CLASSES)


def test_the_input_is_read_once(slot: Path) -> None:
    (slot / "in").write_bytes(codec.encode([1, 2]))
    first = pyboinc.pyboinc_get_input()
    (slot / "in").unlink()
    assert first == [1, 2]
    assert pyboinc.pyboinc_get_input() is first


def test_output_is_written_to_slot_without_temporary_file(slot: Path) -> None:
    pyboinc.pyboinc_return_output({"value": 49})
    assert read_output(slot) == {"value": 49}
    assert sorted(os.listdir(slot)) == ["in", "out"]


def test_input_and_output_work_after_chdir(
    slot: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path_factory.mktemp("elsewhere"))
    pyboinc.pyboinc_return_output(pyboinc.pyboinc_get_input())
    assert read_output(slot) == 7


def test_second_output_is_rejected(slot: Path) -> None:
    pyboinc.pyboinc_return_output(1)
    with pytest.raises(SlaveError, match=r"a second time.*one object"):
        pyboinc.pyboinc_return_output(2)
    assert read_output(slot) == 1


def test_oversized_output_error_shows_size_and_limit(slot: Path) -> None:
    slave.current().max_output = 1000
    with pytest.raises(SlaveError, match=r"has \d{4} bytes; the limit is 1000"):
        pyboinc.pyboinc_return_output(b"x" * 1000)
    assert not (slot / "out").exists()
    pyboinc.pyboinc_return_output("a smaller one may follow")


def test_unserializable_output_error_names_location(slot: Path) -> None:
    with pytest.raises(EncodeError, match="output"):
        pyboinc.pyboinc_return_output({"key": lambda: 0})


def test_hostile_input_is_refused(slot: Path) -> None:
    (slot / "in").write_bytes(b"\x80\x04cos\nsystem\n(S'true'\ntR.")
    with pytest.raises(RejectedResult):
        pyboinc.pyboinc_get_input()


def test_missing_input_error_suggests_fix(slot: Path) -> None:
    (slot / "in").unlink()
    with pytest.raises(SlaveError, match="pyboinc replay JOB"):
        pyboinc.pyboinc_get_input()


# -- checkpoints and progress


def test_latest_checkpoint_is_loaded(slot: Path) -> None:
    assert pyboinc.pyboinc_load_checkpoint() is None
    pyboinc.pyboinc_save_checkpoint({"step": 1})
    pyboinc.pyboinc_save_checkpoint({"step": 2})
    assert pyboinc.pyboinc_load_checkpoint() == {"step": 2}
    assert sorted(os.listdir(slot)) == ["checkpoint", "in"]


@pytest.mark.parametrize("length", [0, 10, -3, -1])
def test_torn_checkpoint_is_ignored(slot: Path, length: int) -> None:
    """A power failure may leave only the beginning of the file."""
    pyboinc.pyboinc_save_checkpoint(list(range(100)))
    intact = (slot / "checkpoint").read_bytes()
    (slot / "checkpoint").write_bytes(intact[:length])
    assert pyboinc.pyboinc_load_checkpoint() is None


def test_checkpoint_with_missing_classes_is_ignored(
    slot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = ModuleType("vanishing")
    exec("class State:\n    pass\n", module.__dict__)
    monkeypatch.setitem(sys.modules, "vanishing", module)
    monkeypatch.setattr(slave.current(), "classes", slave.ModuleRegistry(["vanishing"]))
    pyboinc.pyboinc_save_checkpoint(module.State())
    assert type(pyboinc.pyboinc_load_checkpoint()) is module.State
    monkeypatch.setattr(slave.current(), "classes", slave.ModuleRegistry([]))
    assert pyboinc.pyboinc_load_checkpoint() is None


def test_a_checkpoint_may_hold_the_programs_own_classes(
    slot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    main = ModuleType("__main__")
    exec("class State:\n    pass\n", main.__dict__)
    monkeypatch.setitem(sys.modules, "__main__", main)
    pyboinc.pyboinc_save_checkpoint([main.State()])
    assert type(pyboinc.pyboinc_load_checkpoint()[0]) is main.State
    with pytest.raises(EncodeError, match=r"move it to app_types\.py"):
        pyboinc.pyboinc_return_output(main.State())


def test_progress_is_written_to_slot(slot: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [0.0]
    monkeypatch.setattr(slave.time, "monotonic", lambda: clock[0])
    # The file has the fraction and its growth per second.  It is written at most once per period.
    pyboinc.pyboinc_fraction_done(0.25)
    assert (slot / "fraction_done").read_text() == "0.250000 0.000000000\n"
    pyboinc.pyboinc_fraction_done(0.5)
    assert (slot / "fraction_done").read_text() == "0.250000 0.000000000\n"
    clock[0] += slave.PROGRESS_PERIOD_SECONDS
    pyboinc.pyboinc_fraction_done(1.0000001)
    assert (slot / "fraction_done").read_text() == "1.000000 1.500000000\n"


@pytest.mark.parametrize("fraction", [-0.1, float("nan")])
def test_invalid_progress_is_rejected(slot: Path, fraction: float) -> None:
    with pytest.raises(SlaveError, match="between 0 and 1"):
        pyboinc.pyboinc_fraction_done(fraction)
    third = CallInstance(slave.current(), 2, 10)  # the third of ten calls in a pool's job
    with pytest.raises(SlaveError, match=f"fraction_done.{fraction}"):
        third.fraction_done(fraction)


def test_only_paths_in_the_jobs_directory_are_made_portable(tmp_path: Path) -> None:
    """A *portable* path is relative to the program's directory, which is files/_ on this host.

    Only paths under files/ are converted; files2/ merely starts with the same letters.
    """
    (tmp_path / MANIFEST_FILE).parent.mkdir()
    (tmp_path / MANIFEST_FILE).write_bytes(codec.encode({"job_directory": "_", "modules": {}}))
    root = str(tmp_path / "files")
    program = ImportedProgram(str(tmp_path), root)

    encoded = map(program.encode_path, [root + "/_/a", root, root + "2/a"])

    assert list(encoded) == ["path a", "path ..", None]


def test_a_path_into_the_program_is_not_compared_on_windows() -> None:
    """A slave's variables are compared with the master's, except for paths into its own directory.

    Such a path must be recognized although its repr has doubled backslashes.
    """
    settings = ModuleType("settings")
    vars(settings).update(data=r"C:\program\data.csv", steps=7)

    assert _comparable_variables(settings, {"data", "steps"}, r"C:\program") == {"steps": "7"}


# -- which classes are allowed


def test_only_classes_of_slave_modules_are_resolved(monkeypatch: pytest.MonkeyPatch) -> None:
    module = ModuleType("own_types")
    exec(
        "from fractions import Fraction\n"
        "class Input:\n    class Inner:\n        pass\n"
        "class Odd:\n    def __del__(self):\n        pass\n"
        "alias = Input\nnumber = 7\n",
        module.__dict__,
    )
    monkeypatch.setitem(sys.modules, "own_types", module)
    classes = slave.ModuleRegistry(["own_types", "own_types_not_loaded"])
    rebuilder = classes.rebuilder("own_types", "Input")
    assert rebuilder is not None
    assert rebuilder is classes.rebuilder("own_types", "Input")
    assert classes.rebuilder("own_types", "Input.Inner") is not None
    assert classes.rebuilder("own_types", "Odd") is not None
    assert classes.rebuilder("own_types", "alias") is rebuilder
    for name in ("number", "Fraction", "Missing"):
        assert classes.rebuilder("own_types", name) is None
    assert classes.rebuilder("own_types_not_loaded", "Input") is None
    assert classes.rebuilder("fractions", "Fraction") is None
    assert classes.knows(type(module.Input()))
    assert not classes.knows(int)


# -- a slave that is started directly

PROGRAM = """
import sys
from pyboinc import pyboinc_get_input, pyboinc_return_output
from app_types import Output
assert "unneeded" not in sys.modules
pyboinc_return_output(Output(pyboinc_get_input().value ** 2))
assert "unneeded" not in sys.modules
"""
TYPES = """
class Input:
    def __init__(self, value):
        self.value = value

class Output(Input):
    pass
"""


def run_python(slot: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *arguments], cwd=slot, capture_output=True, text=True, check=False
    )


@pytest.fixture
def slave_directory(tmp_path: Path) -> Path:
    """A directory with a slave, its ``app_types.py``, and an input with the value 7."""
    (tmp_path / "app_types.py").write_text(TYPES)
    (tmp_path / "app_slave.py").write_text(PROGRAM)
    (tmp_path / "unneeded.py").write_text("")
    imports = "from app_types import *; from pyboinc import codec; "
    write = "open('in', 'wb').write(codec.encode(Input(7)))"
    assert run_python(tmp_path, "-c", imports + write).stderr == ""
    return tmp_path


def test_slave_runs_standalone(slave_directory: Path) -> None:
    ended = run_python(slave_directory, "app_slave.py")
    assert (ended.returncode, ended.stderr) == (0, "")
    imports = "from app_types import *; import app_types; from pyboinc import codec; "
    read = "data = open('out', 'rb').read(); known = codec.Registry.from_modules([app_types]); "
    show = "print(codec.decode(data, known).value)"
    assert run_python(slave_directory, "-c", imports + read + show).stdout == "49\n"


def test_standalone_slave_without_input_suggests_command(slave_directory: Path) -> None:
    (slave_directory / "in").unlink()
    ended = run_python(slave_directory, "app_slave.py")
    assert ended.returncode == 1
    assert f"no file 'in' in {slave_directory}" in ended.stderr
    assert "pyboinc replay JOB" in ended.stderr


def test_importing_slave_gives_helpful_error(slave_directory: Path) -> None:
    (slave_directory / "in").unlink()
    ended = run_python(slave_directory, "-c", "import app_slave")
    assert ended.returncode == 1
    assert "from a master, which must not import it" in ended.stderr


def test_the_inputs_module_need_not_be_imported_by_the_slave(slave_directory: Path) -> None:
    (slave_directory / "app_slave.py").write_text(
        "from pyboinc import pyboinc_get_input\nprint(type(pyboinc_get_input()))\n"
    )
    ended = run_python(slave_directory, "app_slave.py")
    assert (ended.stdout, ended.stderr) == ("<class 'app_types.Input'>\n", "")


def test_local_module_error_is_shown_unchanged(slave_directory: Path) -> None:
    (slave_directory / "app_types.py").write_text("raise ValueError('seven')\n")
    (slave_directory / "app_slave.py").write_text("import pyboinc\npyboinc.pyboinc_get_input()\n")
    ended = run_python(slave_directory, "app_slave.py")
    assert ended.stderr.endswith("ValueError: seven\n")
