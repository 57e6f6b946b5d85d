"""Defines the format of messages between PyBOINC's own processes: a length, then the data.

The data is serialised with ``marshal``, which is Python's fastest serialiser for plain values, but
is unsafe for hostile data.  Data from other computers goes through :mod:`pyboinc.codec` instead.
"""

from __future__ import annotations

import marshal
import os
import select

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from typing import Any

_MARSHAL_FORMAT = 4  # fixed, because the two ends may run different Python versions
_HEADER_BYTES = 4


def pack(message: Any) -> bytes:
    data = marshal.dumps(message, _MARSHAL_FORMAT)
    return len(data).to_bytes(_HEADER_BYTES, "little") + data


class Receiver:
    """Reassembles messages from a stream of bytes."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    @property
    def missing(self) -> int:
        """The minimum number of bytes still needed to complete the next message."""
        return self._message_end() - len(self._buffer)

    def unpack(self, data: bytes) -> list[Any]:
        """Buffer *data*, and return the messages that are now complete."""
        self._buffer += data
        messages = []
        while (end := self._message_end()) <= len(self._buffer):
            messages.append(marshal.loads(self._buffer[_HEADER_BYTES:end]))
            del self._buffer[:end]
        return messages

    def _message_end(self) -> int:
        if len(self._buffer) < _HEADER_BYTES:
            return _HEADER_BYTES
        return _HEADER_BYTES + int.from_bytes(self._buffer[:_HEADER_BYTES], "little")


class NonBlockingConnection:
    """A socket on which sending never blocks, so two processes that both send can't deadlock.

    It registers *descriptor* with *poller*.  Call :meth:`exchange` whenever the poller reports that
    descriptor.
    """

    def __init__(self, descriptor: int, poller: select.poll) -> None:
        self.descriptor = descriptor
        self.is_closed = False
        self._poller = poller
        self._receiver = Receiver()
        self._unsent = b""
        os.set_blocking(descriptor, False)
        poller.register(descriptor, select.POLLIN)

    def send(self, message: Any) -> None:
        """Send as much of *message* as fits now, and buffer the rest."""
        self._unsent += pack(message)
        self._flush()

    def exchange(self) -> list[Any]:
        """Send buffered data, and return the messages that have arrived."""
        if self._unsent:
            self._flush()
        try:
            data = os.read(self.descriptor, 1 << 16)
        except BlockingIOError:
            return []
        except ConnectionResetError:
            data = b""
        self.is_closed |= not data
        return self._receiver.unpack(data)

    def _flush(self) -> None:
        try:
            self._unsent = self._unsent[os.write(self.descriptor, self._unsent) :]
        except BlockingIOError:
            pass
        except BrokenPipeError, ConnectionResetError:
            self.is_closed = True
        when_writable = select.POLLOUT if self._unsent else 0
        self._poller.modify(self.descriptor, select.POLLIN | when_writable)
