"""Every supported type of value round-trips.

The quick tests are in ``test_codec.py``.
"""

from __future__ import annotations

import codec_types
import pytest
from codec_equality import strictly_equal

from pyboinc.codec import (
    Registry,
    decode,
    encode,
)

CLASSES = Registry.from_modules([codec_types])
VALUES = {
    **codec_types.plain_values(),
    **codec_types.class_values(),
    **{"numpy: " + name: value for name, value in codec_types.numpy_values().items()},
}


@pytest.mark.parametrize("name", VALUES)
def test_every_value_type_round_trips(name: str) -> None:
    value = VALUES[name]

    assert strictly_equal(decode(encode(value, "input", CLASSES), CLASSES), value)
    assert encode(value) == encode(value, "output", CLASSES)
