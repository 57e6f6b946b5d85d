"""Makes the random numbers of a simulated master repeatable, even if the program sets no seed.

Two runs then make the same calls and can be compared.  ``secrets`` and ``os.urandom`` stay random.
"""

from __future__ import annotations

import random
import sys
from importlib import import_module

_STATE_BITS = 624 * 32
"""As many as the system gives, so that PyBOINC does not take the seed for the program's choice."""


def fix_entropy(number: int) -> None:
    """Seed ``random`` and numpy's generators from *number*, in place of the system's entropy."""
    source = random.Random(number)
    random.seed(source.getrandbits(_STATE_BITS))
    if "numpy" in sys.modules:  # the fork server has imported it if the program does
        numpy_random = import_module("numpy.random")
        vars(numpy_random.bit_generator)["randbits"] = source.getrandbits
        numpy_random.seed()
