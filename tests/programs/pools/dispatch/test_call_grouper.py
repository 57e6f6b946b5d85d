"""Tests that hosts get their first jobs while later ones are still being packed."""

from pools.pool_files import script
from pools.served_pools import run

SLOW_PACKING = """
    from pyboinc.pools.dispatch import call_grouper
    call_grouper._MAX_RECORDING_SECONDS = 0
    record_job = call_grouper.CallGrouper._record_job

    def show_submitted(grouper, queue, calls):
        if calls[0].number:
            print(grouper._batch.backend.counts().total)
        record_job(grouper, queue, calls)

    call_grouper.CallGrouper._record_job = show_submitted
    with Executor"""


def test_jobs_are_submitted_while_others_are_packed(tmp_path):
    workdir = script(tmp_path, "return argument", "", "range(6), chunksize=2")
    source = tmp_path / "fit.py"
    source.write_text(source.read_text().replace("\n    with Executor", SLOW_PACKING))
    assert run(workdir, "fit.py").stdout.splitlines() == ["1", "2", "[0, 1, 2, 3, 4, 5]"]
