"""Does the calls of a job, and returns their results and exceptions.

The input of a job has the keys of its calls, the calls, and *attachments*: files, and large values
that the calls name.  Large values that many calls have are in the archive instead.

The output has a list of results, and the exceptions by the numbers of their calls.  When it is
full, the job ends, and the master puts the other calls into new jobs.  If results hold objects, the
list is encoded by itself, so that a validator can read the output without having the classes.
"""

from __future__ import annotations

import operator
import os
import sys

from pyboinc import codec, slave
from pyboinc.codec.class_checks import loaded
from pyboinc.codec.load_context import Refusal
from pyboinc.errors import EncodeError, RejectedResult, SlaveError
from pyboinc.in_slave import IN_SLOT
from pyboinc.slave.files_left import files_in, report_new_files
from pyboinc.slave.remedies import remedy

from . import PLAIN_TYPES, portable_paths
from .by_value import SIGNED_BUDGET
from .random_streams import generators_in, seed_for_call
from .script import (
    DEFINITIONS_FILE,
    SHARED_VALUES_FOLDER,
    VARIABLES_FILE,
    VariableReader,
    import_program,
    skipped_lines,
)

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from types import TracebackType
    from typing import Any, Union

    #: plain arguments, or everything about a call, encoded
    Call = Union[tuple[Any, ...], bytes]
    #: module, qualified name, arguments, attributes and traceback of an exception; if arguments or
    #: attributes hold objects, the arguments are the bytes of both
    EncodedException = tuple[str, str, Union[tuple[Any, ...], bytes], dict[str, Any], str]

_HOST_ERRORS = (ImportError, MemoryError)
"""Errors of a computer that lacks something: the job fails, and another computer tries it."""

CALLS_BUDGET = codec.Budget(opcodes=1 << 24, integer=1 << 20)
"""The budget for reading calls and their results: a million numbers or texts, or of digits."""

KEY_BYTES = 16
"""Bytes of the key of a call."""

FILE_PREFIX = "file "
"""What the names of attachments begin with that are files."""


class NamedClass:
    """Stands for an argument that is a class, such as ``int``."""

    def __init__(self, name: str) -> None:
        self.name = name


class EncodedNamespace:
    """Stands for an argument that is a ``types.SimpleNamespace``."""

    def __init__(self, value: dict[str, Any]) -> None:
        self.value = value


def replace_items(value: Any, replace: Callable[[Any], Any]) -> Any:
    """Return *value* with ``replace(item)`` for each item of its lists and dictionaries.

    If nothing is replaced, that is the same object.
    """
    kind = type(value)
    if kind not in (list, tuple, dict):
        return replace(value)
    items = list(value.values() if kind is dict else value)
    new_items = [replace_items(item, replace) for item in items]
    if all(map(operator.is_, new_items, items)):
        return value
    return dict(zip(value, new_items)) if kind is dict else kind(new_items)


