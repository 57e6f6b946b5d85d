"""Calls on hosts that share two large values, and whose results only pickle can load.

Each result has a text that no call would draw again.
"""

import secrets
import time
from functools import partial
from logging import makeLogRecord

import numpy as np

from pyboinc import ProcessPoolExecutor

TABLE = bytes(2 << 20) + b"\x07"


def measure(grid, number):
    time.sleep(0.1)  # so that some have not started when the program is killed
    value = number * int(grid[-1]) + TABLE[-1]
    return makeLogRecord({"msg": f"{value} {secrets.token_hex(4)}"})


if __name__ == "__main__":
    grid = np.zeros(1 << 18)
    grid[-1] = 10
    with ProcessPoolExecutor(serve="127.0.0.1:0", trust_results=True, skip_trial=True) as pool:
        for record in pool.map(partial(measure, grid), range(8), buffersize=3):
            print(record.getMessage(), flush=True)
