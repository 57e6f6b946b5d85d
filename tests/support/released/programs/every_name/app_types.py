from dataclasses import dataclass
from typing import NamedTuple

from pyboinc import close_to


@dataclass
class Input:
    number: int


class Output(NamedTuple):
    square: float


def validate(output):
    return output.square >= 0


compare = close_to(relative=1e-9, absolute=0.0)
