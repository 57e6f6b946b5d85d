"""Tests the messages between PyBOINC's own processes, however the stream is fragmented."""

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


@given(
    st.lists(st.lists(FIELDS, max_size=4).map(tuple), max_size=5),
    st.lists(st.integers(1, 40), max_size=30),
)
def test_fragmented_messages_are_reassembled_in_order(
    messages: list[tuple[object, ...]], cuts: list[int]
) -> None:
    data = b"".join(pack(message) for message in messages)  # type: ignore[arg-type]  # any fields
    receiver = Receiver()
    received = []
    for cut in [*cuts, len(data)]:
        received += receiver.unpack(data[:cut])
        data = data[cut:]
    assert received == messages


def test_long_message_is_not_copied_per_fragment() -> None:
    """Copying the buffer for each fragment would make this test extremely slow."""
    data = pack((b"x" * 50_000_000,))
    receiver = Receiver()
    received = []
    for start in range(0, len(data), 1 << 16):
        received += receiver.unpack(data[start : start + (1 << 16)])
    assert [len(message[0]) for message in received] == [50_000_000]


def test_channel_passes_messages_descriptors_and_eof() -> None:
    channel, peer_socket = open_channel()
    peer = Channel(peer_socket)
    assert peer.receive() == [], "it does not wait"
    # Nobody reads during the send, and a socket on macOS holds only 8 KB by default.
    channel._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
    peer_socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
    channel.send("a" * 30_000, [1])
    assert [peer.wait_for_message(), peer.wait_for_message()] == ["a" * 30_000, [1]]
    reader, writer = os.pipe()
    channel.send("a pipe", descriptors=[writer])
    message, (copy,) = peer.wait_for_message_with(1)
    os.write(copy, message.encode())
    assert os.read(reader, 100) == b"a pipe"
    for descriptor in (reader, writer, copy):
        os.close(descriptor)
    channel.send("last words")
    channel.end()
    assert (peer.receive(), peer.receive(), peer.wait_for_message()) == (
        ["last words"],
        None,
        None,
    )
    peer.send("nobody hears it")
    peer.close()
    peer.send("nor this")
    assert peer.fileno() == -1


def test_wait_works_with_many_open_files() -> None:
    """select() cannot wait for a descriptor above 1023.

    A master gets such descriptors if it has many files open, for example as ``numpy.memmap``.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard <= 1500:
        pytest.skip("this user may not open so many files")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 1500), hard))
    try:
        channel, peer_socket = open_channel()
        with peer_socket:
            peer = Channel(
                socket.socket(fileno=fcntl.fcntl(peer_socket, fcntl.F_DUPFD_CLOEXEC, 1400))
            )
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert not peer.wait(0.0)
    channel.send("come")
    assert peer.wait(60.0) and peer.receive() == ["come"]
    channel.close()
    assert peer.wait(60.0) and peer.receive() is None
    peer.close()
