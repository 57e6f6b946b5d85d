"""Tests that hostile pickles run no code, change nothing, and take bounded time and memory.

Most of the pickles are the `PAYLOADS` of `codec_hostile`.

A *trap* is a function or method of `codec_traps` that only records that it was called.  The
*budget* holds the loader's limits, such as the bytes that it may copy.
"""

from __future__ import annotations

import copyreg
import pickle
import tracemalloc
from typing import Any

import codec_hostile
import codec_traps
import codec_types
import numpy as np
import pytest
from codec_hostile import PAYLOADS, pickled
from codec_watch import (
    AUDIT_EVENTS,
    CLASSES,
    record_audit_events,
    value_or_rejection,
)

from pyboinc.codec import Budget, RejectedResult, decode
from pyboinc.codec.global_names import KNOWN_GLOBALS
from pyboinc.codec.inspection import validate_value
from pyboinc.codec.load_context import Refusal

GROUPS = sorted({label.partition(":")[0] for label in PAYLOADS})


def test_there_are_enough_payloads() -> None:
    assert len(PAYLOADS) > 1_500 and len(GROUPS) == 9


def test_payloads_execute_under_stdlib_pickle() -> None:
    """This shows that the payloads are real attacks.  They call only the harmless traps."""
    fired = 0
    for label, data in PAYLOADS.items():
        if "codec_traps" in label or label in ("calls: call, then POP", "calls: nested pickle"):
            codec_traps.ran.clear()
            try:
                pickle.loads(data)
            except Exception:  # noqa: BLE001 - a trap may have run before the error
                pass
            fired += bool(codec_traps.ran)
    assert fired >= 5


COPYING_PAYLOADS = [label for label in PAYLOADS if label.startswith("costs: copies")]


@pytest.mark.parametrize("label", COPYING_PAYLOADS)
def test_copies_count_against_budget(label: str) -> None:
    result = value_or_rejection(PAYLOADS[label], Budget(bytes=5_000_000))

    assert "of copies" in result.reason


def test_copies_that_are_kept_stay_within_the_budget() -> None:
    """The payload makes copies (opcode ``R``) and drops each (``0``, POP).  Here they are kept."""
    without_pops = PAYLOADS["costs: copies of bytes"].replace(b"R0", b"R")
    tracemalloc.start()
    try:
        value_or_rejection(without_pops, Budget(bytes=10_000_000))
        assert tracemalloc.get_traced_memory()[1] < 30_000_000
    finally:
        tracemalloc.stop()


# ---- budgets -------------------------------------------------------------------------------


def nested(depth: int) -> Any:
    """Return lists that are nested *depth* levels deep."""
    value: list[Any] = []
    for _ in range(depth - 1):
        value = [value]
    return value


@pytest.mark.parametrize(
    ("limit", "within", "beyond", "reason"),
    [
        ({"bytes": 100}, b"x" * 50, b"x" * 100, "bytes; at most 100 may be read"),
        ({"opcodes": 50}, [None] * 40, [None] * 50, "more than 50 opcodes"),
        ({"depth": 10}, nested(10), nested(11), "nested more than 10 deep"),
        ({"depth": 10}, (nested(9), 1), (nested(10), 1), "nested more than 10 deep"),
        ({"integer": 20}, 2**159 - 1, 2**159, "an integer of more than 20 bytes"),
        ({"key": 4}, {(1, 2, 3)}, {(1, 2, 3, 4)}, "a key of more than 4 parts"),
        ({"unfolded": 10}, [[1, 2]] * 2, [[1, 2, 3]] * 3, "shared references that expand to more"),
        ({"opcodes": 90}, {(1, 2)}, {(n, 2): 1 for n in range(31)}, "more than 90"),
    ],
)
def test_each_budget_is_enforced_at_its_limit(
    limit: dict[str, int], within: Any, beyond: Any, reason: str
) -> None:
    # This limit counts an item once for each reference to it, so the lists must be the same object.
    if "unfolded" in limit:
        within = [within[0]] * 2
        beyond = [beyond[0]] * 3
    assert decode(pickle.dumps(within, 4), CLASSES, Budget(**limit)) == within
    with pytest.raises(RejectedResult, match=reason):
        decode(pickle.dumps(beyond, 4), CLASSES, Budget(**limit))


class Unknown:
    """A class that is in no registry."""


@pytest.mark.parametrize("disallowed", [Unknown(), next(iter(KNOWN_GLOBALS.values()))])
def test_final_check_finds_disallowed_objects(disallowed: Any) -> None:
    for value in ([0, disallowed], [{disallowed: 1}], ({1: disallowed},)):
        with pytest.raises(Refusal, match="where a value should be"):
            validate_value(value, {}, Budget(), {})


def test_shared_dicts_count_at_expanded_size() -> None:
    """``validate_value`` is the loader's final check of a value, and returns its item count."""
    shared = {1: 2, 3: 4}
    other: list[Any] = [{1: 2}]

    assert validate_value([shared, shared, {}], {}, Budget(unfolded=12), {}) == 3 + 4
    for value in ([shared] * 3, [shared, [shared, {}], [shared, {}]], [other, [*other, {}]] * 2):
        with pytest.raises(Refusal, match="shared references that expand to more than 12 items"):
            validate_value(value, {}, Budget(unfolded=12), {})


