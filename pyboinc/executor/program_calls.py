"""A function whose jobs are forks of the user's program: encodes its calls, and does them."""

from __future__ import annotations

import io
import os
import sys
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from pathlib import Path
from types import FunctionType, MethodType
from typing import Any, NamedTuple
from weakref import WeakMethod, ref

from pyboinc import slave
from pyboinc.app import bundle
from pyboinc.errors import PyboincError
from pyboinc.executor import surroundings
from pyboinc.executor.exceptions import SlaveTraceback, rebuild_exception
from pyboinc.executor.fresh_import import start_fresh_process
from pyboinc.executor.pickles import (
    CallPickler,
    CallUnpickler,
    add_next_step,
    dumps,
    load_saved,
    loads,
    save_pickle,
    seal,
    unseal,
)
from pyboinc.master.caller import arguments_if_running
from pyboinc.reuse.call_recorder import CallRecorder, Reads, read_by_program
from pyboinc.reuse.function_keys import function_name, reach
from pyboinc.reuse.object_keys import Reached, digest, key_of, text_of
from pyboinc.reuse.process_settings import MODULES_WITH_SETTINGS
from pyboinc.slave.calls.call_runner import KEY_BYTES, CallInstance, calls_and_attachments
from pyboinc.slave.calls.random_streams import Streams, generators_in, seed_for_call, state_digest
from pyboinc.slave.calls.script import EDITION_FILE
from pyboinc.users_files import users_file
from pyboinc.worker.inherited_files import Texts
from pyboinc.worker.keeper import PROGRAM_SLAVE_ENDING
from pyboinc.worker.own_files import FOLDER, Change, OwnFiles
from pyboinc.worker.program_copy import ProgramCopy

Arguments = tuple[tuple[Any, ...], dict[str, Any]]
"""The positional arguments of a call, and its keyword arguments."""

_PLAIN_TYPES = frozenset({int, float, complex, bool, str, bytes, type(None)})

_MAX_CALLS_IN_JOB = 1 << 15

_MAX_PRINTED_BYTES = 1 << 20
"""How much of what a call prints the program shows."""

_WITHOUT_MEMORY = (
    "there is not enough memory for this call: "
    "let it do less at once, or run fewer calls at a time, as by Executor(1)"
)

_ARRAYS_FOLDER = "parts"
"""The folder in ``.pyboinc`` with large arrays that are arguments of calls."""


@dataclass(eq=False)
class Call:
    """A call as it is sent to a job, and the future of its result.

    Its key tells which earlier call was the same.
    """

    content: tuple[Any, ...] | bytes
    key: bytes
    future: Future[Any] = field(default_factory=Future)
    chunk: object = None
    """If it is not None, the call shares a job with all others that have the same object here."""
    max_calls_in_job: int = _MAX_CALLS_IN_JOB
    is_reused: bool = False
    """Whether its result is that of an earlier run."""
    has_own_streams: bool = False
    """Whether an earlier call has got one of its generators of random numbers, too."""


def writable_folders(directory: Path) -> list[str]:
    """Return the folders in which calls may write: the job directory and the current one."""
    return list(dict.fromkeys([os.path.realpath(directory), os.path.realpath(os.curdir)]))


class CallRecord(NamedTuple):
    """What a call has returned or raised, read, drawn and printed.

    ``kind`` says what the value is: "plain", "result" (pickled) or "raised" (an exception and the
    text of its traceback, pickled).  It may depend on what earlier calls of its job have read, too.
    """

    kind: str
    value: Any
    reads: Reads = {}  # noqa: RUF012  # nobody changes it
    seeds_drawn: Mapping[str, str] = {}
    printed: tuple[str, str] = ("", "")
    logged: Texts = {}  # noqa: RUF012  # in files that the program has open


class JobOutput(NamedTuple):
    """The results of a job's calls, and the exceptions that some have raised, by their numbers.

    Jobs on this computer also have a record for each call.
    """

    results: list[Any]
    exceptions: dict[int, BaseException]
    records: list[CallRecord]
    file_changes: Sequence[Change] = ()
    """What the last call has written into the program's folders."""

    def keys_of(self, number: int) -> dict[str, bytes]:
        """Return the keys of a call's result, and of the files that it has written, by name.

        If there is neither, the call may have printed its result, so the texts count.
        """
        error = self.exceptions.get(number)
        result = self.results[number] if error is None else repr(error)
        keys = {"its result": key_of(result)}
        if number == len(self.results) - 1:  # only the last call may have written files
            # Folders don't count: one is made only where there is none yet.
            files = [change for change in self.file_changes if change.kind != FOLDER]
            keys |= {f"file {file.name}": key_of(file.has_written()) for file in files}
        if result is None and len(keys) == 1 and self.records:
            record = self.records[number]
            keys["its text"] = key_of([record.printed, record.logged])
        return keys

    def is_random(self, number: int) -> bool:
        """Whether a call has drawn from a generator that the program has not seeded."""
        return bool(self.records) and "" in self.records[number].seeds_drawn.values()


