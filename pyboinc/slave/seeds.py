"""Records the random seeds of the first local jobs, to detect jobs that share a seed.

If a job seeds its generator with a constant, all jobs draw the same numbers, and nothing in the
results reveals it.  The emulator therefore provides a file for these records, which
``master/seed_comparison.py`` reads.  Volunteers' computers have no such file.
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


def write_seeds(descriptor: int, job_input: bytes) -> None:
    """Write one line to the file *descriptor* for each distinct seed in this process.

    Each line includes a checksum of *job_input*, because the same job may run twice.
    """
    digests = {_seed_digest(generator) for generator in _generators()}
    checksum = crc32(job_input)
    lines = [b"%08x %s\n" % (checksum, digest) for digest in sorted(digests)]
    os.write(descriptor, b"".join(lines))


def _generators() -> list[Any]:
    """Return the global generators, and those reachable from locals on the call stack."""
    values = [generator_of_module("random"), generator_of_module("numpy")]
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        values += frame.f_locals.values()
        frame = frame.f_back
    return generators_in(values)


def _seed_digest(generator: Any) -> bytes:
    """Return a digest that is the same for generators with the same seed.

    Mersenne Twister generators do not keep their seed, so their state is hashed instead.  Apart
    from the position, that state changes only once every few hundred numbers.
    """
    if hasattr(generator, "getstate"):  # random.Random; [:-1] drops the position
        seed: Any = generator.getstate()[1][:-1]
    elif hasattr(generator, "initial_seed"):  # torch.Generator
        seed = generator.initial_seed()
    elif hasattr(generator, "get_state"):  # numpy's RandomState
        seed = generator.get_state(legacy=False)["state"]["key"].tolist()
    else:
        sequence = numpy_seed_sequence(getattr(generator, "_bit_generator", generator))
        seed = getattr(sequence, "entropy", id(generator)), getattr(sequence, "spawn_key", ())
    return blake2b(repr(seed).encode(), digest_size=8).hexdigest().encode()
