"""Tests how `CallRegistrar` numbers calls, packs their slaves, and recognises repeated calls."""

from __future__ import annotations

import io
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy
import pandas
import pytest

from pyboinc import codec
from pyboinc.errors import ConfigurationError, EncodeError, RejectedResult, ReplayMismatch
from pyboinc.jobs.jobdir import JobDirectory, RunRecord
from pyboinc.master.calls import CallRegistrar
from pyboinc.shipping.archive.packing import pack

TYPES = """
class Input:
    def __init__(self, number):
        self.number = number
"""


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[JobDirectory]:
    """A locked job directory whose batch has no calls yet, with two slaves and a class."""
    (tmp_path / "types_of_calls.py").write_text(TYPES)
    for name in ("one_slave.py", "two_slave.py"):
        (tmp_path / name).write_text("from types_of_calls import Input\nimport pyboinc\n")
    opened = JobDirectory(tmp_path)
    opened.lock()
    opened.begin(RunRecord("t", "scripted", 7, "app_master.py"))
    yield opened
    opened.close()


@pytest.fixture
def calls(directory: JobDirectory) -> CallRegistrar:
    """The registrar for a run in that job directory."""
    return CallRegistrar(directory, ())


def test_calls_are_numbered_from_0_in_phase_1(
    calls: CallRegistrar, directory: JobDirectory
) -> None:
    assert [calls.record_call("one_slave.py", value, {}) for value in (5, 6)] == [0, 1]
    calls.continue_at(2, 2)  # phase 2 begins with call 2
    assert calls.record_call("two_slave.py", 7, {"quorum": 2}) == 2
    assert [directory.program.phase_of(number) for number in range(3)] == [1, 1, 2]
    assert [calls.input_of(number) for number in range(3)] == [5, 6, 7]
    calls.archives.save_to_run_record()
    assert directory.run_record.slaves == ["two_slave.py"], "a later phase packs its slaves anew"
    assert directory.run_record.modules == ["types_of_calls"]
    assert (directory.spool.call(2).slave, directory.spool.call(2).limits) == (
        "two_slave.py",
        {"quorum": 2},
    )


@pytest.mark.parametrize(
    "slave", [["one_slave.py"], {"one_slave.py"}, 3, None, b"one_slave.py", print]
)
def test_invalid_slave_name_is_rejected(calls: CallRegistrar, slave: Any) -> None:
    with pytest.raises(
        ConfigurationError, match="is not the file name of a slave; write a program"
    ):
        calls.record_call(slave, 3, {})


