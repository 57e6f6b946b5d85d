"""Defines the input and output of a job that holds several calls of a function.

Pools make such jobs.  Servers and commands need only this format to compare and show them.  Job
directories store it, so it must not change.

The **input** is a pair (keys, calls).  A call's *key* is a hash that identifies it and seeds its
random numbers.  The calls come in one of two forms::

    [[1, 2, 3], ["a", "b", "c"]]    one list per argument, if all calls have plain arguments
    (calls, attachments)            otherwise

*Attachments* are files and values that the calls refer to by name, and the job's limits and
options.  The user's code, and the values that calls share, are in the signed archive.

The **output** is a pair (results, exceptions by call index).  A call that raised has the result
None, and its exception is (module, class name, arguments, attributes, traceback)::

    ([4, None], {1: ("builtins", "ValueError", ("too large",), {}, "Traceback ...")})

If calls have returned files, a third item has them by call index.  If they have reports, such as
what they have printed, a fourth item has those.

In place of the list of results, there may be bytes that encode it.  A job that ran in a fork of the
user's program may put other bytes there: `PICKLE_MARK`, a signature that proves where they came
from, and a pickled pair of a record for each call and the changes that the calls made to files.

Under the setting ``trust_results``, a host pickles what the codec refuses.  The first item is then
``{"results": results, "pickles": {index: bytes}}``.  A pickle holds the call's result or, if the
call has raised, the attributes that its exception lacks.
"""

from __future__ import annotations

from typing import Any, Mapping, Sequence, Tuple, Union

from pyboinc.codec import Budget
from pyboinc.errors import RejectedResult

CALLS_BUDGET = Budget(opcodes=1 << 24, integer=1 << 20)
"""The codec's limits for decoding calls and results, raised for large lists and integers."""

KEY_BYTES = 16

Call = Union[Tuple[Any, ...], bytes]
"""A tuple of plain arguments, or bytes that encode a tuple which ends with args and kwargs."""

ReturnedFile = Tuple[int, str, bytes]
"""A file's kind, its name relative to the job directory, and its content.

Outputs of earlier releases also have the kinds 0 and 1, for a whole file whose name is relative to
the working directory or to the script's.
"""

WRITTEN = 2  # the content is the whole file
APPENDED = 3  # the content is what the call has added to the file
BEGUN = 4  # the job found no such file and began it, perhaps with a header

PICKLE_MARK = b"pickle "
SEAL_BYTES = len(PICKLE_MARK) + 32  # the mark and the signature


def join_pickles(results: Any, pickles: dict[int, bytes]) -> Any:
    """Return the first item of an output."""
    return {"results": results, "pickles": pickles} if pickles else results


def split_pickles(item: Any) -> tuple[Any, dict[int, bytes]]:
    """Undo :func:`join_pickles` for an untrusted *item*."""
    if type(item) is not dict:
        return item, {}
    pickles = item.get("pickles")
    if type(pickles) is not dict or not all(
        type(index) is int and type(data) is bytes for index, data in pickles.items()
    ):
        raise RejectedResult("it is not the output of an Executor's job")
    return item.get("results"), pickles


def results_budget(max_output: int) -> Budget:
    """Return :data:`CALLS_BUDGET` with room for results of *max_output* bytes."""
    size = max(CALLS_BUDGET.bytes, max_output)
    return Budget(bytes=size, opcodes=CALLS_BUDGET.opcodes, integer=CALLS_BUDGET.integer)


def split_keys(keys: bytes) -> list[bytes]:
    return [keys[start : start + KEY_BYTES] for start in range(0, len(keys), KEY_BYTES)]


def calls_and_attachments(packed_calls: Any) -> tuple[Sequence[Call], Mapping[str, bytes]]:
    """Return the calls and the attachments by name, given either form of *packed_calls*."""
    return (list(zip(*packed_calls)), {}) if type(packed_calls) is list else packed_calls


def are_files_by_call(value: Any) -> bool:
    """Return whether an untrusted *value* maps indexes to lists of returned files."""
    return type(value) is dict and all(
        type(index) is int and type(files) is list and all(map(_is_file, files))
        for index, files in value.items()
    )


def _is_file(item: Any) -> bool:
    has_types = type(item) is tuple and tuple(map(type, item)) == (int, str, bytes)
    return has_types and 0 <= item[0] <= BEGUN


def files_in_output(output: Any) -> object:
    """Return the files in the decoded *output* of a pool's job; None for any other value."""
    has_files = type(output) is tuple and len(output) in (3, 4) and are_files_by_call(output[2])
    return (output[2] or None) if has_files else None
