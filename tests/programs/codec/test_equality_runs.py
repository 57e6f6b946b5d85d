"""Tests `same_value` on all sample values, and in processes with other hash seeds.

The quick tests are in ``test_equality.py``.
"""

from __future__ import annotations

import os
import subprocess
import sys

import codec_types
from codec_equality import CLASSES, same
from source import IMPORT_PATH

from pyboinc.codec import decode, encode, same_value

VALUES = {
    **codec_types.plain_values(),
    **codec_types.class_values(),
    **{"numpy: " + name: value for name, value in codec_types.numpy_values().items()},
}


def test_two_encodings_of_value_compare_equal() -> None:
    for name, value in VALUES.items():
        assert same(value, value), name


def test_sorted_encoding_preserves_value() -> None:
    """``in_order`` sorts the items of sets.  It acts only on a value with a set, so add one."""
    for name, value in VALUES.items():
        in_order = encode([value, {"a"}], in_order=True)
        assert same_value(in_order, encode([value, {"a"}]), CLASSES), name


def test_all_different_values_differ() -> None:
    """Each sample value is compared with the next one."""
    values = list(VALUES.items())
    for i, (name, value) in enumerate(values):
        other_name, other = values[(i + 1) % len(values)]
        assert not same(value, other), (name, other_name)


def test_comparison_is_independent_of_hash_seed() -> None:
    """A resumed master has another hash seed, and must still recognise its earlier inputs."""
    first, second = encode_with_two_hash_seeds("encode(value)")

    assert first != second
    assert same_value(first, second, CLASSES)


def test_output_bytes_are_independent_of_hash_seed() -> None:
    """Otherwise the outputs of two hosts would never agree if the validator compares bytes."""
    first, second = encode_with_two_hash_seeds("encode(value, in_order=True)")

    assert first == second
    value = decode(first, CLASSES).value
    assert value[0] == {f"word{i}" for i in range(50)} and value[0] is value[1]
    assert value[2] == {"a": {1, "b", ("c", frozenset("de"))}}


def encode_with_two_hash_seeds(expression: str) -> list[bytes]:
    """Evaluate *expression*, which encodes a value with sets, under two different hash seeds."""
    program = (
        "import sys; from pyboinc.codec import encode; import codec_types as t\n"
        "words = {'word%d' % i for i in range(50)}\n"
        "value = t.Plain([words, words, {'a': {1, 'b', ('c', frozenset('de'))}}])\n"
        f"sys.stdout.buffer.write({expression})"
    )
    outputs = []
    for seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": IMPORT_PATH}
        command = [sys.executable, "-c", program]
        outputs.append(subprocess.run(command, env=environment, stdout=-1, check=True).stdout)
    return outputs
