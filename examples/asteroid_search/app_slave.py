"""Adds up all exposures along one motion, and returns the brightest pixel and a picture."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
from app_types import Peak

from pyboinc import pyboinc_cores, pyboinc_get_input, pyboinc_return_output

MARGIN = 30  # no motion is larger

motion = pyboinc_get_input()
exposures = np.load("exposures.npy", mmap_mode="r")
side = exposures.shape[1] - 2 * MARGIN


def add_up(numbers):
    """Whole numbers give the same sum on every computer, with any number of threads."""
    total = np.zeros((side, side), dtype=np.int32)
    for number in numbers:
        top = MARGIN + motion.down * number // len(exposures)
        left = MARGIN + motion.right * number // len(exposures)
        total += exposures[number, top : top + side, left : left + side]
    return total


with ThreadPoolExecutor(pyboinc_cores()) as threads:
    stack = sum(threads.map(add_up, np.array_split(range(len(exposures)), pyboinc_cores())))

pixels = (255 * (stack - stack.min()) // np.ptp(stack)).astype(np.uint8)
Path("stack.pgm").write_bytes(b"P5 %d %d 255\n" % (side, side) + pixels.tobytes())

row, column = divmod(int(stack.argmax()), side)
significance = round(float((stack.max() - stack.mean()) / stack.std()), 1)
pyboinc_return_output(Peak(significance, MARGIN + row, MARGIN + column))
