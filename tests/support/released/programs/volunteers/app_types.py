from dataclasses import dataclass


@dataclass
class Input:
    number: int


@dataclass
class Output:
    square: int
