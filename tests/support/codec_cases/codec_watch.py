"""Loads untrusted bytes with the codec, and checks that nothing harmful happens meanwhile.

The loader must either raise `RejectedResult` or return an *inert* value, which is plain data
without functions or classes.  It must take little time and memory, run no method of the classes in
`codec_traps`, and cause no audit event (see `sys.addaudithook`).  `complaint` checks all of that.
"""

from __future__ import annotations

import gc
import pickle
import resource
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import codec_traps
import codec_types
import numpy as np

from pyboinc.codec import Budget, Registry, RejectedResult, decode
from pyboinc.codec.inspection import COLLECTIONS, MAPPINGS
from pyboinc.codec.loader import _free_what_was_built
from pyboinc.system.process_table import MAX_RSS_UNIT

CLASSES = Registry.from_modules([codec_traps, codec_types])
MAX_CPU_SECONDS = 0.1  # the limits for loading one pickle
MAX_KILOBYTES = 64 * 1024

# Decode numpy values now, so that the imports for the first array cause no audit events later.
for _value in (np.zeros(1), np.float64(1)):
    decode(pickle.dumps(_value), CLASSES)

AUDIT_EVENTS: list[str] = []
_DECLARED_FLAG_VALUES = frozenset(codec_types.IntFlags._value2member_map_)
_is_recording = False


def _audit_hook(event: str, args: tuple[Any, ...]) -> None:
    if not _is_recording:
        return  # an audit hook cannot be removed, so it also runs during all other tests
    # The loader itself calls id(), and reads __code__ to find out whether `dataclasses` generated a
    # __hash__.  Any other event would have been caused by the pickle.
    is_expected = event == "builtins.id" or args[1:] == ("__code__",)
    if not is_expected and not _is_freeing(event):
        AUDIT_EVENTS.append(event)


def _is_freeing(event: str) -> bool:
    """Return whether *event* comes directly from the loader's code that frees a rejected value."""
    global _is_recording
    _is_recording = False  # inspecting a frame causes an audit event too
    caller = sys._getframe(1).f_back
    is_from_loader = caller is not None and caller.f_code is _free_what_was_built.__code__
    _is_recording = True
    return is_from_loader and event in ("gc.get_referents", "object.__getattr__")


sys.addaudithook(_audit_hook)


@contextmanager
def record_audit_events() -> Iterator[None]:
    """Collect in `AUDIT_EVENTS` the audit events of the block, such as imports and opened files."""
    global _is_recording
    AUDIT_EVENTS.clear()
    codec_traps.ran.clear()
    was_enabled = gc.isenabled()
    gc.disable()  # finalizers of other tests' garbage could cause audit events
    _is_recording = True
    try:
        yield
    finally:
        _is_recording = False
        if was_enabled:
            gc.enable()


def value_or_rejection(data: bytes, budget: Budget) -> Any:
    """Decode *data*, and return the value or the `RejectedResult` that was raised."""
    try:
        return decode(data, CLASSES, budget)
    except RejectedResult as error:
        return error


def clear_flag_combinations() -> None:
    """Clear the flag combinations that earlier tests left in the caches of `enum` and the codec."""
    cache = codec_types.IntFlags._value2member_map_
    for value in set(cache) - _DECLARED_FLAG_VALUES:
        del cache[value]
    CLASSES.by_class.pop(codec_types.IntFlags, None)
    CLASSES._by_name.pop(("codec_types", "IntFlags"), None)


def is_inert(value: Any) -> bool:
    """Whether *value* is made of plain types and of instances of the registry's classes."""
    unvisited = [value]
    seen = set()
    while unvisited:
        item = unvisited.pop()
        if id(item) in seen:
            continue
        seen.add(id(item))
        if type(item) in COLLECTIONS:
            unvisited += list(item)
        elif type(item) in MAPPINGS:
            unvisited += [*dict.keys(item), *dict.values(item)]
        elif type(type(item)) is type and type(item) in CLASSES.by_class:
            unvisited += CLASSES.by_class[type(item)].children(item)
        elif (
            isinstance(item, type | memoryview)
            or callable(item)
            or (type(item).__module__ not in INERT_MODULES and type(item) not in CLASSES.by_class)
        ):
            return False
    return True


INERT_MODULES = (
    "builtins",
    "datetime",
    "decimal",
    "fractions",
    "pathlib",
    "random",
    "time",
    "uuid",
    "numpy",
    "numpy.dtypes",
    "numpy.rec",
    "numpy.random._generator",
    "numpy.random.mtrand",
    "pathlib._local",  # where Python 3.13 defines the paths
)
"""The modules whose types may appear in an inert value."""

BUDGET = Budget()


def best_load_seconds(data: bytes, seconds: float) -> float:
    """Return the time needed to load *data*, given that a first attempt took *seconds*.

    If that exceeds the limit, return the best of three attempts, because a full garbage collection
    may have slowed the first.
    """
    for _ in range(2 if seconds > MAX_CPU_SECONDS else 0):
        started = time.thread_time()
        value_or_rejection(data, BUDGET)
        seconds = min(seconds, time.thread_time() - started)
    return seconds


def find_problem(data: bytes) -> tuple[str, Any]:
    """Load *data*; return a description of any problem ("" if none), and the value or rejection."""
    memory = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    started = time.thread_time()
    try:
        with record_audit_events():
            result = value_or_rejection(data, BUDGET)
    except BaseException as error:  # noqa: BLE001 - nothing but RejectedResult may be raised
        return f"raised {type(error).__name__}", None
    seconds = time.thread_time() - started
    growth = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - memory
    extra_kilobytes = growth * MAX_RSS_UNIT // 1024
    if AUDIT_EVENTS or codec_traps.ran:
        return f"did something: {AUDIT_EVENTS} {codec_traps.ran}", result
    if len(data) < 10_000 and (seconds := best_load_seconds(data, seconds)) > MAX_CPU_SECONDS:
        return f"took {seconds:.3f} s", result
    # The limit allows for the permitted copies, plus the size of the pickle itself.
    if extra_kilobytes > MAX_KILOBYTES + len(data) // 1024:
        return f"took {extra_kilobytes} kB", result
    if type(result) is RejectedResult:
        message = str(result)
        if len(message) > 300 or not message.isascii() or not message.isprintable():
            return "has a message that no log should have", result
    elif not is_inert(result):
        return "gave what is not inert", result
    return "", result
