"""Runs the function calls that an ``Executor`` packed into one job, on a volunteer's computer.

The job's input holds each call's *key* (a hash that identifies it), the calls, and *attachments*:
files and large values that the calls refer to.  Large values shared by many calls are in the
signed *archive* instead, together with the user's code.

The output holds a list of results, and the exceptions by call index.  If the output fills up, the
job stops early, and the *master* (the submitting program) puts the remaining calls into new jobs.
Results that contain objects are encoded separately, so that a validator can read the output
without the user's classes.
"""

from __future__ import annotations

import operator
import os
import sys

from pyboinc import codec, slave
from pyboinc.codec.class_checks import imported_attribute
from pyboinc.codec.load_context import Refusal
from pyboinc.errors import EncodeError, RejectedResult, SlaveError
from pyboinc.in_slave import IN_SLOT
from pyboinc.slave.files import read_bytes, write_atomically
from pyboinc.slave.files_left import files_in, report_new_files
from pyboinc.slave.remedies import remedy

from . import DEFINITIONS_FILE, PLAIN_TYPES, SHARED_VALUES_DIRECTORY, VARIABLES_FILE, portable_paths
from .by_value import SIGNED_BUDGET
from .random_streams import generators_in, seed_for_call
from .script import (
    VariableReader,
    import_program,
    skipped_lines,
)

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from types import TracebackType
    from typing import Any, Union

    from .random_streams import Streams

    #: a tuple of plain arguments, or a fully encoded call
    Call = Union[tuple[Any, ...], bytes]
    #: (module, qualified name, arguments, attributes, traceback); if the arguments or attributes
    #: contain objects, both are encoded together as bytes in the place of the arguments
    EncodedException = tuple[str, str, Union[tuple[Any, ...], bytes], dict[str, Any], str]

_HOST_ERRORS = (ImportError, MemoryError)
"""Errors that are the host's fault: they fail the job, so that another host retries it."""

CALLS_BUDGET = codec.Budget(opcodes=1 << 24, integer=1 << 20)
"""Decoding limits for calls and results, which allow a million items or digits."""

KEY_BYTES = 16

FILE_PREFIX = "file "
"""The name prefix of attachments that are files."""


class NamedClass:
    """A placeholder for an argument that is a class, such as ``int``."""

    def __init__(self, name: str) -> None:
        self.name = name


class EncodedNamespace:
    """A placeholder for an argument that is a ``types.SimpleNamespace``."""

    def __init__(self, value: dict[str, Any]) -> None:
        self.value = value


def replace_items(value: Any, replace: Callable[[Any], Any]) -> Any:
    """Apply *replace* to each leaf of the nested lists, tuples and dictionaries in *value*.

    A container in which nothing changes is returned itself, not copied.
    """
    cls = type(value)
    if cls not in (list, tuple, dict):
        return replace(value)
    items = list(value.values() if cls is dict else value)
    new_items = [replace_items(item, replace) for item in items]
    if all(map(operator.is_, new_items, items)):
        return value
    return dict(zip(value, new_items)) if cls is dict else cls(new_items)


