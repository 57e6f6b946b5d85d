"""Forges the pickles of pandas values, and checks that they are rejected."""

from __future__ import annotations

from typing import Any

import codec_traps
import numpy as np
from codec_watch import CLASSES

from pyboinc.codec import (
    RejectedResult,
    decode,
)


def is_rejected(data: bytes) -> bool:
    """Return whether *data* is rejected, and check that no trap in `codec_traps` ran."""
    codec_traps.ran.clear()
    try:
        decode(data, CLASSES)
    except RejectedResult:
        return True
    finally:
        assert codec_traps.ran == []
    return False


class Call:
    """Pickles as the call ``function(*args)``, so that a test can choose the arguments."""

    def __init__(self, function: Any, args: Any) -> None:
        self.function = function
        self.args = args

    def __reduce__(self) -> Any:
        return self.function, self.args


TWO_ZEROS = np.zeros(2, "i4")


def dumps_unchecked(value: Any) -> bytes:
    """Pickle *value* as `encode` would, but without checking that the loader accepts it."""
    from pyboinc.codec import picklers

    return picklers.dumps(value)