class CallClasses(slave.Classes):
    """Knows what calls and results may hold.

    That is classes of the user's *modules*, classes of *installed* packages, and in calls the
    *definitions* of the archive: functions and classes, by name.  Paths in *program_folder*, which
    is within *job_folder*, lead to the same files as at home.
    """

    def __init__(
        self,
        modules: Iterable[str],
        installed: Sequence[type] = (),
        definitions: Mapping[str, Any] | None = None,
        program_folder: str = "",
        job_folder: str = "",
    ):
        is_signed = definitions is not None  # a stranger's result lets no __setstate__ run
        super().__init__({*modules, "__main__"}, is_signed)
        self._installed = installed
        self._classes = {(cls.__module__, cls.__qualname__): cls for cls in installed}
        self._trusted = tuple(installed) if is_signed else ()
        self._definitions = definitions or {}
        self.program_folder, self._job_folder = program_folder, job_folder
        self.shared_values_folder = ""
        self.attachments: Mapping[str, bytes] = {}
        for name, definition in self._definitions.items():
            module, colon, path = name.partition(":")
            if colon and not isinstance(definition, type):
                self.add_function(module, path, definition)

    def part(self, name: str) -> Any:
        """Return the definition, path or large value that a call names.

        A large value is decoded each time, because a call may change it.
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
        return self.decode(slave.read(os.path.join(folder, name)), SIGNED_BUDGET)

    def call(self, encoded_call: Call, key: bytes, function: Callable[..., Any]) -> Any:
        """Do a call, and return its result.

        It may bring a function of its own; otherwise it is one of this *function*.  Random numbers
        depend on its *key*.
        """
        if type(encoded_call) is not bytes:
            return function(*encoded_call)
        own_function, is_replaced, states, *call = self.decode(encoded_call, CALLS_BUDGET)
        if is_replaced:
            call = replace_items(call, self._restore)
        for generator, state in zip(generators_in(call) if states else [], states):
            seed_for_call(generator, state, key)
        arguments, keywords = call
        return (own_function or function)(*arguments, **keywords)

    def _restore(self, value: Any) -> Any:
        """Return the argument that *value* stands for, or *value* itself."""
        if type(value) is EncodedNamespace:
            from types import SimpleNamespace

            return SimpleNamespace(**replace_items(value.value, self._restore))
        return self._definitions[value.name] if type(value) is NamedClass else value

    def for_objects(self) -> CallClasses:
        """Return a registry for results that hold objects: it has what the master accepts."""
        registry = CallClasses(self.modules, self._installed, None, self.program_folder)
        registry.part_name = self._encode_path
        return registry

    def for_plain_values(self) -> codec.Registry:
        """Return a registry for results without objects.

        It refuses paths, too: they differ between jobs, and have to be encoded.
        """
        registry = codec.Registry({})
        registry.part_name = self._refuse_path
        return registry

    def _encode_path(self, value: Any) -> str | None:
        return portable_paths.encode_path(value, self.program_folder, self._is_in_job_folder)

    def _refuse_path(self, value: Any) -> None:
        if self._encode_path(value):
            raise Refusal("a path of this computer")

    def _is_in_job_folder(self, path: str) -> bool:
        return path.startswith(self._job_folder)


class CallInstance(slave.Instance):
    """The instance that ``pyboinc_fraction_done`` and the like use while a function is called.

    The call has this *number* among the *total* calls of the job, and its progress is a part of the
    job's.  If there are several, none has checkpoints: it would find those of the call before.
    """

    def __init__(
        self, job: Any, number: int, total: int, classes: slave.Classes | None = None
    ) -> None:
        super().__init__(job.slot, classes or job.classes, job.task)
        self._job, self._number, self._total = job, number, total

    def send_trickle_up(self, text: str) -> None:
        """Send *text* as the job does."""
        self._job.send_trickle_up(text)

    def get_input(self) -> Any:
        """Refuse: a function has its arguments."""
        raise SlaveError("a function that an Executor calls has its arguments for an input")

    def return_output(self, output: Any) -> None:
        """Refuse: a function returns its result."""
        raise SlaveError("a function that an Executor calls returns its result by `return`")

    def fraction_done(self, fraction: float) -> None:
        if fraction >= 0.0:  # others are refused as they are
            fraction = (self._number + min(fraction, 1.0)) / self._total
        self._job.fraction_done(fraction)

    def save_checkpoint(self, state: Any) -> None:
        """Save *state*, if the job is this call alone."""
        if self._total == 1:
            super().save_checkpoint(state)

    def load_checkpoint(self) -> Any:
        """Return what was saved, if the job is this call alone."""
        return super().load_checkpoint() if self._total == 1 else None


def split_keys(keys: bytes) -> list[bytes]:
    """Return the key of each call; the input of a job has them in one string."""
    return [keys[start : start + KEY_BYTES] for start in range(0, len(keys), KEY_BYTES)]


def calls_and_attachments(value: Any) -> tuple[Sequence[Call], Mapping[str, bytes]]:
    """Return the calls in *value*, the input of a job, and its attachments by name.

    If all calls have equally many plain arguments, the input has a list for each argument.
    """
    return (list(zip(*value)), {}) if type(value) is list else value


def _write_files(attachments: Mapping[str, bytes], program_folder: str, job_folder: str) -> None:
    """Write the files among the *attachments* to where calls look for them, in *job_folder*."""
    for name in [name for name in attachments if name.startswith(FILE_PREFIX)]:
        path = portable_paths.absolute_path(name[len(FILE_PREFIX) :], program_folder)
        if not path.startswith(os.path.join(job_folder, "")):
            raise SlaveError("a file of a call is not in the folder of the job: " + name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        slave.write_atomically(path, attachments[name])


def do_calls(
    job: Any, job_input: tuple[bytes, Any], archive: str
) -> tuple[Any, dict[int, EncodedException]]:
    """Do the calls in *job_input*; return the output of the *job*.

    The *job* is a ``slave.Instance``, but of the PyBOINC that the volunteer has, which may be years
    older.  The folder *archive* has everything else.
    """
    os.environ.setdefault(IN_SLOT, job.slot)
    job_folder = os.path.join(os.path.abspath(job.slot), slave.FILES_FOLDER)
    manifest, program_folder = import_program(archive, job_folder)
    reader = VariableReader(program_folder)
    function, initializer = reader.read(slave.read(os.path.join(archive, VARIABLES_FILE)))
    definitions, installed = reader.read(slave.read(os.path.join(archive, DEFINITIONS_FILE)))
    streams = reader.streams(manifest["generator_states"])
    classes = CallClasses(manifest["modules"], installed, definitions, program_folder, job_folder)
    keys, value = job_input
    calls, attachments = calls_and_attachments(value)
    classes.attachments = attachments
    classes.shared_values_folder = os.path.join(archive, SHARED_VALUES_FOLDER)
    _write_files(attachments, program_folder, job_folder)
    working_directory = os.getcwd()
    files_before = files_in(working_directory)
    if initializer is not None:
        initializer()
    sys.audit("pyboinc.function", function, initializer)  # a trial at home compares it
    results: list[Any] = []
    raised: dict[int, EncodedException] = {}
    for number, (key, call) in enumerate(zip(split_keys(keys), calls)):
        slave.begin(CallInstance(job, number, len(calls), classes))
        streams.begin(key)
        try:
            result = classes.call(call, key, function or _call_first_argument)
            results.append(_copy_if_mutable(result))
        except _HOST_ERRORS:
            raise
        except BaseException as error:  # noqa: BLE001  # as a pool's worker does: it is the answer
            results.append(None)
            raised[number] = _encode_exception(error, classes)
        if len(calls) > 1:
            job.fraction_done((number + 1) / len(calls))
            is_power_of_two = not number & (number + 1)
            if is_power_of_two and _fill_half_the_output(results, classes, job.max_output):
                break
    report_new_files(working_directory, files_before)
    try:
        return _encode_results(results, classes), raised
    except EncodeError:
        _refuse_unsendable(manifest["name"], results, raised, classes)
        return _encode_results(results, classes), raised


def _fill_half_the_output(results: list[Any], classes: CallClasses, max_bytes: int) -> bool:
    """Whether *results* fill half of an output, which may have *max_bytes*.

    That is checked after 1, 2, 4, 8 calls and so on, because as many again might then be too much.
    """
    accepted = classes.for_objects()
    half = codec.Budget(bytes=max_bytes // 2, opcodes=codec.DEFAULT.opcodes // 2)
    try:
        codec.decode(codec.encode(results, "the results", accepted, SIGNED_BUDGET), accepted, half)
    except EncodeError:  # one that can't travel, whatever its size
        return False
    except RejectedResult:
        return True
    return False


def _copy_if_mutable(result: Any) -> Any:
    """Return *result*, or a copy if a later call could change it, for example a shared buffer."""
    kind = type(result)
    if kind in PLAIN_TYPES:
        return result
    if kind in (list, tuple) and PLAIN_TYPES.issuperset(map(type, result)):
        return kind(result)  # in a hundredth of the time
    from copy import deepcopy

    try:
        return deepcopy(result)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001  # of the user's class; most likely it can't be sent either
        return result


def _encode_results(results: list[Any], classes: CallClasses) -> list[Any] | bytes:
    """Return *results* as they are if they hold plain values, otherwise encoded."""
    try:
        codec.encode(results, "the results", classes.for_plain_values())
    except EncodeError:
        return codec.encode(
            results, "the results", classes.for_objects(), CALLS_BUDGET, in_order=True
        )
    return results


def _refuse_unsendable(
    name: str, results: list[Any], raised: dict[int, EncodedException], classes: CallClasses
) -> None:
    """Put an ``EncodeError`` in the place of each result that can't be sent."""
    accepted = classes.for_objects()
    for number, result in enumerate(results):
        try:
            codec.encode(result, f"the result of {name}()", accepted, CALLS_BUDGET)
        except EncodeError as error:
            results[number], raised[number] = None, _encode_exception(error, classes)


