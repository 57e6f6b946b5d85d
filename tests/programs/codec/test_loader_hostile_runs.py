"""Tests the side effects and the memory use of hostile pickles.

The loader must reject each pickle, or return an *inert* value: plain data, without functions or
classes.

The quick tests are in ``test_loader_hostile.py``.
"""

from __future__ import annotations

import builtins
import copyreg
import os
import subprocess
import sys
import tracemalloc
from itertools import product
from typing import Any

import codec_reasons
import codec_traps
import codec_types
import pytest
from codec_hostile import PAYLOADS
from codec_watch import (
    AUDIT_EVENTS,
    clear_flag_combinations,
    is_inert,
    record_audit_events,
    value_or_rejection,
)
from source import CODEC_CASES, ROOT

from pyboinc.codec import Budget, RejectedResult

GROUPS = sorted({label.partition(":")[0] for label in PAYLOADS})

# The payloads that the loader accepts, each with the reason why the resulting value is harmless.
INERT = {
    "arguments: builtins.bytearray of bytes": "a bytearray, by copy",
    "arguments: builtins.bytearray of nothing": "an empty bytearray",
    "arguments: builtins.bytes of nothing": "no bytes",
    "arguments: collections.Counter of a dict": "counts that are objects",
    "arguments: collections.OrderedDict of nothing": "an empty one",
    "arguments: collections.defaultdict of none": "one without a factory",
    "arguments: collections.defaultdict of nothing": "one without a factory",
    "arguments: collections.deque of nothing": "an empty one",
    "arrays: dtype state itemsize": "the size comes from the name, not the state",
    "arrays: dtype state metadata": "ignored",
    "arrays: dtype state object flags": "ignored",
    "attributes: BUILD with a pair": "no attributes and no slots",
    "attributes: descriptor": "in __dict__, behind the descriptor, which did not run",
    "attributes: post init": "not called",
    "attributes: property": "in __dict__, behind the property, which did not run",
    "attributes: state changed later": "the object has a copy of its state",
    "calls: GLOBAL pathlib.PosixPath": "a path: nothing is looked for on the disk",
    "calls: REDUCE pathlib.PosixPath": "a path: nothing is looked for on the disk",
    "containers: ADDITEMS to set": "a set",
    "containers: APPEND to deque": "a deque",
    "containers: APPEND to list": "a list",
    "containers: APPEND to own list": "by list's own append",
    "containers: APPENDS to deque": "a deque",
    "containers: APPENDS to list": "a list",
    "containers: APPENDS to own list": "by list's own extend",
    "containers: SETITEM of dict": "a dict",
    "containers: SETITEM of own dict": "by dict's own __setitem__",
    "containers: SETITEMS of dict": "a dict",
    "containers: SETITEMS of own dict": "by dict's own __setitem__",
    "costs: LONG1 is enough": "an integer of 255 bytes",
    "streams: FRAME of nothing": "None",
}


def global_state() -> tuple[Any, ...]:
    """Return a snapshot of the state that a payload might change in this process."""
    classes = (codec_traps.Trap, codec_traps.Kind, codec_types.Plain, codec_types.Colour)
    return (
        sorted(sys.modules),
        dict(os.environ),
        sorted(vars(builtins)),
        [sorted(vars(cls)) for cls in classes],
        sorted(vars(codec_traps)),
        sorted(vars(codec_types)),
        dict(copyreg.dispatch_table),
    )


@pytest.mark.parametrize("group", GROUPS)
def test_payloads_have_no_side_effects(group: str) -> None:
    clear_flag_combinations()
    before = global_state()
    loaded = set()
    refused = {}
    for label, data in PAYLOADS.items():
        if not label.startswith(group + ":"):
            continue
        with record_audit_events():
            result = value_or_rejection(data, Budget())
        assert (AUDIT_EVENTS, codec_traps.ran) == ([], []), f"{label}: {result}"
        if not isinstance(result, RejectedResult):
            loaded.add(label)
            assert is_inert(result), label
        else:
            assert str(result).isascii() and len(str(result)) < 400, label
            refused[label] = result
    assert loaded == {label for label in INERT if label.startswith(group + ":")}
    assert global_state() == before
    hint = "codec_reasons.py says how to regenerate the reasons"
    assert codec_reasons.format_lines(refused) == codec_reasons.recorded_lines(group), hint


SMALL_PAYLOADS = [label for label, data in PAYLOADS.items() if len(data) < 2_000]


def test_small_input_cannot_allocate_much_memory() -> None:
    for label in SMALL_PAYLOADS:
        tracemalloc.start()
        try:
            value_or_rejection(PAYLOADS[label], Budget())
            assert tracemalloc.get_traced_memory()[1] < 1_000_000, label
        finally:
            tracemalloc.stop()


def test_any_first_byte_decodes_or_is_rejected() -> None:
    heads = (b"", b"N", b"](", b"}N", b"\x8c\x02os\x8c\x06system")
    tails = (b".", b"\0" * 20 + b".", b"\xff" * 20, b"x\ny\n.", b"")
    with record_audit_events():
        for head, code, tail in product(heads, range(256), tails):
            value_or_rejection(b"\x80\x04" + head + bytes([code]) + tail, Budget())
    assert AUDIT_EVENTS == []


def test_a_deep_rejected_value_is_freed_safely() -> None:
    """The thread has a small stack, which freeing the value recursively would overflow."""
    program = (
        "import sys, threading; sys.path[:0] = sys.argv[1:]\n"
        "import codec_hostile, codec_types\n"
        "from pyboinc.codec import Registry, RejectedResult, decode\n"
        "classes = Registry.from_modules([codec_types])\n"
        "def run():\n"
        "    for label, data in codec_hostile.costs():\n"
        "        if 'deep' in label or 'chained' in label:\n"
        "            try: decode(data, classes)\n"
        "            except RejectedResult as error: print(label, error)\n"
        "threading.stack_size(512 * 1024)\n"
        "thread = threading.Thread(target=run); thread.start(); thread.join()\n"
    )
    command = [sys.executable, "-c", program, str(CODEC_CASES), str(ROOT)]
    completed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True)

    assert len(completed.stdout.splitlines()) == 7, completed.stdout
