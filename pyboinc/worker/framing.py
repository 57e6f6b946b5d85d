"""The wire format of messages between PyBOINC's own processes: a length, then marshalled data.

``marshal`` is Python's fastest serialiser for plain values, but it trusts its input.  Data from
other computers goes through :mod:`pyboinc.codec` instead.
"""

from __future__ import annotations

import marshal

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from typing import Any

_MARSHAL_FORMAT = 4  # fixed, because the two ends may run different Python versions
_HEADER_BYTES = 4


def pack(message: Any) -> bytes:
    """Return *message* as bytes to send."""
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
        """Return where the next message ends, or where its header ends if that is incomplete."""
        if len(self._buffer) < _HEADER_BYTES:
            return _HEADER_BYTES
        return _HEADER_BYTES + int.from_bytes(self._buffer[:_HEADER_BYTES], "little")
