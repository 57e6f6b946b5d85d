"""Pickles the arguments and results of jobs that run on this computer.

Functions that can't be looked up by name are pickled by value.  A job's output is *sealed*: signed
with the job directory's secret key (HMAC), so that data from other programs is never unpickled.
"""

from __future__ import annotations

import hmac
import io
import marshal
import os
import pickle
import secrets
import sys
import types
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

from pyboinc import disk
from pyboinc.app.shown_values import PICKLE_MARK, SEAL_BYTES
from pyboinc.codec.class_checks import imported_attribute
from pyboinc.errors import RejectedResult

_PROTOCOL = 5

_KEY_FILE = "key"
"""The file in ``.pyboinc`` that holds the secret key."""

_LARGE_ARRAY_BYTES = 1 << 14
"""Larger arrays are saved to separate files, which all calls share."""


def dumps(value: Any) -> bytes:
    """Pickle *value*, including any lambdas and nested functions in it."""
    file = io.BytesIO()
    _Pickler(file, _PROTOCOL).dump(value)
    return file.getvalue()


def add_next_step(error: BaseException, next_step: str) -> None:
    """Append the advice *next_step* to the message of *error*; for other types, add a note."""
    if type(error) in (TypeError, AttributeError, pickle.PicklingError, MemoryError):
        error.args = ("; ".join(filter(None, [str(error), next_step])),)
    else:
        error.add_note(next_step)


def loads(data: bytes) -> Any:
    """Unpickle trusted *data*: made by this process, or verified by :func:`unseal`."""
    return pickle.loads(data)


def make_key(state_folder: Path) -> None:
    """Create the secret key in *state_folder* unless it exists."""
    if not (state_folder / _KEY_FILE).exists():
        disk.publish(state_folder / _KEY_FILE, secrets.token_bytes(32))
        os.chmod(state_folder / _KEY_FILE, 0o600)


def seal(state_folder: str, value: Any) -> bytes:
    """Return a pickle of *value* with a signature, which :func:`unseal` checks."""
    data = dumps(value)
    return PICKLE_MARK + _signature(state_folder, data) + data


def is_sealed(data: bytes) -> bool:
    """Whether *data* starts like the output of :func:`seal`; the signature is not checked."""
    return data.startswith(PICKLE_MARK)


def unseal(state_folder: str, data: bytes) -> Any:
    """Verify and unpickle sealed *data*; raise :class:`RejectedResult` if it is not authentic."""
    actual_seal, pickled = data[:SEAL_BYTES], data[SEAL_BYTES:]
    if not hmac.compare_digest(actual_seal, PICKLE_MARK + _signature(state_folder, pickled)):
        raise RejectedResult("it was not written by a job of this program")
    return loads(pickled)


def _signature(state_folder: str, data: bytes) -> bytes:
    with open(f"{state_folder}/{_KEY_FILE}", "rb") as file:
        return hmac.digest(file.read(), data, "sha256")


class _Pickler(pickle.Pickler):
    """A pickler that stores lambdas and nested functions by value."""

    def reducer_override(self, value: Any) -> Any:
        if is_unnamed_function(value):
            cells = value.__closure__ and [cell.cell_contents for cell in value.__closure__]
            defaults = value.__defaults__, value.__kwdefaults__
            code = marshal.dumps(value.__code__)
            return _rebuild_function, (code, value.__module__, value.__name__, *defaults, cells)
        return NotImplemented


def is_unnamed_function(value: Any) -> bool:
    """Whether *value* is a function that can't be looked up by name, such as a lambda."""
    is_function = type(value) is types.FunctionType
    return is_function and imported_attribute(value.__module__, value.__qualname__) is not value


def _rebuild_function(
    code: bytes, module: str, name: str, defaults: Any, keyword_defaults: Any, cells: Any
) -> Any:
    closure = cells and tuple(map(types.CellType, cells))
    function = types.FunctionType(
        marshal.loads(code), vars(sys.modules[module]), name, defaults, closure
    )
    function.__kwdefaults__ = keyword_defaults
    return function


def save_pickle(data: bytes, folder: str) -> str:
    """Save *data* in *folder* under its hash; return the file's path."""
    path = Path(folder, sha256(data).hexdigest())
    if not path.exists():
        disk.make_directory(path.parent)
        disk.publish(path, data)
    return str(path)


@cache
def load_saved(path: str) -> Any:
    """Load a file written by :func:`save_pickle`, caching the value in this process."""
    with open(path, "rb") as file:
        return pickle.load(file)


def dump_call(call: Any, folder: str) -> bytes:
    """Return a pickle of *call*; its large arrays are saved as files in *folder*."""
    file = io.BytesIO()
    _CallPickler(file, folder).dump(call)
    return file.getvalue()


def load_call(data: bytes) -> Any:
    """Load a pickle made by :func:`dump_call`; each call gets its own copy of every array."""
    return _CallUnpickler(io.BytesIO(data)).load()


class _CallPickler(_Pickler):
    def __init__(self, file: io.BytesIO, folder: str) -> None:
        super().__init__(file, _PROTOCOL)
        self._folder = folder

    def persistent_id(self, value: Any) -> Any:
        is_array = type(value).__name__ == "ndarray" and value.dtype != object
        if is_array and value.nbytes > _LARGE_ARRAY_BYTES:
            return save_pickle(pickle.dumps(value, _PROTOCOL), self._folder)
        return None


class _CallUnpickler(pickle.Unpickler):
    def persistent_load(self, path: str) -> Any:
        with open(path, "rb") as file:
            return pickle.load(file)
