"""Ten calls of a pool.  Each result has a text that no second call would draw again."""

import secrets
from dataclasses import dataclass

from scale import scaled

from pyboinc import Executor

OFFSET = 5


@dataclass
class Sample:
    number: int


def measure(sample):
    return scaled(sample.number) + OFFSET, secrets.token_hex(4)


if __name__ == "__main__":
    with Executor() as pool:
        for result in pool.map(measure, [Sample(number) for number in range(10)]):
            print(*result)
