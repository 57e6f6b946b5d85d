"""Makes the random numbers of a simulated master repeatable, even if the program sets no seed.

Two runs then make the same calls and can be compared.  ``secrets`` and ``os.urandom`` stay random.
"""

from __future__ import annotations

import os
import random
import sys
from importlib import import_module
from typing import Any

from pyboinc.utils.introspection.user_code import is_users_file

_STATE_BITS = 624 * 32
"""The size of a seed, equal to that of a seed from the operating system."""


def fix_entropy(number: int) -> None:
    """Seed ``random`` and numpy's generators from *number*, in place of the system's entropy."""
    source = random.Random(number)
    # Reseed in forks, or all calls of a pool would draw the same numbers.
    os.register_at_fork(after_in_child=source.seed)
    random.seed(source.getrandbits(_STATE_BITS))
    real_seed = random.Random.seed

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        # Only a ``Random()`` in the user's code gets a repeatable seed.  ``tempfile`` creates one
        # too, and needs names that nobody can guess.
        creator = sys._getframe(1).f_back  # the caller of Random.__init__
        if a is None and creator is not None and is_users_file(creator.f_code.co_filename):
            a = source.getrandbits(_STATE_BITS)
        real_seed(self, a, version)

    random.Random.seed = seed  # type: ignore[method-assign]  # the patch affects only this process
    # The program has not started yet.  But if it uses numpy, the fork server has imported that.
    if "numpy" in sys.modules:
        numpy_random = import_module("numpy.random")
        # numpy calls this function to seed a generator that gets no seed.
        vars(numpy_random.bit_generator)["randbits"] = source.getrandbits
        numpy_random.seed()