def unseal_output(state_folder: str, data: bytes) -> JobOutput:
    """Return the output that a job on this computer has sealed.

    Raises ``RejectedResult`` for anything else.
    """
    records: list[CallRecord]
    records, file_changes = unseal(state_folder, data)
    results: list[Any] = []
    exceptions: dict[int, BaseException] = {}
    for number, record in enumerate(records):
        value = record.value if record.kind == "plain" else loads(record.value)
        if record.kind == "raised":
            error, traceback_text = value
            error.__cause__ = SlaveTraceback(traceback_text)
            exceptions[number], value = error, None
        results.append(value)
    return JobOutput(results, exceptions, records, file_changes)


class ProgramFunction:
    """A function with all that the program has now; its jobs are forks of a copy of the program.

    *initializer* is called first in each job.  *number* tells functions apart that have the same
    name.  *call_counts* says how often the program has made each call, by its key.
    """

    counts_named_files_as_read = True
    """Whether a call depends on files that its arguments name, even if nobody saw it read them."""

    def __init__(
        self,
        function: Callable[..., Any],
        directory: Path,
        initializer: Callable[[], object] | None,
        number: int,
        call_counts: Counter[bytes],
    ) -> None:
        self.name = function_name(function)
        self.initializer = initializer
        self.state_folder = str(directory / ".pyboinc")
        self.writable_folders = writable_folders(directory)
        self.function = function
        self._arrays_folder = f"{self.state_folder}/{_ARRAYS_FOLDER}"
        self._copied_function = _weak_reference(function)
        self._copied_object_key = b""
        self._call_counts = call_counts
        self._generators_used: dict[int, Any] = {}
        reads = read_by_program(str(directory))
        self.reached = reached = reach(function, initializer)
        if reached.hides_files:
            reached.keys |= {name: digest(key.encode()) for name, key in reads.items()}
        self.key = _key_of_reached(reached)
        self._names = reached.names
        self.streams = Streams(reached.generators)
        self.seeds = self.streams.seeds
        parts = "".join(f"{name} {key.hex()}\n" for name, key in sorted(reached.keys.items()))
        program = f"{program_key(reached.modules, reads)} {reached.times}"
        self.edition = f"{self.key.hex()} {number} {program}\n{parts}"
        self.edition_key = digest(self.edition.encode())
        data = bundle.uncompressed_zip({EDITION_FILE: self.edition.encode()})
        self.archive = bundle.Bundle(
            digest=sha256(data).hexdigest(),
            data=data,
            slave=f"{self.name}{PROGRAM_SLAVE_ENDING}",
            members=(),
            modules=(),
            external=(),
            preload=(),
            included=(),
        )
        self._copy: ProgramCopy | None = None

    # In the program.

    def copy_program(self) -> None:
        """Make the copy of the program as it is now."""
        path = f"{self.state_folder}/bundles/{self.archive.digest}"
        locks = list(self.reached.locks.values())
        self._copy = ProgramCopy(
            path, self, locks, partial(start_fresh_process, ProgramFunction, self)
        )
        self.release_objects()

    def release_objects(self) -> None:
        """Let the program free its objects: the copy has them."""
        del self.function, self.reached, self.streams

    def end_copy(self) -> None:
        """End the copy: no more calls come."""
        if self._copy:
            self._copy.end()

    def encode_calls(self, function: Any, arguments: Iterable[Arguments]) -> list[Call]:
        """Encode a call for each of *arguments* now, as the program may change them later.

        The *function* has the same code as that of this object, but may be another one: a method of
        another object, a closure with other variables, what a library wraps around a function.
        """
        try:
            path, key = self._keep_function(function)
        except Exception as error:  # noqa: BLE001  # a file or a lock, or of the user's class
            return [_failed_call(error) for _ in arguments]
        return [self._encode_call(function, path, key, *each) for each in arguments]

    def _keep_function(self, function: Any) -> tuple[str, bytes]:
        """Pickle *function* into a file for jobs; return its path and the function's key.

        Both are empty if the copy of the program has it.  An object that is called may have changed
        since the copy was made.
        """
        copied = self._copied_function()
        if function is copied and isinstance(function, FunctionType | type):
            return "", b""
        reached = Reached(self._names)
        reached.add(function, "function")
        key = reached.key()
        is_same_method = type(function) is MethodType and function == copied
        if function is copied or is_same_method:  # each `model.at` is an object of its own
            self._copied_object_key = self._copied_object_key or key
            if key == self._copied_object_key:
                return "", b""
        return save_pickle(dumps(function), self._arrays_folder), _key_of_reached(reached)

    def _encode_call(
        self,
        function: Any,
        function_path: str,
        function_key: bytes,
        arguments: tuple[Any, ...],
        keywords: dict[str, Any],
    ) -> Call:
        if not function_path and not keywords and all(map(is_plain, arguments)):
            return Call(arguments, self._unique_key(text_of(arguments)))
        file = io.BytesIO()
        own_function = function if function_path else None
        states, seeds = self._generator_states((own_function, arguments, keywords))
        try:
            CallPickler(file, self._arrays_folder).dump(
                (function_path, arguments, keywords, states)
            )
        except Exception as error:  # noqa: BLE001  # as above
            return _failed_call(error)
        reached = Reached(self._names)
        reached.add((arguments, keywords), "call")
        key = self._unique_key(function_key + _key_of_reached(reached) + seeds.encode())
        return Call(file.getvalue(), key, has_own_streams=bool(states))

    def _generator_states(self, value: object) -> tuple[list[str], str]:
        """Return the states of the random generators in *value*, and a text of their seeds.

        The states are for a call that needs random numbers of its own, because an earlier call has
        got one of these generators, too.  Others have none: generators that were made with equal
        seeds draw equal numbers in a loop, and do so in calls.  The result depends on the seeds.
        """
        generators = {id(each): each for each in generators_in(value)}
        states = [state_digest(each) for each in generators.values()]
        are_shared = not self._generators_used.keys().isdisjoint(generators)
        self._generators_used.update(generators)
        seeds = ["" if state[0] == "?" else state for state in states]
        return states if are_shared else [], f"{seeds} {are_shared}" if states else ""

    def _unique_key(self, call: bytes) -> bytes:
        """Return the key of the next such *call*: several equal calls have different keys."""
        key = digest(self.key, call)
        number = self._call_counts[key]
        self._call_counts[key] += 1
        return digest(key, b"%d" % number) if number else key

    # In a job.

    def compute(
        self,
        own_files: OwnFiles | None = None,
        on_error: Callable[[BaseException], object] | None = None,
    ) -> None:
        """Do the calls of the present job; what they write stays in *own_files* until it counts.

        With *on_error*, which gets each exception, they are done in the program itself.
        """
        job = slave.current()
        if own_files:
            own_files.begin()
        keys, job_input = job.get_input()
        recorder = CallRecorder(os.path.dirname(self.state_folder), own_files)
        calls, _ = calls_and_attachments(job_input)
        if self.initializer is not None:
            self.initializer()
        records: list[CallRecord] = []
        output_bytes = 0
        for number, content in enumerate(calls):
            slave.begin(CallInstance(job, number, len(calls)))
            key = keys[KEY_BYTES * number : KEY_BYTES * (number + 1)]
            self.streams.begin(key)
            kind, value = self._do_call(content, key, recorder, on_error)
            printed = _take_printed() if on_error is None else ("", "")
            logged = own_files.ends.take() if own_files else {}
            reads, drawn = recorder.take(), self.streams.drawn()
            records.append(CallRecord(kind, value, reads, drawn, printed, logged))
            output_bytes += len(value) if type(value) is bytes else 9
            output_bytes += sum(map(len, logged.values()))
            if len(calls) > 1:
                job.fraction_done((number + 1) / len(calls))
            if output_bytes > job.max_output // 2 or (own_files and own_files.has_written()):
                break  # what a call writes belongs to it alone
        slave.begin(job)
        if job.alter_output is not None:  # an injected fault: a wrong result
            alter, job.alter_output = job.alter_output, None
            records = [_alter_result(record, alter) for record in records]
        file_changes = own_files.changes() if own_files else []
        job.return_output((self._encode_records(records, file_changes), {}))

    def _do_call(
        self,
        content: Any,
        key: bytes,
        recorder: CallRecorder,
        on_error: Callable[[BaseException], object] | None,
    ) -> tuple[str, Any]:
        """Do a call; return the kind and the value for its record."""
        function, arguments, keywords = self.function, content, {}
        try:
            if type(content) is bytes:
                function_path, arguments, keywords, states = CallUnpickler(
                    io.BytesIO(content)
                ).load()
                function = load_saved(function_path) if function_path else self.function
                generators = generators_in((function, arguments, keywords)) if states else []
                for generator, state in zip(generators, states, strict=True):
                    seed_for_call(generator, state, key)
            if self.counts_named_files_as_read:
                recorder.note_named([*arguments, *keywords.values()])
            result = function(*arguments, **keywords)
            return ("plain", result) if is_plain(result) else ("result", _pickle_result(result))
        except BaseException as error:  # noqa: BLE001  # as a pool's worker does: it is the answer
            if isinstance(error, MemoryError):
                add_next_step(error, _WITHOUT_MEMORY)
            if on_error is not None:
                on_error(error)
            return "raised", _pickle_exception(error)

    def _encode_records(
        self, records: list[CallRecord], file_changes: Sequence[Change]
    ) -> list[Any] | bytes:
        """Return just the results if there is nothing else to tell; otherwise all, sealed."""
        are_plain = all(record == CallRecord("plain", record.value) for record in records)
        if are_plain and not file_changes:
            return [record.value for record in records]
        return seal(self.state_folder, (records, file_changes))


