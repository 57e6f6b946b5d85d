"""Writes ``exposures.npy``: noisy pictures of the sky with two faint asteroids.

    python make_exposures.py [COUNT]

The default of 1,000 exposures takes 500 MB.
"""

import sys

import numpy as np

SIDE = 500
SKY = 1000
NOISE = 100

# The row and column at dusk, the motion until dawn, and the significance in the right stack.
ASTEROIDS = [((120, 310), (8, -24), 20), ((350, 90), (-24, -8), 12)]

count = int(sys.argv[1]) if len(sys.argv) > 1 else 1000
generator = np.random.default_rng(1)
exposures = np.lib.format.open_memmap("exposures.npy", "w+", np.uint16, (count, SIDE, SIDE))
for number in range(count):
    exposure = SKY + NOISE * generator.standard_normal((SIDE, SIDE), dtype=np.float32)
    for (row, column), (down, right), significance in ASTEROIDS:
        position = row + down * number // count, column + right * number // count
        exposure[position] += significance * NOISE / count**0.5
    exposures[number] = exposure
exposures.flush()
