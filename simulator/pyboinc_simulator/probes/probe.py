"""What a probe does to a job, and what it reports."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class Trait(StrEnum):
    """A way in which a host differs from this computer; the value completes "a host with"."""

    ENCODING = "another encoding"
    WINDOWS = "Windows"
    NO_NETWORK = "no network"
    NO_FILES = "none of your files"
    NO_PROGRAMS = "none of your programs"
    LAST_BITS = "other last bits"
    TIME_ZONE = "another time zone"
    FILE_ORDER = "another order of files"
    HASH_SEED = "another hash seed"
    # The rest confirm a cause, or make something happen that takes too long otherwise.
    ALL_FILES = "all of your files"
    FIXED_RANDOM = "fixed random numbers"
    FAST_CLOCK = "a fast clock"


class Step(StrEnum):
    """Something that a slave does."""

    CHECKPOINT = "checkpoint"
    WRITE = "write"
    """It opens a file in its working directory for writing, or renames one."""
    LOAD = "load"
    """It looks for a checkpoint."""
    LOOKUP = "lookup"
    """It looks for a file that it does not have, and that the program's directory has."""
    KILLED = "killed"


class Interruption(NamedTuple):
    """Where a slave is killed: before or after the *number*-th such *step* of its process."""

    step: str
    number: int
    is_after: bool


class Probe(NamedTuple):
    """One way to run a job.  It is resumed in its slot after each of the *interruptions*.

    Probes that differ only in *repetition* are separate runs.
    """

    traits: tuple[str, ...] = ()
    interruptions: tuple[Interruption, ...] = ()
    repetition: int = 0


class Observation(NamedTuple):
    """A :class:`Step` of the slave or its contact with a :class:`Trait`, at a user's line."""

    kind: str
    subject: str
    location: str
    details: dict[str, str]
    """At a checkpoint the slave's variables; at a write its ``mode``."""


class ProbeOrder(NamedTuple):
    """The instructions for one process of a probe, which it reads as JSON."""

    slot: str
    program_directory: str
    slave: str
    max_output: int
    users_directory: str
    traits: tuple[str, ...]
    interruption: Interruption | None
    observations_file: str
    debugger: tuple[int, int] | None
    """The descriptors on which a ``breakpoint()`` reads and writes."""
    parent: int
