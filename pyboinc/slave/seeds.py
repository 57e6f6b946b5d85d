"""Records the random seeds of a job, so that the submitting program can detect shared seeds.

If a job seeds its generator with a constant, all jobs draw the same numbers, and nothing in the
results reveals it.  The first jobs that run on the user's own computer therefore record a digest of
each seed, and ``master/reporting/slave_reports.py`` warns if different inputs have a digest in
common.
"""

from __future__ import annotations

import sys
from hashlib import blake2b
from random import Random
from zlib import crc32

from pyboinc.slave.random_generators import generator_of_module, generators_in, numpy_seed_sequence

TYPE_CHECKING = False
if TYPE_CHECKING:  # the module typing takes longer to import than all of this
    from types import FrameType
    from typing import Any


def seeds_record(job_input: bytes) -> bytes:
    """Return a line "CHECKSUM DIGEST" for each distinct seed in this process.

    The checksum of *job_input* identifies the job, so that two instances of the same job are not
    mistaken for different jobs with the same seed.
    """
    digests = set(seed_digests(_locals_on_stack()).values())
    checksum = crc32(job_input)
    return b"".join(b"%08x %s\n" % (checksum, digest) for digest in sorted(digests))


def seed_digests(values: list[Any]) -> dict[int, bytes]:
    """Return the seed's digest, by ``id``, for the global generators and those in *values*."""
    found = generators_in([generator_of_module("random"), generator_of_module("numpy"), *values])
    return {id(item): _seed_digest(item) for item in found if _seed_of(item) is not None}


def _locals_on_stack() -> list[Any]:
    values: list[Any] = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        values += frame.f_locals.values()
        frame = frame.f_back
    return values


def _seed_digest(generator: Any) -> bytes:
    return blake2b(repr(_seed_of(generator)).encode(), digest_size=8).hexdigest().encode()


def _seed_of(generator: Any) -> Any:
    """Return a value that is the same for generators with the same seed; None if it is unknown.

    A Mersenne Twister does not keep its seed, so the words of its state stand in for it.  They
    change only once every few hundred numbers, so generators with the same seed match as long as
    they have drawn about equally many.
    """
    if isinstance(generator, Random):
        *words, _position = Random.getstate(generator)[1]
        return words
    if hasattr(generator, "initial_seed"):  # torch
        return generator.initial_seed()
    bit_generator = getattr(generator, "_bit_generator", generator)  # numpy
    if hasattr(generator, "get_state") and type(bit_generator).__name__ == "MT19937":
        return bit_generator.state["state"]["key"].tolist()  # a RandomState has no seed sequence
    sequence = numpy_seed_sequence(bit_generator)
    return (sequence.entropy, sequence.spawn_key) if hasattr(sequence, "entropy") else None
