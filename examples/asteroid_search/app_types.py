"""What a job is given and what it returns."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Motion:
    """How many pixels an object moves during the night."""

    down: int
    right: int


@dataclass(frozen=True, order=True)
class Peak:
    """The brightest pixel of a stack, in standard deviations above the sky."""

    significance: float
    row: int
    column: int
