"""Messages between our own processes come whole, however they are cut."""

from __future__ import annotations

import fcntl
import os
import resource
import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyboinc.worker.channel import Channel, open_channel
from pyboinc.worker.framing import Receiver, pack

FIELDS = st.one_of(st.text(), st.binary(max_size=300), st.integers(), st.none(), st.booleans())


@pytest.mark.slow
@given(
    st.lists(st.lists(FIELDS, max_size=4).map(tuple), max_size=5),
    st.lists(st.integers(1, 40), max_size=30),
)
def test_fragmented_messages_are_reassembled_in_order(
    messages: list[tuple[object, ...]], cuts: list[int]
) -> None:
    """Channels: any messages, cut anywhere, arrive whole and in order."""
    data = b"".join(pack(message) for message in messages)  # type: ignore[arg-type]  # any fields
    receiver = Receiver()
    received = []
    for cut in [*cuts, len(data)]:
        received += receiver.unpack(data[:cut])
        data = data[cut:]
    assert received == messages


@pytest.mark.slow
def test_long_message_is_not_copied_per_fragment() -> None:
    """Channels: a message of many megabytes is not copied with each of its pieces."""
    data = pack((b"x" * 50_000_000,))
    receiver = Receiver()
    received = []
    for start in range(0, len(data), 1 << 16):
        received += receiver.unpack(data[start : start + (1 << 16)])
    assert [len(message[0]) for message in received] == [50_000_000]


def test_channel_passes_messages_descriptors_and_eof() -> None:
    """Channels: messages longer than a packet, two at once, descriptors, and who has gone."""
    one, end = open_channel()
    other = Channel(end)
    assert other.receive() == [], "it does not wait"
    one.send("a" * 30_000, [1])
    assert [other.wait_for_message(), other.wait_for_message()] == ["a" * 30_000, [1]]
    reader, writer = os.pipe()
    one.send("a pipe", descriptors=[writer])
    message, (copy,) = other.wait_for_message_with(1)
    os.write(copy, message.encode())
    assert os.read(reader, 100) == b"a pipe"
    for descriptor in (reader, writer, copy):
        os.close(descriptor)
    one.send("last words")
    one.end()
    assert (other.receive(), other.receive(), other.wait_for_message()) == (
        ["last words"],
        None,
        None,
    )
    other.send("nobody hears it")
    other.close()
    other.send("nor this")
    assert other.fileno() == -1


def test_wait_works_with_many_open_files() -> None:
    """Channels: a master may have more files open than select() can wait for, such as memmaps."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard <= 1500:
        pytest.skip("this user may not open so many files")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 1500), hard))
    try:
        one, end = open_channel()
        with end:
            other = Channel(socket.socket(fileno=fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 1400)))
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert not other.wait(0.0)
    one.send("come")
    assert other.wait(60.0) and other.receive() == ["come"]
    one.close()
    assert other.wait(60.0) and other.receive() is None
    other.close()
