"""A served project resends the jobs of a client for which PyBOINC says goodbye."""

from __future__ import annotations

from servers.served_bench import ServedBench

from pyboinc.server.scheduler.protocol.scheduler_request import GOODBYE


def test_goodbye_resends_the_clients_job_and_forgets_the_client(tmp_path):
    bench = ServedBench(tmp_path)
    bench.create(1)
    leaving = bench.client(cpid="a" * 32)
    other = bench.client(cpid="b" * 32)
    leaving.ask()
    other.ask()
    assert (len(leaving.tasks), len(other.tasks)) == (1, 0)
    leaving.more = f"<{GOODBYE}>1</{GOODBYE}>"
    leaving.ask()
    other.ask()
    assert len(other.tasks) == 1
    assert list(bench.project.registry.hosts) == [other.hostid]