def test_reused_keys_count_against_shared_budget() -> None:
    """The pickle uses one tuple of 60 items as a key 20,000 times."""
    key = codec_hostile.MARK + b"K\x01" * 60 + b"t" + b"\x94" + b"0"
    many = b"(" + (b"h\x00" + b"N") * 20_000 + b"u"

    with pytest.raises(RejectedResult, match="the keys have more than 200000 parts"):
        decode(pickled(key, b"}", many), CLASSES)


@pytest.mark.parametrize("count", [64, 65])
def test_keys_with_colliding_hashes_are_limited(count: int) -> None:
    keys = {n * (2**61 - 1) for n in range(1, count + 1)}
    result = value_or_rejection(pickle.dumps([keys, dict.fromkeys(keys)], 4), Budget())

    assert result == [keys, dict.fromkeys(keys)] if count == 64 else "same hash" in result.reason


def test_hash_collisions_of_negative_numbers_are_allowed() -> None:
    """In Python, -1 and -2 have the same hash, and so do tuples that differ only in these."""
    grid = {(x, y, z): 0.0 for x in range(-5, 5) for y in range(-5, 5) for z in range(-5, 5)}

    assert decode(pickle.dumps(grid, 4), CLASSES) == grid


def test_rejection_reports_opcode_offset() -> None:
    with pytest.raises(RejectedResult) as caught:
        decode(pickled(b"NNN", codec_hostile.name("os", "system")), CLASSES)

    assert caught.value.offset == len(b"\x80\x04NNN") + len(b"\x8c\x02os\x8c\x06system")
    assert caught.value.reason == "os.system is not a class of this job"


def test_every_truncation_is_refused() -> None:
    values = [codec_types.Plain([1.5, {"a": (1, 2)}, np.arange(5), {codec_types.Colour.RED}])]
    for protocol in (2, 3, 4, 5):
        data = pickle.dumps(values, protocol)
        for end in range(len(data)):
            assert isinstance(value_or_rejection(data[:end], Budget()), RejectedResult)


def test_registered_copyreg_extension_is_rejected() -> None:
    codec_traps.ran.clear()  # an earlier test may have triggered traps on purpose
    copyreg.add_extension("codec_traps", "fire", 240)
    try:
        with pytest.raises(RejectedResult, match="the opcode 0x82 is not allowed"):
            decode(pickled(b"\x82\xf0", b")R"), CLASSES)
        assert codec_traps.ran == []
    finally:
        copyreg.remove_extension("codec_traps", "fire", 240)


def test_enums_pickled_by_early_python_3_11_are_read() -> None:
    """Python 3.11.0 pickled members as ``getattr(Class, "NAME")``, and flags as ``A | B``."""
    colour = codec_hostile.name("codec_types", "Colour")
    red = codec_hostile.call("builtins", "getattr", colour, codec_hostile.text("RED"))
    flags = [codec_hostile.call("codec_types", "Flags", codec_hostile.number(n)) for n in (1, 4)]
    both = codec_hostile.call("_operator", "or_", *flags)
    flag_or_integer = codec_hostile.call("operator", "or_", flags[0], codec_hostile.number(2))

    assert decode(pickled(red), CLASSES) is codec_types.Colour.RED
    assert decode(pickled(both), CLASSES) == codec_types.Flags.R | codec_types.Flags.X
    assert decode(pickled(flag_or_integer), CLASSES) == codec_types.Flags.R | codec_types.Flags.W


def test_cached_flag_combinations_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """`enum` caches each combination of flags forever, so a pickle could fill the memory.

    The loader therefore limits the number of new combinations, but not the use of known ones.
    """
    rebuilder = CLASSES.rebuilder("codec_types", "IntFlags")
    known_combinations = pickle.dumps([codec_types.IntFlags(n) for n in (1, 2, 3, 7, 8)] * 2_000, 4)
    new = pickled(codec_hostile.call("codec_types", "IntFlags", codec_hostile.number(7 << 20)))

    assert len(decode(known_combinations, CLASSES)) == 10_000
    monkeypatch.setattr(rebuilder, "new_flags", rebuilder.MAX_NEW_FLAGS_IN_PROGRAM - 1)
    last = pickled(codec_hostile.call("codec_types", "IntFlags", codec_hostile.number(5 << 20)))
    assert decode(last, CLASSES) == 5 << 20
    assert len(decode(known_combinations, CLASSES)) == 10_000
    with pytest.raises(RejectedResult, match="too many combinations"):
        decode(new, CLASSES)


def test_mutating_state_after_build_does_not_change_object() -> None:
    value = decode(PAYLOADS["attributes: state changed later"], CLASSES)

    assert object.__getattribute__(value, "__dict__") == {}


def test_benign_pickle_runs_no_user_code() -> None:
    state = {"value": 1, "other": [1]}
    instance = object.__new__(codec_traps.Trap)
    object.__getattribute__(instance, "__dict__").update(state)
    with_post_init = object.__new__(codec_traps.PostInit)
    data = pickle.dumps([instance, with_post_init, codec_traps.TrapFloat(2.5)], 4)

    with record_audit_events():
        copy = decode(data, CLASSES)

    assert (AUDIT_EVENTS, codec_traps.ran) == ([], [])
    assert object.__getattribute__(copy[0], "__dict__") == state
