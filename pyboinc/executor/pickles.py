"""Pickles the calls and the outputs of jobs that run on this computer.

Lambdas and nested functions are pickled by value.  A call's large arrays are saved to files named
by their hash, which all calls share.  A job's output is *sealed*: signed with the job directory's
secret key (HMAC), so that data from anywhere else is never unpickled.
"""

from __future__ import annotations

import hmac
import io
import marshal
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
from pyboinc.reuse.object_keys import closure_of

_PROTOCOL = 5
_KEY_FILE = "key"
_LARGE_ARRAY_BYTES = 1 << 14


def dumps(value: Any, array_directory: str | None = None) -> bytes:
    """Pickle *value*, saving its large arrays as files in *array_directory* if that is given."""
    file = io.BytesIO()
    if array_directory:
        _ArraySavingPickler(file, array_directory).dump(value)
    else:
        _Pickler(file, _PROTOCOL).dump(value)
    return file.getvalue()


def loads(data: bytes) -> Any:
    """Unpickle trusted *data*: made by this program, or verified by :func:`unseal`."""
    return _Unpickler(io.BytesIO(data)).load()


def create_secret_key(state_directory: Path) -> None:
    """Create the secret key in *state_directory* unless it exists; files there are private."""
    if not (state_directory / _KEY_FILE).exists():
        disk.publish(state_directory / _KEY_FILE, secrets.token_bytes(32))


def seal(state_directory: str, value: Any) -> bytes:
    data = dumps(value)
    return PICKLE_MARK + _signature(state_directory, data) + data


def unseal(state_directory: str, data: bytes) -> Any:
    """Verify and unpickle sealed *data*; raise :class:`RejectedResult` if it is not authentic."""
    actual_seal, pickled = data[:SEAL_BYTES], data[SEAL_BYTES:]
    if not hmac.compare_digest(actual_seal, PICKLE_MARK + _signature(state_directory, pickled)):
        raise RejectedResult("it was not written by a job of this program")
    return loads(pickled)


def _signature(state_directory: str, data: bytes) -> bytes:
    with open(f"{state_directory}/{_KEY_FILE}", "rb") as file:
        return hmac.digest(file.read(), data, "sha256")


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        if not is_local_function(value):
            return NotImplemented
        defaults = value.__defaults__, value.__kwdefaults__
        empty_cells = value.__closure__ and [None] * len(value.__closure__)
        code = marshal.dumps(value.__code__)
        arguments = code, value.__module__, value.__name__, *defaults, empty_cells
        # The closure is filled in afterwards, because it may contain the function itself.
        return _rebuild_function, arguments, closure_of(value), None, None, _fill_closure


def is_local_function(value: Any) -> bool:
    """Whether *value* is a function that can't be imported by name, such as a lambda."""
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


def _fill_closure(function: Any, values: dict[str, Any]) -> None:
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        if name in values:
            cell.cell_contents = values[name]
        else:
            del cell.cell_contents


def save_pickle(data: bytes, directory: str) -> str:
    path = Path(directory, sha256(data).hexdigest())
    if not path.exists():
        disk.make_directory(path.parent)
        disk.publish(path, data)
    return str(path)


@cache
def load_saved_pickle(path: str) -> Any:
    return pickle.loads(Path(path).read_bytes())


class _ArraySavingPickler(_Pickler):
    def __init__(self, file: io.BytesIO, directory: str) -> None:
        super().__init__(file, _PROTOCOL)
        self._directory = directory

    def persistent_id(self, value: Any) -> Any:
        is_array = type(value).__name__ == "ndarray" and value.dtype != object
        if is_array and value.nbytes > _LARGE_ARRAY_BYTES:
            return save_pickle(pickle.dumps(value, _PROTOCOL), self._directory)
        return None


_MOVED_MODULES = {
    "pyboinc.worker.own_files": "pyboinc.executor.private_files.own_files",
    "pyboinc.worker.inherited_files": "pyboinc.executor.inherited_files",
}
"""Where the classes are now that the stored results of earlier releases name."""


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        return super().find_class(_MOVED_MODULES.get(module, module), name)

    def persistent_load(self, path: str) -> Any:
        with open(path, "rb") as file:  # not cached: each call gets its own copy of an array
            return pickle.load(file)