def _encode_exception(error: BaseException, classes: CallClasses) -> EncodedException:
    """Return what the master needs to raise *error*, with advice in the traceback's last line."""
    import traceback

    trace = None if isinstance(error, EncodeError) else _without_our_frames(error.__traceback__)
    traceback_text = "".join(traceback.format_exception(type(error), error, trace))
    traceback_text = traceback_text.replace(classes.program_folder + os.sep, "")
    advice = remedy(error, (classes.program_folder, os.getcwd()), is_function=True)
    if skipped_lines and isinstance(error, (NameError, AttributeError)):
        advice = "not possible on this computer was " + "; ".join(skipped_lines)
    if advice:
        traceback_text = f"{traceback_text.rstrip()} ({advice})\n"
    cls = type(error)
    args: Any = error.args
    if isinstance(error, OSError):  # its `args` lack the name of the file
        args = OSError.__reduce__(error)[1]
    if isinstance(error, loaded("builtins", "BaseExceptionGroup") or ()):  # since Python 3.11
        inner: Any = error
        args = inner.message, *[_encode_exception(item, classes) for item in inner.exceptions]
    accepted = classes.for_objects()
    arguments = tuple(args) if _can_travel(args, accepted) else (str(error),)
    attributes = {name: item for name, item in vars(error).items() if _can_travel(item, accepted)}
    if _can_travel((arguments, attributes), classes.for_plain_values()):
        return cls.__module__, cls.__qualname__, arguments, attributes, traceback_text
    data = codec.encode((arguments, attributes), "the exception", accepted, in_order=True)
    return cls.__module__, cls.__qualname__, data, {}, traceback_text


def _can_travel(value: Any, registry: codec.Registry) -> bool:
    try:
        codec.encode(value, "the exception", registry)
    except EncodeError:
        return False
    return True


def _without_our_frames(trace: TracebackType | None) -> TracebackType | None:
    """Return *trace* from the first frame on that is not of this file."""
    while trace is not None and trace.tb_frame.f_globals.get("__name__") == __name__:
        trace = trace.tb_next
    return trace


def _call_first_argument(function: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
    """Call the first argument: it is an object that a library has wrapped around a function."""
    return function(*arguments, **keywords)
