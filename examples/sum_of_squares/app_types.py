"""The input (a number) and the output (its square)."""

from typing import NamedTuple


class Input(NamedTuple):
    number: int


class Output(NamedTuple):
    square: int
