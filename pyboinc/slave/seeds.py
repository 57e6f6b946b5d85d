"""Notes the seeds of a slave's random numbers, for the first jobs on this computer.

If a slave seeds its generator with a constant, all jobs draw the same numbers, and no result shows
that.  So the emulated project has a file for these notes, which the master reads
(``master/seed_comparison.py``).  Volunteers' computers have no such file.
"""

from __future__ import annotations

import os
import sys
from hashlib import blake2b
from zlib import crc32

from pyboinc.slave.calls.random_seeds import numpy_seed_sequence
from pyboinc.slave.calls.random_streams import generator_of_module, generators_in

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from types import FrameType
    from typing import Any


def note_seeds(notes: int, job_input: bytes) -> None:
    """Append a line to the open file *notes* for each generator that the slave has now.

    The line also has a checksum of *job_input*, because the same job may be done twice.
    """
    digests = {_seed_digest(generator) for generator in _generators()}
    checksum = crc32(job_input)
    os.write(notes, b"".join(b"%08x %s\n" % (checksum, digest) for digest in sorted(digests)))


def _generators() -> list[Any]:
    """Return the generators of modules, and those in local variables of running functions."""
    values = [generator_of_module("random"), generator_of_module("numpy")]
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        values += frame.f_locals.values()
        frame = frame.f_back
    return generators_in(values)


def _seed_digest(generator: Any) -> bytes:
    """Return a digest that is the same for generators with the same seed.

    Older kinds don't keep their seed.  Their state is digested instead, of which most stays the
    same until some hundred numbers were drawn.
    """
    if hasattr(generator, "getstate"):  # of the module random
        seed: Any = generator.getstate()[1][:-1]
    elif hasattr(generator, "initial_seed"):  # of torch
        seed = generator.initial_seed()
    elif hasattr(generator, "get_state"):  # numpy's RandomState
        seed = generator.get_state(legacy=False)["state"]["key"].tolist()
    else:
        sequence = numpy_seed_sequence(getattr(generator, "_bit_generator", generator))
        seed = getattr(sequence, "entropy", id(generator)), getattr(sequence, "spawn_key", ())
    return blake2b(repr(seed).encode(), digest_size=8).hexdigest().encode()
