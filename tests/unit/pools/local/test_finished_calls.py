"""Tests that the result of a local call is delivered and saved although its job has not ended."""

from __future__ import annotations

import math
import pickle
from pathlib import Path

import pytest

from pyboinc import config
from pyboinc.pools.job_sizes import LocalJobSizes
from pyboinc.pools.local.finished_calls import CallLogReader, CallLogs, CallLogWriter
from pyboinc.pools.program_calls import CallRecord


def test_job_is_not_split_if_there_is_one_worker() -> None:
    settings = config.load(Path())
    assert LocalJobSizes(settings, workers=1).seconds_until_split(pending_jobs=3) == math.inf


def test_retry_of_a_stopped_job_gets_the_calls_that_were_finished(tmp_path: Path) -> None:
    logs = CallLogs(tmp_path)
    path = logs.path_for("1_7_0", 99)
    writer = CallLogWriter(path)
    writer.append(CallRecord("plain", "first"))
    assert (writer.must_stop(), logs.records_of_stopped_job("1_7_1")) == (False, [])
    logs.request_stop(Path(path))
    assert writer.must_stop()
    assert logs.records_of_stopped_job("1_7_1") == writer.finish(None)


def test_incomplete_record_is_read_once_it_is_complete(tmp_path: Path) -> None:
    path = Path(CallLogs(tmp_path).path_for("1_7_0", 99))
    writer = CallLogWriter(str(path))
    for value in "ab":
        writer.append(CallRecord("plain", value * 100))
    records = writer.finish(None)
    data = path.read_bytes()
    reader = CallLogReader(path)
    read = []
    for size in range(len(data) + 1):
        path.write_bytes(data[:size])
        read += reader.read_new()
    assert read == records


def test_record_with_zeros_is_read_only_once_they_are_gone(tmp_path: Path) -> None:
    path = Path(CallLogs(tmp_path).path_for("1_7_0", 99))
    writer = CallLogWriter(str(path))
    for value in b"ab":
        writer.append(CallRecord("plain", bytes([value]) * 100))
    records = writer.finish(None)
    data = path.read_bytes()
    for start in range(len(data)):
        path.write_bytes(data[:start] + bytes(20) + data[start + 20 :])
        reader = CallLogReader(path)
        early = reader.read_new()
        path.write_bytes(data)
        assert early + reader.read_new() == records


def test_log_of_an_earlier_release_is_read(tmp_path: Path) -> None:
    records = [CallRecord("plain", number) for number in range(3)]
    entries = tuple(records[0]), False, tuple(records[1]), tuple(records[2])
    data = b"".join(map(pickle.dumps, entries))
    path = tmp_path / "1_7_0.99"
    path.write_bytes(data[:-5])
    reader = CallLogReader(path)
    assert reader.read_new() == records[:2]
    path.write_bytes(data)
    assert reader.read_new() == records[2:]


@pytest.mark.parametrize("name", [".DS_Store", "._1_7_0.99", "1_7_0.99~", "1_7.stop", "notes"])
def test_file_that_is_not_a_log_is_ignored(tmp_path: Path, name: str) -> None:
    logs = CallLogs(tmp_path)
    path = Path(logs.path_for("1_7_0", 99))
    CallLogWriter(str(path)).finish(None)
    path.with_name(name).touch()
    assert logs.by_sequence() == {7: [path]}
