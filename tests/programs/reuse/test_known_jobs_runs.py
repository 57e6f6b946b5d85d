"""Tests that equal inputs have equal hashes, also in different processes.

The quick tests are in ``test_known_jobs.py``.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from typing import Any

import codec_types
from codec_strategies import values
from hypothesis import given, settings
from source import IMPORT_PATH

from pyboinc.codec import Registry, decode, same_value
from pyboinc.reuse.known_jobs import key_of_value

CLASSES = Registry.from_modules([codec_types])


def key(value: Any, protocol: int = 4) -> bytes:
    """Return the hash of *value* after it has been pickled and decoded, as a job's input is."""
    return key_of_value(decode(pickle.dumps(value, protocol), CLASSES))


@settings(max_examples=60, deadline=None)
@given(values, values)
def test_equal_values_have_equal_keys(first: Any, second: Any) -> None:
    assert key(first, 4) == key(first, 5)
    same = same_value(pickle.dumps(first, 4), pickle.dumps(second, 4), CLASSES)
    assert (key(first) == key(second)) == same or (same and repr(first) != repr(second))


def test_a_key_is_the_same_in_each_process() -> None:
    """Each process has another hash seed, and so another order of its sets."""
    program = (
        "import codec_types as t; from pyboinc.codec import Registry, decode, encode\n"
        "from pyboinc.reuse.known_jobs import key_of_value\n"
        "classes = Registry.from_modules([t])\n"
        "words = t.Plain([{'word%d' % i for i in range(2000)}, frozenset({'a', ('b', 'c')})])\n"
        "for value in [words, *t.plain_values().values(), *t.class_values().values()]:\n"
        "    print(key_of_value(decode(encode(value), classes)).hex())"
    )
    outputs = set()
    for seed in ("1", "2"):
        environment = {
            **os.environ,
            "PYTHONHASHSEED": seed,
            "PYTHONPATH": IMPORT_PATH,
        }
        command = [sys.executable, "-c", program]
        outputs.add(
            subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True).stdout
        )
    assert len(outputs) == 1