def _key_of_reached(reached: Reached) -> bytes:
    """Return the key of what was *reached*, or a random one if calls may leave results in it."""
    return digest(reached.key(), os.urandom(KEY_BYTES)) if reached.is_shared else reached.key()


def _weak_reference(function: Any) -> Callable[[], Any]:
    """Return what returns *function* as long as the program has it."""
    try:
        return WeakMethod(function) if type(function) is MethodType else ref(function)
    except TypeError:  # an object that allows no such reference
        return lambda: function


def _failed_call(error: Exception) -> Call:
    """Return a call whose arguments, or whose function, can't be copied."""
    add_next_step(
        error, "a call gets a copy: give it plain values, and make the rest in the function"
    )
    call = Call((), b"")
    call.future.set_exception(error)
    return call


def is_plain(value: Any) -> bool:
    """Whether the codec takes *value*: it is quicker than a pickle."""
    return type(value) in _PLAIN_TYPES and (type(value) is not int or value.bit_length() < 1 << 13)


def program_key(modules: Set[str], reads: Reads) -> str:
    """Return a key of what may matter to any function: the user's code, and global settings.

    Nobody can find all options of the *modules* that it uses.  But a program that sets other ones
    has other arguments, or has *reads* of another content; so these count if there are modules.
    """
    paths = {users_file(module) for module in list(sys.modules.values())} - {""}
    contents = [Path(path).read_bytes() for path in sorted(paths) if os.path.isfile(path)]
    if modules - MODULES_WITH_SETTINGS:
        arguments = arguments_if_running(getattr(sys.modules["__main__"], "__file__", None) or "")
        contents.append(text_of((arguments, sorted(reads.items()))))
    return digest(*surroundings.settings().values(), *contents).hex()