class CallClasses(slave.ModuleRegistry):
    """The codec registry for calls and their results.

    It allows the classes of the user's *modules*, the classes in *installed* (from packages) and,
    for calls only, the archive's *definitions*: functions and classes by name.  Paths are encoded
    relative to *program_folder*, the copy of the user's job directory inside *job_folder*.
    """

    def __init__(
        self,
        modules: Iterable[str],
        installed: Sequence[type] = (),
        definitions: Mapping[str, Any] | None = None,
        program_folder: str = "",
        job_folder: str = "",
    ):
        is_signed = definitions is not None  # results are untrusted and may not run __setstate__
        super().__init__({*modules, "__main__"}, is_signed)
        self._installed = installed
        self._classes = {(cls.__module__, cls.__qualname__): cls for cls in installed}
        self._trusted = tuple(installed) if is_signed else ()
        self._definitions = definitions or {}
        self.program_folder, self._job_folder = program_folder, job_folder
        self.shared_values_folder = ""
        self.attachments: Mapping[str, bytes] = {}
        for name, definition in self._definitions.items():
            module, colon, qualified_name = name.partition(":")
            if colon and not isinstance(definition, type):
                self.add_function(module, qualified_name, definition)

    def persistent_load(self, name: str) -> Any:
        """Return the definition, path or large value that a call refers to as *name*.

        A large value is decoded afresh each time, because a call may modify it.
        """
        if name in self._definitions:
            return self._definitions[name]
        if portable_paths.is_encoded_path(name):
            return portable_paths.decode_path(name, self.program_folder)
        if name in self.attachments:
            return self.decode(self.attachments[name], CALLS_BUDGET)
        folder = self.shared_values_folder
        if not os.path.isdir(folder) or name not in os.listdir(folder):
            raise Refusal("a part of a call that is neither in the input nor in the archive")
        return self.decode(read_bytes(os.path.join(folder, name)), SIGNED_BUDGET)

    def call(self, encoded_call: Call, key: bytes, function: Callable[..., Any]) -> Any:
        """Run one call and return its result.

        *function* is used unless the call includes its own.  *key* seeds its random generators.
        """
        if type(encoded_call) is not bytes:
            return function(*encoded_call)
        call = self.decode(encoded_call, CALLS_BUDGET)
        own_function, has_placeholders, states, args, kwargs = call
        if has_placeholders:
            args, kwargs = replace_items([args, kwargs], self._restore)
        if states:  # of the random generators among the arguments
            for generator, state in zip(generators_in([args, kwargs]), states):
                seed_for_call(generator, state, key)
        return (own_function or function)(*args, **kwargs)

    def _restore(self, value: Any) -> Any:
        """Return the argument that the placeholder *value* stands for, or else *value* itself."""
        if type(value) is EncodedNamespace:
            from types import SimpleNamespace

            return SimpleNamespace(**replace_items(value.value, self._restore))
        return self._definitions[value.name] if type(value) is NamedClass else value

    def for_objects(self) -> CallClasses:
        """Return a registry for results with objects, limited to what the master accepts."""
        registry = CallClasses(self.modules, self._installed, None, self.program_folder)
        registry.persistent_id = self._encode_path
        return registry

    def for_plain_values(self) -> codec.Registry:
        """Return a registry for results without objects.

        It also rejects paths inside the job's folder, which vary between jobs and must be encoded.
        """
        registry = codec.Registry({})
        registry.persistent_id = self._refuse_path
        return registry

    def _encode_path(self, value: Any) -> str | None:
        return portable_paths.encode_path(value, self.program_folder, self._is_in_job_folder)

    def _refuse_path(self, value: Any) -> None:
        if self._encode_path(value):
            raise Refusal("a path of this computer")

    def _is_in_job_folder(self, path: str) -> bool:
        return path.startswith(self._job_folder)


class CallInstance(slave.Instance):
    """Backs ``pyboinc_fraction_done`` and the other slave functions during one call.

    The call has index *number* among the job's *total* calls, and its progress is scaled to match.
    Checkpoints are disabled in a job with several calls, as one call would load another's state.
    """

    def __init__(
        self, job: Any, number: int, total: int, classes: slave.ModuleRegistry | None = None
    ) -> None:
        super().__init__(job.slot, classes or job.classes)
        self._job, self._number, self._total = job, number, total

    def send_trickle_up(self, text: str) -> None:
        self._job.send_trickle_up(text)

    def get_input(self) -> Any:
        raise SlaveError("a function that an Executor calls has its arguments for an input")

    def return_output(self, output: Any) -> None:
        raise SlaveError("a function that an Executor calls returns its result by `return`")

    def fraction_done(self, fraction: float) -> None:
        if fraction >= 0.0:  # an invalid value is passed on unchanged, for the job to reject
            fraction = (self._number + min(fraction, 1.0)) / self._total
        self._job.fraction_done(fraction)

    def save_checkpoint(self, state: Any) -> None:
        if self._total == 1:
            self._checkpoints().save_checkpoint(state)

    def load_checkpoint(self) -> Any:
        return self._checkpoints().load_checkpoint() if self._total == 1 else None

    def _checkpoints(self) -> slave.Instance:
        return slave.create_instance(self.slot, self.classes, self._job.task)


