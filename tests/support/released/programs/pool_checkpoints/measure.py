"""Calls that save checkpoints.  Each result has a text that no second call would draw again.

``measure`` uses PyBOINC itself, whereas ``apply`` reaches it only through its argument.
"""

import secrets

from pyboinc import ProcessPoolExecutor, pyboinc_load_checkpoint, pyboinc_save_checkpoint


def measure(number):
    text = pyboinc_load_checkpoint() or secrets.token_hex(4)
    pyboinc_save_checkpoint(text)
    return number**2, text


def apply(function, number):
    return function(number)


if __name__ == "__main__":
    with ProcessPoolExecutor() as pool:
        for result in pool.map(measure, range(3)):
            print(*result)
        print(*pool.submit(apply, measure, 3).result())
