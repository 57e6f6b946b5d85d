"""Tests how a job's values are sent: in its input, in its archive, or as large files."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest
from pools.encoded_calls import new_encoder

from pyboinc.jobs.jobdir.large_file_store import LargeFileStore
from pyboinc.pools.remote.packing.value_packer import RemainingCapacity, ValuePacker
from pyboinc.pools.value_store import ValueStore
from pyboinc.shipping.archive.large_files import as_members
from pyboinc.shipping.archive.zip_writer import uncompressed_zip

SMALL = 5_000
LARGE = 1_100_000
CAPACITY = RemainingCapacity(input_bytes=10**8, archive_bytes=10**8, large_files=80)


def array(size, number=0):
    return np.full(size, number, "uint8")


def packer_for(directory, arguments, prefers_large_files=True):
    """Return a packer, and a waiting call for each of the *arguments*."""
    encoder = new_encoder(directory)
    calls = [encoder.encode(((each,), {}), "f") for each in arguments]
    function = SimpleNamespace(encoder=encoder, values=ValueStore(directory / "parts"))
    return ValuePacker(function, prefers_large_files, calls), calls


@pytest.mark.parametrize(
    ("size", "uses", "prefers_large_files", "capacity", "expected"),
    [
        (SMALL, 1, True, CAPACITY, "input"),
        (LARGE, 1, True, CAPACITY, "input"),
        (LARGE, 1, True, CAPACITY._replace(input_bytes=SMALL), "large file"),
        (SMALL, 2, True, CAPACITY, "archive"),
        (LARGE, 2, True, CAPACITY, "sticky file"),
        (LARGE, 2, True, CAPACITY._replace(large_files=0), "archive"),
        (LARGE, 2, False, CAPACITY, "archive"),
        (LARGE, 2, False, CAPACITY._replace(archive_bytes=SMALL), "sticky file"),
    ],
)
def test_route_of_a_value(tmp_path, size, uses, prefers_large_files, capacity, expected):
    packer, calls = packer_for(tmp_path, [array(size)] * uses, prefers_large_files)
    attachments, values = packer.place(calls[:1], {}, set(), capacity)
    routes = ["input"] * len(attachments) + ["archive"] * len(values.members)
    routes += ["large file" if file.is_of_call else "sticky file" for file in values.sources()]
    assert routes == [expected]


def test_more_values_than_a_job_can_list_are_packed(tmp_path):
    packer, calls = packer_for(tmp_path, [[array(LARGE, number) for number in range(8)]] * 2)
    _, values = packer.place(calls[:1], {}, set(), CAPACITY._replace(large_files=6))
    assert len(values.large) <= 6
    assert sum(file.size for file in values.sources()) // LARGE == 8


def test_job_gets_no_large_value_of_other_calls(tmp_path):
    packer, calls = packer_for(tmp_path, [array(LARGE, number % 2) for number in range(4)])
    first, second = (packer.place([call], {}, set(), CAPACITY)[1].large for call in calls[:2])
    assert first.isdisjoint(second)


@pytest.mark.parametrize("size", [SMALL, LARGE // 2])
def test_one_signature_serves_all_waiting_calls_and_a_resumed_run(tmp_path, size):
    arguments = [(KeyError(number), array(size, number // 2)) for number in range(6)]
    packer, calls = packer_for(tmp_path, arguments)
    (values,) = {packer.place([call], {}, set(), CAPACITY)[1] for call in calls}

    variant = tmp_path / "variant.zip"
    variant.write_bytes(uncompressed_zip(values.read_members() | as_members(values.sources())))
    store = LargeFileStore(tmp_path / "large")
    for file, path in values.sources().items():
        assert store.link(path, file.digest, file.size)

    resumed, remaining = packer_for(tmp_path, arguments[4:])
    resumed.adopt(variant, store)
    assert resumed.place(remaining, {}, set(), CAPACITY)[1] == values