def split_keys(keys: bytes) -> list[bytes]:
    """Split the concatenated *keys* of a job's input into one key per call."""
    return [keys[start : start + KEY_BYTES] for start in range(0, len(keys), KEY_BYTES)]


def calls_and_attachments(value: Any) -> tuple[Sequence[Call], Mapping[str, bytes]]:
    """Return the calls in *value*, the input of a job, and its attachments by name.

    If all calls have the same number of plain arguments, *value* holds one list per argument.
    """
    return (list(zip(*value)), {}) if type(value) is list else value


def _write_files(attachments: Mapping[str, bytes], program_folder: str, job_folder: str) -> None:
    """Write the file *attachments* to the paths in *job_folder* where the calls expect them."""
    for name, content in attachments.items():
        if not name.startswith(FILE_PREFIX):
            continue
        path = portable_paths.absolute_path(name[len(FILE_PREFIX) :], program_folder)
        if not path.startswith(os.path.join(job_folder, "")):
            raise SlaveError("a file of a call is not in the folder of the job: " + name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        write_atomically(path, content)


def do_calls(
    job: Any, job_input: tuple[bytes, Any], archive: str
) -> tuple[Any, dict[int, EncodedException]]:
    """Run the calls in *job_input*, and return the job's output: (results, exceptions by index).

    *job* is a ``slave.Instance`` from the volunteer's own PyBOINC, which may be years older than
    this code.  *archive* is the folder of the unpacked archive.
    """
    os.environ.setdefault(IN_SLOT, job.slot)
    job_folder = os.path.join(os.path.abspath(job.slot), slave.FILES_DIRECTORY)
    manifest, program_folder = import_program(archive, job_folder)
    reader = VariableReader(program_folder)
    function, initializer = reader.read(read_bytes(os.path.join(archive, VARIABLES_FILE)))
    definitions, installed = reader.read(read_bytes(os.path.join(archive, DEFINITIONS_FILE)))
    streams = reader.streams(manifest["generator_states"])

    keys, packed_calls = job_input
    calls, attachments = calls_and_attachments(packed_calls)
    classes = CallClasses(manifest["modules"], installed, definitions, program_folder, job_folder)
    classes.attachments = attachments
    classes.shared_values_folder = os.path.join(archive, SHARED_VALUES_DIRECTORY)
    _write_files(attachments, program_folder, job_folder)

    working_directory = os.getcwd()
    files_before = files_in(working_directory)
    if initializer is not None:
        initializer()
    sys.audit("pyboinc.function", function, initializer)  # lets a local trial run compare them
    results, exceptions = _run_calls(job, function, split_keys(keys), calls, classes, streams)
    report_new_files(working_directory, files_before)
    try:
        return _encode_results(results, classes), exceptions
    except EncodeError:
        _replace_unsendable(manifest["name"], results, exceptions, classes)
        return _encode_results(results, classes), exceptions


def _run_calls(
    job: Any,
    function: Callable[..., Any] | None,
    keys: list[bytes],
    calls: Sequence[Call],
    classes: CallClasses,
    streams: Streams,
) -> tuple[list[Any], dict[int, EncodedException]]:
    """Run *calls* until the output may fill up; return (results, exceptions by index)."""
    results: list[Any] = []
    exceptions: dict[int, EncodedException] = {}
    for index, (key, call) in enumerate(zip(keys, calls)):
        slave.set_current(CallInstance(job, index, len(calls), classes))
        streams.begin(key)
        try:
            result = classes.call(call, key, function or _call_first_argument)
            results.append(_copy_if_mutable(result))
        except _HOST_ERRORS:
            raise
        except BaseException as error:  # noqa: BLE001  # sent back to the caller, as in any pool
            results.append(None)
            exceptions[index] = _encode_exception(error, classes)
        if len(calls) > 1:
            done = index + 1
            job.fraction_done(done / len(calls))
            is_power_of_two = done & (done - 1) == 0
            if is_power_of_two and _exceed_half_the_output(results, classes, job.max_output):
                break
    return results, exceptions


def _exceed_half_the_output(results: list[Any], classes: CallClasses, max_bytes: int) -> bool:
    """Return whether *results* take up more than half of the output limit *max_bytes*.

    This is checked after 1, 2, 4, 8, ... calls, because doubling them might then exceed the limit.
    """
    registry = classes.for_objects()
    half = codec.Budget(bytes=max_bytes // 2, opcodes=codec.DEFAULT.opcodes // 2)
    try:
        data = codec.encode(results, "the results", registry, SIGNED_BUDGET)
        codec.decode(data, registry, half)
    except EncodeError:  # a result is unsendable regardless of size; that is reported later
        return False
    except RejectedResult:
        return True
    return False


def _copy_if_mutable(result: Any) -> Any:
    """Return *result*, or a copy if a later call could change it, for example a shared buffer."""
    cls = type(result)
    if cls in PLAIN_TYPES:
        return result
    if cls in (list, tuple) and PLAIN_TYPES.issuperset(map(type, result)):
        return cls(result)  # about 100 times faster than deepcopy
    from copy import deepcopy

    try:
        return deepcopy(result)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001  # user code may raise anything; encoding will likely fail too
        return result


def _encode_results(results: list[Any], classes: CallClasses) -> list[Any] | bytes:
    """Return *results* unchanged if they are all plain values, otherwise encoded."""
    try:
        codec.encode(results, "the results", classes.for_plain_values())
    except EncodeError:
        return codec.encode(
            results, "the results", classes.for_objects(), CALLS_BUDGET, in_order=True
        )
    return results


def _replace_unsendable(
    name: str, results: list[Any], exceptions: dict[int, EncodedException], classes: CallClasses
) -> None:
    """Replace each result that can not be encoded with None, and record its ``EncodeError``."""
    registry = classes.for_objects()
    for index, result in enumerate(results):
        try:
            codec.encode(result, f"the result of {name}()", registry, CALLS_BUDGET)
        except EncodeError as error:
            results[index] = None
            exceptions[index] = _encode_exception(error, classes)


def _encode_exception(error: BaseException, classes: CallClasses) -> EncodedException:
    """Encode *error* for the master to re-raise, with any advice appended to the traceback."""
    traceback_text = _format_traceback(error, classes.program_folder)
    args = _exception_arguments(error, classes)
    registry = classes.for_objects()
    args = tuple(args) if _can_encode(args, registry) else (str(error),)
    attributes = {name: item for name, item in vars(error).items() if _can_encode(item, registry)}
    cls = type(error)
    if _can_encode((args, attributes), classes.for_plain_values()):
        return cls.__module__, cls.__qualname__, args, attributes, traceback_text
    data = codec.encode((args, attributes), "the exception", registry, in_order=True)
    return cls.__module__, cls.__qualname__, data, {}, traceback_text


def _format_traceback(error: BaseException, program_folder: str) -> str:
    """Return the traceback of *error* with short paths, followed by any advice."""
    import traceback

    trace = None if isinstance(error, EncodeError) else _without_our_frames(error.__traceback__)
    text = "".join(traceback.format_exception(type(error), error, trace))
    text = text.replace(program_folder + os.sep, "")
    advice = remedy(error, (program_folder, os.getcwd()), is_function=True)
    if skipped_lines and isinstance(error, (NameError, AttributeError)):
        advice = "not possible on this computer was " + "; ".join(skipped_lines)
    return f"{text.rstrip()} ({advice})\n" if advice else text


def _exception_arguments(error: Any, classes: CallClasses) -> Any:
    """Return the arguments from which the master rebuilds *error*."""
    group_class = imported_attribute("builtins", "BaseExceptionGroup")  # since Python 3.11
    if group_class is not None and isinstance(error, group_class):
        members = [_encode_exception(member, classes) for member in error.exceptions]
        return (error.message, *members)
    if isinstance(error, OSError):  # its `args` omit the file name
        return OSError.__reduce__(error)[1]
    return error.args


def _can_encode(value: Any, registry: codec.Registry) -> bool:
    try:
        codec.encode(value, "the exception", registry)
    except EncodeError:
        return False
    return True


def _without_our_frames(trace: TracebackType | None) -> TracebackType | None:
    """Return *trace* without the leading frames that belong to this module."""
    while trace is not None and trace.tb_frame.f_globals.get("__name__") == __name__:
        trace = trace.tb_next
    return trace


def _call_first_argument(function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
    """Call the first argument, which is a library's wrapper object around a function."""
    return function(*arguments, **keywords)
