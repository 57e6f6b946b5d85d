"""Ten slow calls of a pool.  Each result has a text that no second call would draw again."""

import secrets
import time

from pyboinc import Executor


def measure(number):
    time.sleep(0.1)  # so that some have not started when the program is killed
    return number**2, secrets.token_hex(4)


if __name__ == "__main__":
    with Executor() as pool:
        for result in pool.map(measure, range(10), buffersize=3):
            print(*result, flush=True)
