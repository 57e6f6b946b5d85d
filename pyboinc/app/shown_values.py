"""Renders the encoded inputs and outputs of jobs as text, without importing the user's classes.

Whoever inspects a batch may not have its program, and must not execute it.  Values are therefore
decoded into placeholders that know only their class name, and print like ``Output(square=49)``.
A job of ``pyboinc.Executor`` holds several function calls, which are rendered one per line.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from reprlib import recursive_repr
from typing import Any, NamedTuple

from pyboinc import codec
from pyboinc.app.bundle import FUNCTION_SUFFIX
from pyboinc.codec.load_context import LoadContext
from pyboinc.codec.rebuilders import Rebuilder
from pyboinc.codec.registry import Registry
from pyboinc.errors import RejectedResult
from pyboinc.printed import excerpt_line, printable
from pyboinc.slave.calls.call_runner import calls_and_attachments
from pyboinc.slave.calls.portable_paths import is_encoded_path

MAX_CHARACTERS = 4_000
"""The text of a value is truncated to this length."""

MAX_CALLS = 100
"""The maximum number of calls shown for one job."""

MAX_VALUE_BYTES = 16 << 20
"""A larger value is not read; only its size is shown."""

_BUDGET = codec.Budget(bytes=MAX_VALUE_BYTES, unfolded=200_000)
_KEY_CHARACTERS = 33
"""The length of the suffix (a dash and 32 digits) after the type in the name of a large value."""

PICKLE_MARK = b"pickle "
SEAL_BYTES = len(PICKLE_MARK) + 32
"""The length of the header on locally computed results: a marker, and a digest by which a master
recognises them."""

_PRINTED_FIELD = 4  # the index of ``printed`` in a CallRecord
_TRACEBACK_FIELD = 4  # the index of the traceback in the description of an exception

_METHOD_CALLER = "pyboinc.slave.functions.call"
_NAMED_CLASS = "NamedClass"
_NAMELESS_FUNCTION = "_function"
"""Rebuilds an anonymous function; its third argument is the name of the function's code."""


class _NamedObject(Rebuilder):
    """A placeholder for a class or function, or for an instance of a class if *args* is given."""

    def __init__(self, name: str, args: tuple[Any, ...] | None = None) -> None:
        self.cls = _NamedObject
        self.name = name
        self.runs_setstate = False
        self.slots: dict[str, Any] = {}
        self.is_safe_key = True
        self.args = args
        self.contents: list[Any] = []
        self.state: Any = None

    def new(self, args: tuple[Any, ...]) -> _NamedObject:
        """Return a placeholder for an instance of this class."""
        return _NamedObject(self.name, args)

    def call(self, args: tuple[Any, ...], context: LoadContext) -> _NamedObject:
        """Return a placeholder for the result of a call, usually an enum member."""
        return _NamedObject(self.name, args)

    def fill(self, instance: _NamedObject, state: Any, context: LoadContext) -> None:
        """Store the *state* of *instance* exactly as its class serialised it."""
        context.mark_filled(instance)
        instance.state = state

    def extend(self, instance: _NamedObject, items: Iterable[Any]) -> None:
        """Store the items of a list-like *instance*."""
        instance.contents.append(list(items))

    def update(self, instance: _NamedObject, pairs: Iterable[tuple[Any, Any]]) -> None:
        """Store the keys and values of a dict-like *instance*."""
        instance.contents.append(dict(pairs))

    def key_parts(self, instance: Any) -> Sequence[Any]:
        """Return no parts, because placeholders are hashed and compared by identity."""
        return ()

    def children(self, instance: _NamedObject) -> Sequence[Any]:
        """Return the values that *instance* contains."""
        return [instance.args, instance.contents, instance.state]

    @recursive_repr()
    def __repr__(self) -> str:
        if self.args is None:
            return self.name
        if self.name == _NAMELESS_FUNCTION:
            return str(self.args[2])
        if self.name == _NAMED_CLASS and type(self.state) is dict:
            return str(self.state.get("name")).rpartition(":")[2]
        if self.name == "partial" and type(self.state) is tuple and len(self.state) == 4:
            function, arguments, keywords, _ = self.state
            return f"partial({_arguments_text((function, *arguments), keywords)})"
        arguments = [*self.args, *self.contents]
        fields: dict[str, Any] = {}
        states = self.state if type(self.state) is tuple else (self.state,)  # (__dict__, slots)
        for state in states:
            if type(state) is dict:
                fields.update(state)
            elif type(state) is list:
                arguments += state
        return f"{self.name}({_arguments_text(arguments, fields)})"


