"""Calls of a pool that read a file and write one each, with a text that none would draw again."""

import secrets
from pathlib import Path

from pyboinc import Executor


def measure(number):
    factor = int(Path("factor.txt").read_text())
    Path(f"sample_{number}.txt").write_text(f"{number * factor} {secrets.token_hex(4)}")
    return number


if __name__ == "__main__":
    with Executor() as pool:
        for number in pool.map(measure, range(4)):
            print(Path(f"sample_{number}.txt").read_text())
