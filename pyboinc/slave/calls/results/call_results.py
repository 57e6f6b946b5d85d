"""Collects the results of an ``Executor``'s calls on a host, as a job's output.

The server must be able to read the output without the user's classes.  If the results contain
instances of such classes, the whole list is therefore replaced with the bytes that the codec
encodes it to.  Likewise, if an exception's arguments or attributes contain such instances, both are
encoded together, in place of the arguments.

What the codec refuses is pickled, if the user trusts this host.  Otherwise its call fails.
"""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Container
from contextlib import suppress
from copy import deepcopy
from io import BytesIO
from types import FrameType, SimpleNamespace, TracebackType
from typing import Any, Dict, Sequence, Tuple

from pyboinc import codec, slave
from pyboinc.codec.class_checks import PLAIN_TYPES, imported_attribute
from pyboinc.errors import EncodeError
from pyboinc.slave import portable_paths
from pyboinc.slave.call_format import join_pickles, results_budget
from pyboinc.slave.calls.callers import is_in_this_package
from pyboinc.slave.calls.script import ImportedProgram, may_follow_from_skipped, skipped_statements
from pyboinc.slave.remedies import remedy

EncodedException = Tuple[str, str, Any, Dict[str, Any], str]
"""An exception's module, class name, arguments, attributes and formatted traceback."""

# A budget holds the codec's limits on a value: its bytes, its pickle opcodes, and its number of
# objects if each shared one is counted whenever it occurs ("unfolded").
ANY_SIZE = codec.Budget(bytes=sys.maxsize, opcodes=1 << 31, unfolded=1 << 31)
_ANY_BYTES = results_budget(sys.maxsize)  # the usual limits, except the one on bytes

_BYTES_PER_PICKLE = 16  # for its index and its length

_MAX_ARRAY_BYTES = 32_000_000
"""A job ends once its results have this much, because encoding needs three times the memory."""


class _ObjectRegistry(slave.ModuleRegistry):
    """A codec registry that allows the user's classes, and encodes the job's paths portably."""

    def __init__(self, program: ImportedProgram, installed: Sequence[type]) -> None:
        super().__init__(program.module_names, installed)
        self._program = program

    def persistent_id(self, item: Any) -> str | None:
        return self._program.encode_path(item)

    def persistent_load(self, name: str) -> Any:
        return portable_paths.decode_path(name, self._program.directory)