def _take_printed() -> tuple[str, str]:
    """Return what was printed to stdout and stderr since the last time; both go to files."""
    return _take_text(1, sys.stdout), _take_text(2, sys.stderr)


def _take_text(descriptor: int, stream: Any) -> str:
    """Return what is in the file of a standard *stream*, and empty that."""
    stream.flush()
    size = os.fstat(descriptor).st_size
    if not size:
        return ""
    readable = os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY)
    text = os.read(readable, _MAX_PRINTED_BYTES).decode("utf-8", "replace")
    os.close(readable)
    os.ftruncate(descriptor, 0)
    left_out = size - _MAX_PRINTED_BYTES
    return f"{text}\n[... {left_out:,} bytes left out ...]\n" if left_out > 0 else text


def _alter_result(record: CallRecord, alter: Callable[[Any], Any]) -> CallRecord:
    if record.kind == "plain":
        return record._replace(value=alter(record.value))
    if record.kind == "result":
        return record._replace(value=dumps(alter(loads(record.value))))
    return record


def _pickle_result(result: Any) -> bytes:
    try:
        return dumps(result)
    except Exception as error:
        add_next_step(error, "a result is copied: return plain values, such as a list")
        raise


def _pickle_exception(error: BaseException) -> bytes:
    """Return a pickle of *error*, and of the text of its traceback."""
    trace = error.__traceback__
    error.__traceback__ = trace.tb_next if trace is not None else None
    traceback_text = "".join(traceback.format_exception(error))
    candidates: list[object] = []
    if isinstance(error, Exception):  # SystemExit would end the program without a word
        candidates = [error, _ExceptionFields(error, traceback_text)]
    for candidate in candidates:
        try:
            data = dumps((candidate, traceback_text))
            loads(data)
            return data
        except Exception:  # noqa: BLE001  # of the user's class
            continue
    last_line = traceback_text.rstrip().rpartition("\n")[2]
    return dumps((PyboincError(last_line), traceback_text))


class _ExceptionFields:
    """Is pickled in the place of an exception that can't be made from its own arguments."""

    def __init__(self, error: Exception, traceback_text: str) -> None:
        cls = type(error)
        self._fields = cls.__module__, cls.__qualname__, error.args, vars(error), traceback_text

    def __reduce__(self) -> tuple[Any, ...]:
        return rebuild_exception, (self._fields,)
