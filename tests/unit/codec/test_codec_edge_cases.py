"""Tests of the codec with unusual classes, attribute names and keys, and of its caches.

Some pickles are assembled by hand with the helpers of `codec_hostile`.  In them, ``b"b"`` is the
opcode BUILD, which sets an object's state, and ``b"\\x85R"`` calls a class with one argument.

A *rebuilder* is the object that a registry creates, and caches, for decoding one class.
"""

from __future__ import annotations

import pickle
import sys
import uuid
from typing import Any

import codec_types
import pytest
from codec_hostile import dict_of, list_of, name, new, number, pickled, text
from codec_types import Plain

from pyboinc.codec import Budget, EncodeError, Registry, RejectedResult, decode, encode
from pyboinc.codec.load_context import LoadContext
from pyboinc.codec.registry import ImportableClassRegistry

CLASSES = Registry.from_modules([codec_types])
HASH_MODULUS = 2**61 - 1  # the smallest positive integer that does not hash to itself


@pytest.mark.parametrize("name", ["not a name", "__class__", 5])
def test_invalid_attribute_names_are_rejected(name: Any) -> None:
    value = Plain()
    vars(value)[name] = vars(value).pop("value") or 1
    CLASSES.rebuilder("codec_types", "Plain")
    with pytest.raises(EncodeError):
        encode(value, "output", CLASSES)


def test_object_state_can_be_set_only_once() -> None:
    state = dict_of(text("value"), number(1)) + b"b"
    assert decode(pickled(new("codec_types", "Plain"), state), CLASSES) == Plain(1)
    with pytest.raises(RejectedResult, match=r"attributes of a Plain are set twice"):
        decode(pickled(new("codec_types", "Plain"), state, state), CLASSES)


def test_instance_of_replaced_class_cannot_be_encoded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The receiver would rebuild it as an instance of the new class with that name."""
    value = Plain(1)
    encode(value, "output", CLASSES)
    monkeypatch.setattr(codec_types, "Plain", type("Plain", (), {}))
    with pytest.raises(EncodeError):
        encode(value, "output", CLASSES)


# ---- keys that are numbers -----------------------------------------------------------


@pytest.mark.parametrize("others", [[], ["text"], [0.5]])
@pytest.mark.parametrize("large_key", [HASH_MODULUS, -HASH_MODULUS, 2 * HASH_MODULUS])
def test_int_hash_collisions_are_counted_from_modulus_up(large_key: int, others: Any) -> None:
    """Smaller integers hardly ever collide, so the loader does not track their hashes."""
    for key, is_tracked in (
        (large_key, True),
        (HASH_MODULUS - 1, False),
        (1 - HASH_MODULUS, False),
    ):
        context = LoadContext(b"", CLASSES, Budget())
        context.keys.check([0, 7, key, *others])
        tracked_keys = [tracked for keys in context.keys.by_hash.values() for tracked in keys]
        assert (key in tracked_keys) == is_tracked
        assert 7 not in tracked_keys


# ---- classes -------------------------------------------------------------------------


def test_class_inspection_is_cached() -> None:
    for classes in (Registry.from_modules([codec_types]), ImportableClassRegistry({})):
        rebuilder = classes.rebuilder("codec_types", "Plain")
        assert rebuilder is not None and rebuilder is classes.rebuilder("codec_types", "Plain")
        assert classes.by_class[Plain] is rebuilder
    for unknown in (("codec_types", "Missing"), ("missing", "Plain"), ("os", "path")):
        assert ImportableClassRegistry({}).rebuilder(*unknown) is None


def test_list_state_is_rejected_without_dataclasses_module(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a dataclass may have a list as its state; checking that must not need the module."""
    data = pickled(new("codec_types", "Plain"), b"]", b"b")
    for loaded in (True, False):
        if not loaded:
            monkeypatch.delitem(sys.modules, "dataclasses")
        with pytest.raises(
            RejectedResult, match="Plain was pickled with a different number of fields"
        ):
            decode(data, CLASSES)


def test_enum_lookup_does_not_call_missing_hook() -> None:

    class Strange(codec_types.Flags.__base__):  # type: ignore[misc, name-defined]  # enum.Flag
        A = 1

        def _missing_(self, value):  # type: ignore[override]
            raise AssertionError("code of the user's")

    Strange.__module__ = "strange"
    Strange.__qualname__ = "Strange"
    classes = Registry({("strange", "Strange"): Strange})
    member = name("strange", "Strange")
    assert decode(pickled(member, number(1), b"\x85R"), classes) is Strange.A
    for value in (number(2), text("A"), b"N"):
        with pytest.raises(RejectedResult, match=r"strange\.Strange has no member with the value"):
            decode(pickled(member, value, b"\x85R"), classes)


def test_trusted_setstate_is_called_for_any_state() -> None:
    """Each item in the state, at any depth, uses 64 bytes of the ``Budget`` for decoding."""

    class Counted:
        def __setstate__(self, state: dict[str, Any]) -> None:
            self.seen = sorted(state)

    Counted.__module__ = "counted"
    Counted.__qualname__ = "Counted"
    classes = Registry({("counted", "Counted"): Counted}, [Counted])
    items = [text("a"), number(1), text("b"), list_of(*[list_of(number(n)) for n in range(20)])]
    data = pickled(new("counted", "Counted"), dict_of(*items), b"b")
    item_count = 2 + 2 + 20 + 20  # the keys, the values, the inner lists, and their numbers

    assert vars(decode(data, classes, Budget(bytes=64 * item_count))) == {"seen": ["a", "b"]}
    with pytest.raises(RejectedResult, match="bytes of copies"):
        decode(data, classes, Budget(bytes=64 * item_count - 1))


@pytest.mark.parametrize("safe", uuid.SafeUUID)
def test_uuid_accepts_is_safe_and_rejects_extra_state(safe: uuid.SafeUUID) -> None:
    value = uuid.UUID(int=5, is_safe=safe)
    assert decode(pickle.dumps(value, 4), CLASSES) == value
    with_extra_state = pickled(
        new("uuid", "UUID"), dict_of(text("int"), number(5), text("hex"), number(5)), b"b"
    )
    with pytest.raises(RejectedResult, match="a UUID without a valid number"):
        decode(with_extra_state, CLASSES)


def test_excessive_nesting_is_reported_with_location() -> None:
    value: list[Any] = []
    for _ in range(9):
        value = [value]
    with pytest.raises(EncodeError) as caught:
        encode(value, "input", CLASSES, Budget(depth=5))
    assert str(caught.value) == "input[0][0][0][0][0]: nested more than 5 deep"


def test_sorting_sets_keeps_persistent_ids() -> None:
    """``in_order`` pickles a value again to sort its sets, and must use ``persistent_id`` too."""

    class Paths(Registry):
        def __init__(self, directory: str) -> None:
            super().__init__({})
            self.persistent_id = lambda item: "data" if item == f"{directory}/data" else None
            self.persistent_load = lambda name: f"{directory}/{name}"

    data = encode(["/here/data", {"/here/data", 1}], "output", Paths("/here"), in_order=True)

    assert decode(data, Paths("/there")) == ["/there/data", {"/there/data", 1}]
