"""A tensor is hashed by its content.  PyTorch is too large to install, so it is imitated."""

from __future__ import annotations

import ctypes

from pyboinc.reuse.keys.stand_ins import content_of


class TypedStorage:
    __module__ = "torch.storage"
    dtype = "uint8"
    device = "cpu"

    def __init__(self, data):
        self._buffer = ctypes.create_string_buffer(data)
        self._untyped_storage = self

    def cpu(self):
        return self

    def nbytes(self):
        return len(self._buffer)

    def data_ptr(self):
        return ctypes.addressof(self._buffer)


def test_storages_are_the_same_if_their_bytes_are():
    first, same, other = map(content_of, [TypedStorage(data) for data in (b"ab", b"ab", b"ac")])
    assert first == same != other