class _RegistryOfNames(Registry):
    """A registry that resolves every class and function to a placeholder."""

    def find_rebuilder(self, module: str, name: str) -> Rebuilder:
        """Return a placeholder for the class or function *name*."""
        return _NamedObject(name)

    def persistent_load(self, name: str) -> Any:
        """Return a placeholder for a large value that is stored separately, or a decoded path."""
        if name.startswith("/"):  # local jobs store large arrays as files
            return _NamedObject("<array>")
        if is_encoded_path(name):
            return name.partition(" ")[2]
        return _NamedObject(f"<{name[:-_KEY_CHARACTERS].rpartition('-')[2]}>")

    def bound_method(self, instance: Any, name: str) -> Any:
        """Return a placeholder for a bound method."""
        return _NamedObject(f"{instance!r}.{name}")


def _decode(data: bytes) -> Any:
    return codec.decode(data, _RegistryOfNames({}), _BUDGET)


def _decode_or_describe(data: bytes) -> Any:
    """Return the value in *data*, or a placeholder if it can't be decoded."""
    try:
        return _decode(data)
    except RejectedResult:
        return _NamedObject(f"<{len(data):,} bytes, which only the program itself can read>")


def _plain_repr(value: object) -> str:
    """Return ``repr(value)``, with NumPy's numbers as ``0.5`` and not ``np.float64(0.5)``."""
    numpy = sys.modules.get("numpy")  # decoding has imported it if the value needs it
    if numpy is None or numpy.__version__.startswith("1."):
        return repr(value)
    with numpy.printoptions(legacy="1.25"):
        return repr(value)


def _arguments_text(arguments: Sequence[Any], keywords: dict[str, Any]) -> str:
    keyword_texts = (f"{name}={_plain_repr(value)}" for name, value in keywords.items())
    return ", ".join([*map(_plain_repr, arguments), *keyword_texts])


class JobTexts(NamedTuple):
    """A job's input and output as text, safe to print.

    For a job of function calls, *calls* is filled in instead of *input* and *output*.
    """

    input: str = ""
    output: str = ""
    """Empty if there is no output yet."""
    calls: str = ""
    """A line for each call, with its result."""
    first_call: tuple[str, str] = ("", "")
    """The first call, and its result."""
    printed: str = ""
    """What the calls printed, if they ran locally."""


class _CallResults(NamedTuple):
    """The results of the calls of a job."""

    returned: list[Any]
    raised: dict[int, str]
    """The tracebacks of the calls that raised an exception, by call index."""
    printed: str = ""


def texts_of_job(slave: str, job_input: bytes, output: bytes | None) -> JobTexts:
    """Return the input and output of a job of the program *slave* as text."""
    if slave.endswith(FUNCTION_SUFFIX):
        try:
            calls = _read_calls(job_input)
            results = _read_results(output) if output else _CallResults([], {})
            return _texts_of_calls(slave, calls, results)
        except (RejectedResult, IndexError, TypeError, ValueError):
            pass  # not written by an executor, so show it like any other value
    output_text = "" if output is None else _text_of_value(output)
    return JobTexts(_text_of_value(job_input), output_text)


def tracebacks_in(slave: str, output: bytes) -> dict[int, str]:
    """Return the tracebacks of calls in a job of *slave*, by number, from its encoded *output*."""
    if not slave.endswith(FUNCTION_SUFFIX) or b"Traceback" not in output:
        return {}
    try:
        return _read_results(output).raised
    except (RejectedResult, IndexError, TypeError, ValueError, AttributeError):
        return {}  # the host sent something other than call results


def _read_calls(job_input: bytes) -> Sequence[Any]:
    value = _decode(job_input)
    if type(value) is tuple and type(value[0]) is bytes:
        # The keys of the calls come first; earlier versions did not write them.
        value = value[1]
    return calls_and_attachments(value)[0]


