"""Tests how a worker stores what its earlier calls have read."""

from pyboinc.executor.call_reads import EARLIER_READS, Dependency, first_change
from pyboinc.executor.local.recording.worker_memory import WorkerMemory, load_link
from pyboinc.reuse.record import ReadKind


def test_each_earlier_read_is_inherited_and_stored_once(tmp_path):
    memory = WorkerMemory(str(tmp_path))
    for name in "abcd":
        reads = {Dependency(ReadKind.PATH, each): "state" for each in ("common", name)}
        link = memory.end_call(reads)[EARLIER_READS]
    stored = []
    while link:
        link, records = load_link(str(tmp_path), link)
        stored += [read.name for reads in records for read in reads]
    assert sorted(stored) == ["a", "b", "c", "common"]


def test_link_of_an_earlier_release_is_read(tmp_path):
    path = tmp_path / ".pyboinc/parts/reads/second"
    path.parent.mkdir(parents=True)
    path.write_text('["first", [["$RATE", "fcde"]]]')
    rate = Dependency(ReadKind.ENVIRONMENT, "RATE")
    assert load_link(str(tmp_path), "second") == ("first", [{rate: "fcde"}])


def test_missing_link_counts_as_changed(tmp_path):
    _, (reads,) = load_link(str(tmp_path), "lost")
    assert first_change(reads, str(tmp_path), {}) is not None
