"""Tests the spool and the journal: their formats, recovery after a crash, and damage.

A log is *torn* if a crash has cut off its last write.  That is repaired silently, whereas any other
damage must be reported.

``Spool.append`` takes the slave's name, its archive's digest (the field ``bundle``), the phase, the
limits and the input.  ``Spool.load(n)`` reads the n calls that are committed.  The last argument of
the journal's ``commit_calls`` and ``add_handled`` is the number of calls that the program has made
so far.  ``Journal.forget`` marks jobs as not handled, so that they can be run again.
``Journal.program`` maps the program's calls to their jobs.

A journal line "durable N" says that the first N bytes were synced.  A bad line before it therefore
can't be a torn write.
"""

from __future__ import annotations

import os
import tracemalloc
import zlib
from collections.abc import Callable, Collection, Iterator
from itertools import count
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.errors import DirectoryDamaged
from pyboinc.jobs.jobdir.compact import HandledLog, HandledOutcome
from pyboinc.jobs.jobdir.journal import Journal
from pyboinc.jobs.jobdir.spool import Spool, checksum, read_calls
from pyboinc.utils.filesystem.disk import AppendLog

PathFactory = Callable[[], Path]


@pytest.fixture(scope="module", autouse=True)
def skip_fsync() -> Iterator[None]:
    """Disable fsync to save time; tests/unit/utils/filesystem/test_disk.py tests durability."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", lambda descriptor: None)
        yield


@pytest.fixture(scope="module")
def new_path(tmp_path_factory: pytest.TempPathFactory) -> PathFactory:
    """A function that returns an unused path each time, as each Hypothesis example needs."""
    directory = tmp_path_factory.mktemp("records")
    number = count()
    return lambda: directory / f"{next(number)}.log"


# ---------------------------------------------------------------- the spool

INPUTS = st.lists(st.binary(max_size=40), max_size=5)


def write_spool(path: Path, inputs: list[bytes]) -> None:
    """Write a spool of calls with these inputs."""
    spool = Spool(path)
    for number, data in enumerate(inputs):
        limits = {"quorum": 2} if number % 2 else {}
        assert spool.append("app_slave.py", "ab" * 32, 1 + number // 3, limits, data) == number
    spool.sync()
    spool.close()


def read_inputs(path: Path, calls: int) -> list[bytes]:
    """The inputs of the first *calls* calls of a spool."""
    spool = Spool(path)
    try:
        spool.load(calls)
        return [spool.data(spool.call(number)) for number in range(len(spool))]
    finally:
        spool.close()


@given(INPUTS)
def test_spool_round_trips_calls(new_path: PathFactory, inputs: list[bytes]) -> None:
    path = new_path()
    write_spool(path, inputs)
    assert read_inputs(path, len(inputs)) == inputs


def test_record_contains_all_fields_of_call(new_path: PathFactory) -> None:
    path = new_path()
    write_spool(path, [b"a", b"bc", b"", b"d"])
    spool = Spool(path)
    spool.load(4)
    call = spool.call(3)
    assert (call.sequence, call.slave, call.bundle, call.phase) == (3, "app_slave.py", "ab" * 32, 2)
    assert (call.limits, call.size) == ({"quorum": 2}, 1)
    log = AppendLog(path)
    assert list(read_calls(log, spool.start_of(2), 2, 4)) == [spool.call(2), spool.call(3)]
    assert spool.start_of(4) == path.stat().st_size
    log.close()
    spool.close()


def test_each_call_has_its_own_limits(new_path: PathFactory) -> None:
    path = new_path()
    spool = Spool(path)
    limits = [{}, {"quorum": 2}, {"quorum": 3}, {}, {"priority": -1}]
    calls = [("a", "x", 1), ("b", "x", 1), ("a", "y", 1), ("a", "x", 2), ("a", "x", 1)]
    expected = [(*call, call_limits) for call in calls for call_limits in limits]
    for slave, bundle, phase, call_limits in expected:
        spool.append(slave, bundle, phase, call_limits, b"")
    spool.sync()
    spool.close()
    spool = Spool(path)
    spool.load(len(expected))
    stored_calls = [spool.call(number) for number in range(len(spool))]
    assert [
        (stored.slave, stored.bundle, stored.phase, stored.limits) for stored in stored_calls
    ] == expected
    spool.close()


def test_record_supports_long_slave_path(new_path: PathFactory) -> None:
    path = new_path()
    spool = Spool(path)
    slave = "/".join(["directory"] * 100)
    spool.append(slave, "ab" * 32, 1, {}, b"data")
    assert spool.call(0).slave == slave
    spool.close()


@given(INPUTS.filter(bool), st.data())
def test_uncommitted_calls_are_truncated(
    new_path: PathFactory, inputs: list[bytes], data: st.DataObject
) -> None:
    path = new_path()
    write_spool(path, inputs)
    number = data.draw(st.integers(0, len(inputs) - 1), label="committed")
    whole = path.read_bytes()
    spool = Spool(path)
    spool.load(number)
    committed = spool.start_of(number)
    spool.close()
    torn = data.draw(st.integers(committed, len(whole)), label="bytes left")
    path.write_bytes(whole[:torn])
    assert read_inputs(path, number) == inputs[:number]
    assert path.stat().st_size == committed


@given(INPUTS.filter(bool), st.data())
def test_truncated_spool_is_reported_as_damaged(
    new_path: PathFactory, inputs: list[bytes], data: st.DataObject
) -> None:
    path = new_path()
    write_spool(path, inputs)
    whole = path.read_bytes()
    path.write_bytes(whole[: data.draw(st.integers(0, len(whole) - 1))])
    with pytest.raises(DirectoryDamaged, match="log is damaged at call [0-9]; restore it"):
        read_inputs(path, len(inputs))


@given(INPUTS.filter(bool), st.data())
def test_a_flipped_bit_in_a_spool_is_noticed(
    new_path: PathFactory, inputs: list[bytes], data: st.DataObject
) -> None:
    path = new_path()
    write_spool(path, inputs)
    content = bytearray(path.read_bytes())
    position = data.draw(st.integers(0, len(content) - 1), label="byte")
    content[position] ^= 1 << data.draw(st.integers(0, 7), label="bit")
    path.write_bytes(content)
    try:
        loaded_inputs = read_inputs(path, len(inputs))
    except DirectoryDamaged:
        return
    # A flip may go unreported only in the line feed that follows an input, which carries no data.
    assert loaded_inputs == inputs, "the line feed after an input means nothing"


def test_per_call_limits_are_not_kept_in_memory(new_path: PathFactory) -> None:
    path = new_path()
    spool = Spool(path)
    tracemalloc.start()
    try:
        for number in range(5_000):
            spool.append("app_slave.py", "ab" * 32, 1, {"fpops": 1e9 + number}, b"data")
        spool.sync()
        spool.load(5_000)
        used_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert spool.call(4_999).limits == {"fpops": 1e9 + 4_999}
    spool.close()
    assert used_bytes / 5_000 < 50


def test_calls_can_be_rolled_back(new_path: PathFactory) -> None:
    path = new_path()
    write_spool(path, [b"a", b"b", b"c"])
    spool = Spool(path)
    spool.load(3)
    spool.append("app_slave.py", "ab" * 32, 1, {}, b"d")
    spool.truncate(4)
    assert len(spool) == 4
    spool.truncate(1)
    assert len(spool) == 1
    spool.append("app_slave.py", "ab" * 32, 1, {}, b"e")
    spool.sync()
    spool.close()
    assert read_inputs(path, 2) == [b"a", b"e"]


def test_spool_format_is_stable(new_path: PathFactory) -> None:
    path = new_path()
    spool = Spool(path)
    spool.append("app_slave.py", "abc", 1, {}, b"data")
    spool.append("app_slave.py", "abc", 1, {}, b"")
    spool.append("app_slave.py", "abc", 1, {"quorum": 2, "fpops": 1e9}, b"\n")
    spool.sync()
    spool.close()
    shared_fields = b'"slave":"app_slave.py","bundle":"abc","phase":1,'
    assert path.read_bytes() == (
        with_crc(b'{"call":0,"bytes":4,"crc32":"adf3f363",' + shared_fields + b'"limits":{}}')
        + b"data\n"
        + with_crc(b'{"call":1,"bytes":0,"crc32":"00000000",' + shared_fields + b'"limits":{}}')
        + b"\n"
        + with_crc(
            b'{"call":2,"bytes":1,"crc32":"32d70693",'
            + shared_fields
            + b'"limits":{"quorum":2,"fpops":1000000000.0}}'
        )
        + b"\n\n"
    )


def with_crc(text: bytes) -> bytes:
    """Return *text* as a line of a log, with its CRC-32 and a line feed."""
    return b"%s %08x\n" % (text, zlib.crc32(text))


def test_journal_tracks_phase_of_each_call(new_path: PathFactory) -> None:
    path = new_path()
    journal = Journal(path)
    journal.commit_calls(1, 2)
    journal.add_handled(1, "out", 3)
    for number, phase in enumerate((2, 40_000, 65_535), 4):
        journal.commit_calls(phase, number)
    journal.close()
    for program in (journal.program, Journal(path).program):
        assert [program.phase_of(job) for job in range(6)] == [1, 1, 1, 2, 40_000, 65_535]
        assert [program.count_up_to(phase) for phase in (0, 1, 39_999, 65_535)] == [0, 3, 4, 6]


def test_damage_message_names_file_position_and_fixes(new_path: PathFactory) -> None:
    path = new_path()
    write_spool(path, [b"a", b"b"])
    path.write_bytes(path.read_bytes()[:-10])
    with pytest.raises(DirectoryDamaged) as caught:
        read_inputs(path, 2)
    advice = "restore it from a backup, or start a new batch with --fresh"
    assert str(caught.value) == f"{path} is damaged at call 1; {advice}"
    path.unlink()
    write_spool(path, [b"a", b"b", b"c"])
    path.write_bytes(path.read_bytes()[:-2])  # cut off only the last call's input
    with pytest.raises(DirectoryDamaged) as caught:
        read_inputs(path, 3)
    assert str(caught.value) == f"{path} is damaged at call 2; {advice}"
    path.write_bytes(with_crc(b"calls 1 0") + with_crc(b"strange"))
    with pytest.raises(DirectoryDamaged) as caught:
        read_journal(path)
    assert str(caught.value) == f"{path} is damaged at byte 19; {advice}"


# ---------------------------------------------------------------- the journal

OPERATIONS = st.lists(
    st.one_of(
        st.tuples(st.just("handled"), st.integers(0, 99), st.sampled_from(["out", "error"])),
        st.tuples(st.just("calls"), st.integers(2, 9), st.just("")),
        st.tuples(st.just("forget"), st.integers(0, 99), st.just("")),
        st.tuples(st.just("sync"), st.just(0), st.just("")),
    ),
    max_size=12,
)
State = tuple[dict[int, int], list[HandledOutcome], int]


def write_journal(
    path: Path, operations: list[tuple[str, int, str]]
) -> tuple[list[State], list[int]]:
    """Write a journal; return its state after each operation, and its size at each sync."""
    journal = Journal(path)
    journal.commit_calls(1, 3)
    states = [state_of(journal)]
    sizes = [path.stat().st_size]
    for operation, number, kind in operations:
        if operation == "handled":
            journal.add_handled(number, kind, journal.call_count + number % 3)
        elif operation == "calls":
            journal.commit_calls(number, journal.call_count + 1)
        elif operation == "forget":
            journal.forget([number])
        else:
            journal.sync()
        if operation != "handled":
            sizes.append(path.stat().st_size)
        states.append(state_of(journal))
    journal.sync()
    journal.close()
    return states, sizes


def state_of(journal: Journal) -> State:
    return dict(journal.phases), list(journal.handled), journal.call_count


def read_journal(path: Path) -> State:
    journal = Journal(path)
    journal.close()
    return state_of(journal)


@given(OPERATIONS)
def test_journal_round_trips(new_path: PathFactory, operations: list[tuple[str, int, str]]) -> None:
    path = new_path()
    states, _ = write_journal(path, operations)
    content = path.read_bytes()
    assert read_journal(path) == read_journal(path) == states[-1]
    assert path.read_bytes() == content


@given(OPERATIONS, st.data())
def test_torn_journal_keeps_durable_entries(
    new_path: PathFactory, operations: list[tuple[str, int, str]], data: st.DataObject
) -> None:
    path = new_path()
    states, sizes = write_journal(path, operations)
    whole = path.read_bytes()
    durable = data.draw(st.sampled_from(sizes))
    surviving_bytes = data.draw(st.integers(durable, len(whole)))
    path.write_bytes(whole[:surviving_bytes])
    recovered = read_journal(path)
    assert recovered in states
    path.write_bytes(whole[:durable])
    assert states.index(read_journal(path)) <= states.index(recovered)


@given(OPERATIONS, st.data())
def test_flipped_bit_in_journal_is_damage_or_torn_tail(
    new_path: PathFactory, operations: list[tuple[str, int, str]], data: st.DataObject
) -> None:
    path = new_path()
    states, _ = write_journal(path, operations)
    content = bytearray(path.read_bytes())
    position = data.draw(st.integers(0, len(content) - 1), label="byte")
    last_durable_line = content.rfind(b"durable")
    content[position] ^= 1 << data.draw(st.integers(0, 7), label="bit")
    path.write_bytes(content)
    if position < last_durable_line:
        with pytest.raises(DirectoryDamaged, match="log is damaged at byte [0-9]+; restore it"):
            read_journal(path)
        assert path.read_bytes() == content, "what is damaged is left as it is"
    else:
        empty: State = ({}, [], 0)
        assert read_journal(path) in [empty, *states]


def test_damaged_line_feed_before_the_last_durable_line_is_noticed(new_path: PathFactory) -> None:
    """The damage joins two lines.  A reader that missed the "durable" would see a torn tail."""
    path = new_path()
    write_journal(path, [("handled", 0, "out")])
    content = path.read_bytes()
    assert content.count(b"\ndurable") == 1
    path.write_bytes(content.replace(b"\ndurable", b"\x0bdurable"))
    with pytest.raises(DirectoryDamaged, match="log is damaged at byte 0; restore it"):
        read_journal(path)


@given(st.integers(1, 4), st.binary(max_size=60))
def test_journal_can_be_appended_to_after_crash(
    new_path: PathFactory, crashes: int, rubbish: bytes
) -> None:
    path = new_path()
    journal = Journal(path)
    journal.commit_calls(1, 10)
    journal.close()
    for number in range(crashes):
        with open(path, "ab") as file:
            file.write(rubbish)
        journal = Journal(path)
        assert [outcome.sequence for outcome in journal.handled] == list(range(number))
        journal.add_handled(number, "out", 10)
        journal.sync()
        journal.close()
    assert [outcome.sequence for outcome in read_journal(path)[1]] == list(range(crashes))


def test_journal_format_is_stable(new_path: PathFactory) -> None:
    path = new_path()
    journal = Journal(path)
    journal.commit_calls(1, 3)
    journal.add_handled(2, "out", 5)
    journal.add_handled(0, "error", 5)
    journal.sync()
    journal.forget([2, 0])
    journal.close()
    lines = ["calls 1 3", "durable 19", "handled 2 out 5", "handled 0 error 5"]
    lines += ["durable 91", "forget 0", "forget 2"]
    assert path.read_bytes() == b"".join(with_crc(line.encode()) for line in lines)


def test_unknown_journal_entry_is_damage(new_path: PathFactory) -> None:
    path = new_path()
    for text in (b"postponed 17", b"handled 17 half 3", b"handled 17 out -1"):
        path.write_bytes(with_crc(text))
        with pytest.raises(DirectoryDamaged, match="is damaged"):
            Journal(path)


def test_journal_records_call_count_of_handler(new_path: PathFactory) -> None:
    """A ``HandledOutcome`` is (job, kind, number of calls that its handler made, first of them)."""
    journal = Journal(new_path())
    journal.commit_calls(1, 2)
    journal.add_handled(0, "out", 5)
    journal.add_handled(1, "error", 5)
    assert list(journal.handled) == [
        HandledOutcome(0, "out", 3, 2),
        HandledOutcome(1, "error", 0, 5),
    ]
    assert journal.call_count == 5
    journal.forget([1, 7])
    assert list(journal.handled) == [HandledOutcome(0, "out", 3, 2)]
    journal.close()


def test_long_journal_is_read_in_chunks(
    new_path: PathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = new_path()
    journal = Journal(path)
    journal.commit_calls(1, 50)
    for number in range(50):
        journal.add_handled(number, "out", 50)
    journal.sync()
    journal.close()
    monkeypatch.setattr("pyboinc.jobs.jobdir.journal._CHUNK_BYTES", 7)
    assert [outcome.sequence for outcome in read_journal(path)[1]] == list(range(50))


def test_many_jobs_are_forgotten_in_one_pass(
    new_path: PathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Loading the journal must not copy the list of outcomes once for each "forget" line."""
    path = new_path()
    journal = Journal(path)
    journal.commit_calls(1, 100)
    for number in range(100):
        journal.add_handled(number, "out", 100)
    journal.forget(range(0, 100, 2))
    journal.add_handled(4, "out", 100)
    journal.sync()
    journal.close()
    passes: list[int] = []
    real_forget = HandledLog.forget

    def counting_forget(self: HandledLog, sequences: Collection[int]) -> None:
        passes.append(len(sequences))
        real_forget(self, sequences)

    monkeypatch.setattr(HandledLog, "forget", counting_forget)
    _, handled, _ = read_journal(path)
    assert [outcome.sequence for outcome in handled] == [*range(1, 100, 2), 4]
    assert passes == [50]


def test_spool_and_journal_can_be_read_while_written(new_path: PathFactory) -> None:
    path = new_path()
    spool_path = new_path()
    journal = Journal(path)
    spool = Spool(spool_path)
    spool.append("app_slave.py", "ab" * 32, 1, {}, b"data")
    spool.append("app_slave.py", "ab" * 32, 1, {}, b"not committed")
    spool.sync()
    journal.commit_calls(1, 1)
    journal_reader = Journal(path, read_only=True)
    spool_reader = Spool(spool_path, read_only=True)
    spool_reader.load(journal_reader.call_count)
    assert spool_reader.data(spool_reader.call(0)) == b"data"
    assert len(spool_reader) == 1
    spool.load(2)
    for log in (journal, spool, journal_reader, spool_reader):
        log.close()


def test_checksum_is_standard_crc32() -> None:
    assert checksum(b"") == "00000000"
    assert checksum(b"123456789") == "cbf43926"
    assert checksum(b"\n") == "32d70693"