class CallResults:
    """Collects the results and exceptions of a job's calls.

    Results may contain the classes of the user's *program*, and the *installed* classes, which come
    from installed packages.  *max_output* is the size limit of the job's output, in bytes.
    """

    def __init__(
        self, program: ImportedProgram, installed: Sequence[type], max_output: int
    ) -> None:
        self._program = program
        self._max_output = max_output
        requirements = program.manifest.get("needs", {})  # the settings that it was packed with
        self._may_pickle = bool(requirements.get("trusts_results"))
        self._is_private_host = bool(requirements.get("are_hosts_private"))
        self._budget = results_budget(max_output)
        self._object_registry = _ObjectRegistry(program, installed)
        # Only plain data can be encoded with this registry.  It has no classes, and it rejects the
        # job's paths because it has a `persistent_id` for them but no `persistent_load`.
        self._plain_registry = codec.Registry({})
        self._plain_registry.persistent_id = program.encode_path
        self._results: list[Any] = []
        self._exceptions: dict[int, EncodedException] = {}
        self._pickles: dict[int, bytes] = {}
        self._array_bytes = 0
        self._encoded_bytes = 0

    def add_result(self, result: Any) -> None:
        """Add the next call's *result*, or an exception in its place if it is too large."""
        size = _array_bytes_in(result)
        if size > self._max_output:
            self.add_exception(self._too_large_error(size))
            return
        self._array_bytes += size
        self._results.append(result if self._is_full else _copy_of(result))

    @property
    def _is_full(self) -> bool:
        """Whether the results are so large that no further call will run."""
        return self._array_bytes > min(_MAX_ARRAY_BYTES, self._max_output // 2)

    def add_exception(self, error: BaseException) -> None:
        index = len(self._results)
        self._exceptions[index] = self._encode_exception(error)
        self._results.append(None)
        if self._may_pickle and (data := self._pickle_omitted_parts(error)):
            self._pickles[index] = data

    def save(self, first: int) -> bytes:
        """Encode the results and exceptions from the call *first* on, for :meth:`restore`."""
        self._replace_unsendable_results(first)
        exceptions = {index: error for index, error in self._exceptions.items() if index >= first}
        pickles = {index: data for index, data in self._pickles.items() if index >= first}
        saved = self._results[first:], exceptions, pickles
        return codec.encode(saved, "the results", self._object_registry, ANY_SIZE)

    def restore(self, data: bytes) -> int:
        """Add the calls that :meth:`save` has encoded, and return their number."""
        results, exceptions, pickles = self._object_registry.decode(data, ANY_SIZE)
        self._results += results
        self._exceptions.update(exceptions)
        self._pickles.update(pickles)
        self._array_bytes += sum(map(_array_bytes_in, results))
        return len(results)

    def describe_exceptions(self, skipped: Container[int] = ()) -> list[str]:
        """Return each exception's class and plain-text message, except for the *skipped* calls."""
        descriptions = []
        for index, (_, name, arguments, _, _) in self._exceptions.items():
            if index in skipped:
                continue
            texts = [item for item in arguments if isinstance(item, str)]
            descriptions.append(": ".join([name, *texts[:1]]))
        return descriptions

    def may_outgrow(self) -> bool:
        """Return whether twice as many results might not fit into the output.

        To save time, the results are encoded only after 1, 2, 4, 8, ... calls.
        """
        count = len(self._results)
        is_power_of_two = count & (count - 1) == 0
        if self._is_full or not is_power_of_two:
            return self._is_full
        if self._fits_twice():
            return False
        self._replace_unsendable_results()
        return not self._fits_twice()

    def _fits_twice(self) -> bool:
        """Whether the results so far take at most half of the output's limits."""
        half = codec.Budget(bytes=self._max_output // 2, opcodes=codec.DEFAULT.opcodes // 2)
        return bool(codec.try_encode((self._results, self._pickles), self._object_registry, half))

    def output(self) -> tuple[Any, dict[int, EncodedException]]:
        """Return the job's output.  A result that cannot be sent becomes an ``EncodeError``."""
        try:
            results = self._encode_results()
        except EncodeError:
            results = None
        if results is None or self._encoded_bytes > self._max_output:
            self._replace_unsendable_results()
            results = self._encode_results()
        return join_pickles(results, self._pickles), self._exceptions

    def size_of_output(self) -> int:
        """Return the number of bytes that the last :meth:`output` takes."""
        exceptions = codec.encode(self._exceptions, "the exceptions", codec.Registry({}), ANY_SIZE)
        pickled_bytes = sum(len(data) + _BYTES_PER_PICKLE for data in self._pickles.values())
        return self._encoded_bytes + len(exceptions) + pickled_bytes

    def _encode_results(self) -> list[Any] | bytes:
        """Return the results as they are if they are plain data, and otherwise encoded."""
        results = self._results
        plain_budget = codec.Budget(bytes=self._budget.bytes)
        plain = codec.try_encode(results, self._plain_registry, plain_budget)
        data = plain or codec.encode(
            results, "the results", self._object_registry, self._budget, in_order=True
        )
        self._encoded_bytes = len(data)
        return results if plain else data

    def _replace_unsendable_results(self, first: int = 0) -> None:
        """Replace each result that the codec refuses with its pickle, or with an exception."""
        for index, result in enumerate(self._results[first:], first):
            try:
                if data := self._pickle_if_needed(result):
                    self._results[index] = None
                    self._pickles[index] = data
            except EncodeError as error:
                self._results[index] = None
                self._exceptions[index] = self._encode_exception(error)

    def _pickle_if_needed(self, result: Any) -> bytes | None:
        """Pickle *result* unless the codec can send it; raise ``EncodeError`` if neither can."""
        registry = self._object_registry
        if data := codec.try_encode(result, registry, self._budget):
            self._check_size(data)
            return None

        # If only its size is the problem, say so.
        self._check_size(codec.try_encode(result, registry, _ANY_BYTES) or b"")

        pickled = self._try_pickle(result)
        if pickled and self._may_pickle:
            self._check_size(pickled)
            return pickled
        self._refuse(result, can_be_pickled=pickled is not None)
        return None

    def _refuse(self, result: Any, can_be_pickled: bool) -> None:
        """Raise the ``EncodeError`` that explains why *result* cannot be sent."""
        from pyboinc.slave.calls.results.result_refusals import unsendable  # slow to import

        registry = self._object_registry
        would_trust_help = can_be_pickled and self._is_private_host
        if error := unsendable(self._label, result, registry, self._budget, would_trust_help):
            raise error
        codec.encode(result, self._label, registry, self._budget)  # names the exceeded limit

    @property
    def _label(self) -> str:
        return f"the result of {self._program.manifest['name']}()"

    def _check_size(self, data: bytes) -> None:
        if len(data) > self._max_output:
            raise self._too_large_error(len(data))

    def _too_large_error(self, size: int) -> EncodeError:
        return EncodeError(
            f"{self._label} has {size:,} bytes, and the limit is {self._max_output:,}; "
            f'give the pool max_output="{2 * size // 10**6 + 1}MB"'
        )

    def _try_pickle(self, value: Any) -> bytes | None:
        file = BytesIO()
        pickler: Any = pickle.Pickler(file, codec.PROTOCOL)
        pickler.persistent_id = self._program.encode_path
        try:
            pickler.dump(value)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001  # user code may raise anything
            return None
        return file.getvalue()

    def _pickle_omitted_parts(self, error: BaseException) -> bytes | None:
        """Pickle the attributes that :meth:`_encode_exception` leaves out, if there is room."""
        parts = {
            name: value
            for name, value in {"args": error.args, **vars(error)}.items()
            if not _can_encode(value, self._object_registry) and self._try_pickle(value)
        }
        data = self._try_pickle(parts) if parts else None
        return data if data and len(data) < self._max_output // 2 else None

    def _encode_exception(self, error: BaseException) -> EncodedException:
        """Encode *error* so that it can be raised again; parts that cannot be sent are left out."""
        traceback = _format_traceback(error, self._program)
        args = self._arguments_of(error)
        if not _can_encode(args, self._object_registry):
            args = (str(error),)
        attributes = {
            name: value
            for name, value in vars(error).items()
            if _can_encode(value, self._object_registry)
        }
        cls = type(error)
        if _can_encode((args, attributes), self._plain_registry):
            return cls.__module__, cls.__qualname__, args, attributes, traceback
        data = codec.encode(
            (args, attributes), "the exception", self._object_registry, in_order=True
        )
        return cls.__module__, cls.__qualname__, data, {}, traceback

    def _arguments_of(self, error: Any) -> tuple[Any, ...]:
        """Return the arguments from which the submitting program rebuilds *error*."""
        group_class = imported_attribute("builtins", "BaseExceptionGroup")  # since Python 3.11
        if group_class is not None and isinstance(error, group_class):
            return (error.message, *map(self._encode_exception, error.exceptions))
        if isinstance(error, OSError):  # its `args` omit the file name
            arguments_with_file_name = OSError.__reduce__(error)[1]
            return tuple(arguments_with_file_name)
        return tuple(error.args)


def _can_encode(value: Any, registry: codec.Registry) -> bool:
    return codec.try_encode(value, registry) is not None


def _array_bytes_in(result: Any) -> int:
    """Return a lower bound for the size of *result*, without copying its arrays."""
    if type(result) in PLAIN_TYPES:
        return len(result) if isinstance(result, (str, bytes)) else 0
    sizes = []

    # Pickle passes each array's buffer to `measure`, and the rest to a file that discards it.
    def measure(buffer: Any) -> None:
        sizes.append(memoryview(buffer).nbytes)

    with suppress(Exception):  # user code may raise anything; encoding reports it
        pickle.dump(result, SimpleNamespace(write=len), protocol=5, buffer_callback=measure)
    return sum(sizes)


def _copy_of(result: Any) -> Any:
    """Copy *result*, because a later call could change it, for example a shared buffer."""
    cls = type(result)
    if cls in (list, tuple) and PLAIN_TYPES.issuperset(map(type, result)):
        return cls(result)  # about 100 times faster than deepcopy
    try:
        return deepcopy(result)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001  # user code may raise anything; encoding will likely fail too
        return result


def without_runner_frames(trace: TracebackType | None) -> TracebackType | None:
    """Skip the frames of this package, so that *trace* begins in the user's function."""
    while trace is not None and _is_of_runner(trace.tb_frame):
        trace = trace.tb_next
    return trace


def _is_of_runner(frame: FrameType) -> bool:
    # The observers raise their errors from context managers.
    return is_in_this_package(frame) or frame.f_globals.get("__name__") == "contextlib"


def _format_traceback(error: BaseException, program: ImportedProgram) -> str:
    """Return the traceback of *error* without our frames and long paths, followed by any advice."""
    from traceback import format_exception

    trace = None if isinstance(error, EncodeError) else without_runner_frames(error.__traceback__)
    text = "".join(format_exception(type(error), error, trace))
    text = program.paths.make_relative(text)
    advice = remedy(error, program.directory, os.getcwd(), from_executor=True)
    if may_follow_from_skipped(error):
        advice = "these lines failed on its host: " + "; ".join(skipped_statements)
    return f"{text.rstrip()} ({advice})\n" if advice else text
