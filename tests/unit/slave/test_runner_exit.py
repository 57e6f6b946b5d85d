"""Tests what ``pyboinc.slave.runner`` prints when a slave ends, and its exit status.

The slaves run in pytest's own process.
"""

from __future__ import annotations

import builtins
import sys
from pathlib import Path

import pytest

from pyboinc import codec, slave
from pyboinc.slave import boinc_api
from pyboinc.slave import runner as slave_runner
from pyboinc.slave.program import SlaveProgram
from pyboinc.slave_detection import IN_SLOT

RETURN_OUTPUT = "from pyboinc import pyboinc_return_output\npyboinc_return_output(1)\n"


@pytest.fixture
def slot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A slot with an input; the global state that a slave changes is restored afterwards."""
    monkeypatch.chdir(tmp_path)
    for name in ("_join_threads", "_run_exitfuncs"):  # don't touch pytest's threads and atexit
        monkeypatch.setattr(slave_runner, name, lambda: None)
    monkeypatch.setattr(slave, "_instance", None)
    monkeypatch.setattr(builtins, "__import__", builtins.__import__)
    monkeypatch.setenv(IN_SLOT, str(tmp_path))
    monkeypatch.setattr(sys, "argv", list(sys.argv))
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    monkeypatch.setitem(sys.modules, "__main__", sys.modules["__main__"])
    (tmp_path / "in").write_bytes(codec.encode(7))
    return tmp_path


def run(slot: Path, text: str, helper: str = "", prepared: bool = True) -> int:
    """Run the slave *text*, with the module ``own_helper``; return its exit status.

    If *prepared*, the modules are compiled in advance, as the fork server does.
    """
    directory = slot / "program"
    directory.mkdir(exist_ok=True)
    (directory / "app_slave.py").write_text(text)
    (directory / "own_helper.py").write_text(helper)
    program = SlaveProgram(str(directory), "app_slave.py")
    if prepared:
        program.prepare()
    program.install()
    slave.set_current(slave.Instance(str(slot), program.classes))
    try:
        return slave_runner.run(program)
    finally:
        program.uninstall()


@pytest.mark.parametrize(
    ("text", "status", "message"),
    [
        (RETURN_OUTPUT, 0, ""),
        (RETURN_OUTPUT + "raise SystemExit", 0, ""),
        (RETURN_OUTPUT + "raise SystemExit(2)", 2, ""),
        (RETURN_OUTPUT + "raise SystemExit('no')", 1, "no\n"),
        ("raise SystemExit(0)", 1, "called sys.exit(0) without an output"),
        ("pass", 1, "ended without an output"),
        ("1 / 0", 1, "ZeroDivisionError"),
        ("import own_helper", 1, "NameError"),
    ],
)
@pytest.mark.parametrize("prepared", [True, False])
def test_exit_status_reflects_how_program_ended(
    slot: Path,
    capsys: pytest.CaptureFixture[str],
    text: str,
    status: int,
    message: str,
    prepared: bool,
) -> None:
    assert run(slot, text, helper="undefined", prepared=prepared) == status
    assert message in capsys.readouterr().err
    assert "own_helper" not in sys.modules


def test_custom_excepthook_is_called(
    slot: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "excepthook", lambda kind, *_: print(kind.__name__))
    assert run(slot, "1 / 0") == 1
    assert capsys.readouterr().out == "ZeroDivisionError\n"


def test_unflushable_streams_do_not_fail_slave(slot: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stderr", None)
    assert run(slot, RETURN_OUTPUT) == 0


def test_finish_file_is_written_last(slot: Path) -> None:
    """The file ``boinc_finish_called`` tells a BOINC client that the slave has finished."""
    (slot / "init_data.xml").write_text("<app_init_data></app_init_data>")

    def run_under_client(text: str) -> int:
        directory = slot / "program"
        directory.mkdir(exist_ok=True)
        (directory / "app_slave.py").write_text(text)
        program = SlaveProgram(str(directory), "app_slave.py")
        program.install()
        task = boinc_api.Task(str(slot))
        slave.set_current(slave.ClientInstance(str(slot), program.classes, task))
        return slave_runner.run(program)

    assert (
        run_under_client(
            "import os\nassert not os.path.exists('../boinc_finish_called')\n" + RETURN_OUTPUT
        )
        == 0
    )
    assert (slot / "boinc_finish_called").exists()


def test_archive_given_on_command_line_is_run(slot: Path) -> None:
    from job_hosts.computers import pack

    pack(slot / "archive.zip", {"app_slave.py": RETURN_OUTPUT})
    assert slave_runner.main(["archive.zip", "app_slave.py"]) == 0
    assert codec.decode((slot / "out").read_bytes(), codec.Registry({})) == 1
    assert (slot / "program" / "app_slave.py").exists()
