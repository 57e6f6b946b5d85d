"""Tests when a call's file stays on a host, and how many jobs with several cores a host queues.

The quick tests are in ``test_host_fit.py``.
"""

from __future__ import annotations

import re

import pytest
from servers.served_bench import LARGE_FILE, ServedBench, output


@pytest.fixture
def bench(tmp_path):
    bench = ServedBench(tmp_path, clients=2)
    bench.notes = []
    bench.jobs.first_errors.note = lambda kind, text: bench.notes.append(text)
    return bench


def file_info(reply):
    return re.search(f"<file_info>\\s*<name>{LARGE_FILE}<.*?</file_info>", reply, re.DOTALL)[0]


def test_file_of_a_call_is_sticky_only_once_a_second_job_needs_it(bench):
    bench.use_large_file(is_of_call=True)
    bench.create(2)
    assert "<sticky/>" not in file_info(bench.client(0).ask())
    assert "<sticky/>" in file_info(bench.client(1).ask())


@pytest.mark.parametrize(("cores", "has_queue"), [(2, True), (3, False)])
def test_host_queues_equal_jobs_only_if_they_fill_its_cores(bench, cores, has_queue):
    bench.create(100, cores=cores)
    client = bench.client(cpus=4)
    client.ask(seconds=1000)
    assert len(client.tasks) == 4 // cores

    for name in client.tasks:
        client.finish(name, output(0), elapsed=1)
    client.ask(seconds=1000)
    assert (len(client.tasks) > 4 // cores) == has_queue