def test_a_slave_is_packed_once(
    calls: CallRegistrar, directory: JobDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    packed: list[str] = []
    monkeypatch.setattr(
        "pyboinc.shipping.archive.packing.pack",
        lambda path, slave, *extra, **_: (packed.append(slave), pack(path, slave, *extra))[1],
    )
    for value in range(10):
        calls.record_call("./one_slave.py", value, {})
        calls.record_call("one_slave.py", value, {})
    assert packed == ["./one_slave.py"]
    digest = directory.spool.call(0).bundle
    assert directory.bundle_path(digest).read_bytes() == calls.archives.pack("one_slave.py").data


def test_included_files_are_in_every_archive(directory: JobDirectory) -> None:
    (directory.path / "data.csv").write_text("1,2\n")
    packed = CallRegistrar(directory, ("*.csv",)).archives.pack("one_slave.py")
    with zipfile.ZipFile(io.BytesIO(packed.data)) as archive:
        assert {"one_slave.py", "data.csv"} <= set(archive.namelist())


def test_dropped_calls_can_be_recorded_again(calls: CallRegistrar, directory: JobDirectory) -> None:
    """Calls 1 and 2 are dropped.  Job 1 stays in the spool, because it was committed."""
    for value in range(2):
        calls.record_call("one_slave.py", value, {})
    directory.spool.sync()
    directory.journal.commit_calls(1, 2)
    calls.record_call("one_slave.py", 2, {})
    calls.drop_from(1)
    assert (calls.position, len(directory.spool)) == (1, 2)
    assert calls.record_call("one_slave.py", 1, {}) == 1, "the one that was recorded"
    assert calls.record_call("one_slave.py", 20, {}) == 2, "a new one"
    assert calls.input_of(2) == 20


def test_input_class_unknown_to_slave_is_rejected(calls: CallRegistrar) -> None:

    class Mine:
        pass

    calls.record_call("one_slave.py", 1, {})
    with pytest.raises(EncodeError, match="^the input of call 1"):
        calls.record_call("one_slave.py", Mine(), {})
    with pytest.raises(EncodeError, match="^the input of call 1"):
        calls.record_call("one_slave.py", RunRecord("t", "b", 7, "p"), {})


def test_class_from_slave_modules_round_trips(
    calls: CallRegistrar, directory: JobDirectory
) -> None:
    sys.path.insert(0, str(directory.path))
    from types_of_calls import Input  # type: ignore[import-not-found]  # made by the fixture

    calls.record_call("one_slave.py", Input(5), {})
    assert type(calls.input_of(0)) is Input
    assert calls.classes.decode(codec.encode(Input(6)), codec.Budget(bytes=1000)).number == 6
    # A new registrar is a resumed run: its calls must repeat the recorded ones, by value.
    again = CallRegistrar(directory, ())
    other = Input(5)
    other.number = int("5")
    assert again.record_call("one_slave.py", other, {}) == 0
    with pytest.raises(ReplayMismatch, match="call 0 differs .* its input has changed"):
        CallRegistrar(directory, ()).record_call("one_slave.py", Input(6), {})


def test_output_size_limit_is_configurable(calls: CallRegistrar) -> None:
    data = codec.encode("x" * 100)
    assert (
        calls.classes.decode(data, codec.Budget(bytes=len(data)))
        == calls.classes.decode(data)
        == "x" * 100
    )
    with pytest.raises(RejectedResult):
        calls.classes.decode(data, codec.Budget(bytes=len(data) - 1))
    large = bytes(68_000_000)
    extra = codec.Budget(bytes=69_000_000)
    data = codec.encode(large, "large", codec.Registry({}), extra)
    assert calls.classes.decode(data, extra) == large
    with pytest.raises(RejectedResult):
        calls.classes.decode(data)


def test_preload_lists_packages_that_inputs_need(calls: CallRegistrar) -> None:
    """An input may need numpy even though the slave does not import it."""
    calls.record_call("one_slave.py", {"steps": 5}, {})
    assert calls.archives.preload() == []
    calls.record_call("one_slave.py", {"rate": numpy.float64(0.5)}, {})
    assert calls.archives.preload() == ["numpy"]
    calls.record_call("one_slave.py", pandas.DataFrame({"rate": [0.5]}), {})
    assert calls.archives.preload()[:2] == ["numpy", "pandas"]


def test_input_packages_are_remembered_across_runs(
    calls: CallRegistrar, directory: JobDirectory
) -> None:
    """A later run does not inspect the recorded inputs again.

    So it takes numpy over from the earlier run's list of modules to preload.  It drops torch, which
    only the slave can have needed.
    """
    calls.record_call("one_slave.py", numpy.float64(0.5), {})
    later = CallRegistrar(directory, ())
    later.archives.preload_for_earlier_inputs(["torch", *calls.archives.preload()])
    assert later.archives.preload() == ["numpy"], (
        "torch was the slave's, which may have been changed"
    )


def test_a_mismatch_names_the_call_and_not_its_job(
    calls: CallRegistrar, directory: JobDirectory
) -> None:
    """A call's number differs from its job's once a changed program reuses earlier jobs.

    The swap imitates that: it gives call 0 the job 1.
    """
    for value in (5, 6):
        calls.record_call("one_slave.py", value, {})
    directory.program.swap(0, 1)
    with pytest.raises(ReplayMismatch, match="^call 0 differs"):
        CallRegistrar(directory, ()).record_call("one_slave.py", 7, {})