def _read_results(output: bytes) -> _CallResults:
    returned, raised = _decode(output)
    if type(returned) is bytes and returned.startswith(PICKLE_MARK):
        records, _files_written = _decode(returned[SEAL_BYTES:])
        return _results_of_records(records)
    if type(returned) is bytes:
        returned = _decode(returned)
    tracebacks = {number: str(error[_TRACEBACK_FIELD]) for number, error in raised.items()}
    return _CallResults(returned, tracebacks)


def _results_of_records(records: Sequence[Any]) -> _CallResults:
    """Extract results from placeholders for :class:`pyboinc.executor.program_calls.CallRecord`."""
    printed = "".join(text for record in records for text in record.args[_PRINTED_FIELD])
    results = _CallResults([], {}, printed)
    for number, record in enumerate(records):
        kind, value, *_ = record.args
        if kind == "raised":
            results.raised[number] = str(_decode(value)[1])
        results.returned.append(value if kind == "plain" else _decode_or_describe(value))
    return results


def _text_of_value(data: bytes) -> str:
    try:
        text = _plain_repr(_decode(data))
    except RejectedResult:
        return f"{len(data):,} bytes, which only the program itself can read"
    if len(text) > MAX_CHARACTERS:
        text = f"{text[:MAX_CHARACTERS]}... ({len(text):,} characters)"
    return printable(text)


def _texts_of_calls(slave: str, calls: Sequence[Any], results: _CallResults) -> JobTexts:
    """Return a line for each call: ``model(1.0, power=2) = 0.5``."""
    module, name = _module_and_function(slave)
    is_wrapped = f"{module}.{name}" == _METHOD_CALLER
    call_texts = [_text_of_call(name, call, is_wrapped) for call in calls[:MAX_CALLS]]
    result_texts = [""] * len(call_texts)
    for number, result in enumerate(results.returned[:MAX_CALLS]):
        result_texts[number] = f"= {_plain_repr(result)}"
    for number in range(MAX_CALLS):
        if number in results.raised:
            last_line = results.raised[number].strip().rpartition("\n")[2]
            result_texts[number] = f"raised {last_line}"
    lines = [
        f"{call} {result_text}".rstrip()
        for call, result_text in zip(call_texts, result_texts, strict=True)
    ]
    if len(calls) > MAX_CALLS:
        lines.append(f"... and {len(calls) - MAX_CALLS:,} more calls")
    return JobTexts(
        calls="\n".join(map(excerpt_line, lines)),
        first_call=(excerpt_line(call_texts[0]), excerpt_line(result_texts[0].removeprefix("= "))),
        printed=results.printed,
    )


def _text_of_call(name: str, call: tuple[Any, ...] | bytes, is_wrapped: bool) -> str:
    """Return the text of a *call* of the function *name*."""
    if isinstance(call, bytes):
        *_, arguments, keywords = _decode(call)
    else:
        arguments, keywords = call, {}
    if is_wrapped:  # the first argument is a method, or a function in an object of a library
        name, arguments = repr(arguments[0]), arguments[1:]
    return f"{name}({_arguments_text(arguments, keywords)})"


def _module_and_function(slave: str) -> tuple[str, str]:
    """Return the module and the name of the function that a *slave* calls.

    The module is empty for a slave that runs as a local fork of the user's program.
    """
    module, _, function = slave.removesuffix(FUNCTION_SUFFIX).rpartition(".")
    if "-" in function:  # a fork's slave is called FUNCTION.at-home.call.py
        return "", module
    return module, function


def program_name(slave: str, directory: Path) -> str:
    """Return the display name of *slave*, such as ``app_slave.py`` or ``model() of fit.py``."""
    if not slave.endswith(FUNCTION_SUFFIX):
        return slave
    module, function = _module_and_function(slave)
    if f"{module}.{function}" == _METHOD_CALLER:
        return "calls of objects"
    if module in ("", "notebook"):
        return f"{function}()"
    if (directory / f"{module}.py").is_file():
        return f"{function}() of {module}.py"
    return f"{function}() of {module}"
