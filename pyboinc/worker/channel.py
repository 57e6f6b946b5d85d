"""A socket that carries messages between two of PyBOINC's own processes on one computer."""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Sequence
from typing import Any

from pyboinc.worker.framing import Receiver, pack


class Channel:
    """One end of a socket between two processes; nobody else reads or writes there."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._receiver = Receiver()

    def fileno(self) -> int:
        """Return the descriptor that is readable when something has come; -1 when closed."""
        return self._socket.fileno()

    def send(self, *messages: object, descriptors: Sequence[int] = ()) -> None:
        """Send *messages* at once, and copies of *descriptors*.

        If either end is closed they are lost, without an error; :meth:`receive` tells of that.
        """
        if self.fileno() < 0:
            return
        data = b"".join(map(pack, messages))
        try:
            if descriptors:
                data = data[socket.send_fds(self._socket, [data], descriptors) :]
            self._socket.sendall(data)
        except (BrokenPipeError, ConnectionResetError):
            pass

    def wait(self, seconds: float) -> bool:
        """Wait until something has come, but at most *seconds*; return whether it has."""
        poller = select.poll()  # not select(): a program may have a thousand files open
        poller.register(self, select.POLLIN)
        return bool(poller.poll(seconds * 1000))

    def has_ended(self) -> bool:
        """Return whether the other end is closed; its last messages may still wait here."""
        poller = select.poll()
        poller.register(self, 0)
        return any(event & select.POLLHUP for _, event in poller.poll(0))

    def receive(self) -> list[Any] | None:
        """Return the messages that have come, without waiting; None if the other end is closed."""
        try:
            data = self._socket.recv(1 << 16, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return []
        except ConnectionResetError:
            return None
        return self._receiver.unpack(data) if data else None

    def wait_for_message(self) -> Any:
        """Wait for one message and return it; None if the other end is closed."""
        message, _ = self.wait_for_message_with(0)
        return message

    def wait_for_message_with(self, max_descriptors: int) -> tuple[Any, list[int]]:
        """Wait for a message; return it, and the file descriptors that were sent with it."""
        descriptors: list[int] = []
        messages: list[Any] = []
        while not messages:
            missing = self._receiver.missing  # what comes after the message is for receive()
            try:
                data, received_fds, _, _ = socket.recv_fds(self._socket, missing, max_descriptors)
            except ConnectionResetError:
                data, received_fds = b"", []
            if not data:
                return None, descriptors
            descriptors += received_fds
            messages = self._receiver.unpack(data)
        return messages[0], descriptors

    def close(self) -> None:
        """Close this end, but not the copies that other processes have of it."""
        self._socket.close()

    def end(self) -> None:
        """End the conversation, even if other processes have copies of this end, and close it."""
        try:
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass  # the other end has gone, or this one is closed already
        self._socket.close()


def open_channel() -> tuple[Channel, socket.socket]:
    """Return a new channel and its other end, which a new process is to get as its stdin."""
    own_end, other_end = socket.socketpair()
    return Channel(own_end), other_end


def channel_to_parent() -> Channel:
    """Return the channel that this process was given as its standard input.

    From then on standard input is empty, and what the user's code prints goes to stderr.
    """
    channel = Channel(socket.socket(fileno=os.dup(0)))
    empty_input = os.open(os.devnull, os.O_RDONLY)
    os.dup2(empty_input, 0)
    os.close(empty_input)
    os.dup2(2, 1)
    return channel
