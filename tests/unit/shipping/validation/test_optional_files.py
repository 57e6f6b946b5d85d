"""Tests which of a pool's files a quorum of BOINC clients must agree on, and which it delivers."""

from __future__ import annotations

from contextlib import closing

import pytest
from servers.served_bench import ServedBench

from pyboinc import codec
from pyboinc.slave.call_format import WRITTEN
from pyboinc.slave.calls.results.call_report import CallReport


def output(log, result=4, table=b"1", optional=("a.log", "a.csv")):
    files = [(WRITTEN, "a.log", log), (WRITTEN, "a.csv", table)]
    return codec.encode(
        ([result], {}, {0: files}, {0: CallReport(optional_files=optional).encode()})
    )


def delivered_files(path, outputs, slave="fit.call.call.py"):
    """Return the files of a job whose quorum has returned *outputs*; None if it is unfinished."""
    bench = ServedBench(path, clients=len(outputs), slave=slave)
    with closing(bench.jobs.store):
        bench.create(quorum=len(outputs))
        for number, data in enumerate(outputs):
            client = bench.client(number + 1)
            client.ask()
            client.finish(f"1_0_{number}", data)
            client.ask()
    if not (path / "new/1_0.out").exists():
        return None
    files = codec.decode((path / "new/1_0.out").read_bytes(), codec.Registry({}))[2]
    return {name: content for _, name, content in files.get(0, ())}


ONLY_LOG = {"optional": ["a.log"]}
CASES = {
    "all equal": ([output(b"a"), output(b"a")], {"a.log": b"a", "a.csv": b"1"}),
    "logs differ": ([output(b"a"), output(b"b")], {"a.csv": b"1"}),
    "only one has files": ([output(b"a"), codec.encode(([4], {}))], {}),
    "majority": ([output(b"a"), output(b"b"), output(b"b")], {"a.log": b"b", "a.csv": b"1"}),
    "results differ": ([output(b"a"), output(b"a", result=5)], None),
    "required file differs": (
        [output(b"a", **ONLY_LOG), output(b"a", table=b"2", **ONLY_LOG)],
        None,
    ),
    "host calls a required file optional": (
        [output(b"a", table=b"2"), output(b"a", **ONLY_LOG)],
        None,
    ),
    "malformed": ([output(b"a"), codec.encode(([4], {}, {0: "optional"}, 1))], None),
}


@pytest.mark.parametrize(("outputs", "files"), CASES.values(), ids=CASES)
def test_optional_file_is_delivered_only_if_a_majority_has_it(tmp_path, outputs, files):
    assert delivered_files(tmp_path, outputs) == files


def test_output_of_a_slave_has_no_optional_part(tmp_path):
    assert delivered_files(tmp_path, [output(b"a"), output(b"b")], "app_slave.py") is None


def test_host_cannot_hide_that_a_file_is_left_out(tmp_path):
    assert delivered_files(tmp_path, [codec.encode(([4], {})), output(b"a")]) == {}
    reports = codec.decode((tmp_path / "new/1_0.out").read_bytes(), codec.Registry({}))[3]
    assert CallReport.decode(reports[0]).optional_files == ["a.csv", "a.log"]
