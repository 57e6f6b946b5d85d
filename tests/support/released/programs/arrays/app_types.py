from dataclasses import dataclass
from enum import Enum

import numpy


class Shape(Enum):
    LINE = "line"
    RING = "ring"


@dataclass(frozen=True)
class Place:
    name: str
    height: float


@dataclass
class Input:
    number: int
    shape: Shape
    place: Place
    values: numpy.ndarray
    notes: dict


@dataclass
class Output:
    number: int
    total: numpy.float64
    values: numpy.ndarray
    place: Place
