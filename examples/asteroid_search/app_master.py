"""A search for asteroids that are too faint to see in any single exposure.

Covers: a large input file that each host downloads once; a picture from each job; two cores for
each job.

Scenario: a telescope has taken 1,000 exposures of one field during a night.  An asteroid shows only
if they are shifted along its motion and then added up (*shift and stack*).  Each job tries one
motion, and needs all 500 MB of exposures.  The pictures of the finds go to ``finds/``.

Run ``python make_exposures.py`` first.
"""

import shutil
from pathlib import Path

from app_types import Motion

from pyboinc import pyboinc_call, pyboinc_master

PIXELS_PER_NIGHT = (-24, -8, 8, 24)
THRESHOLD = 8.0  # standard deviations; the noise alone reaches about 5

finds = []


def make_calls():
    for down in PIXELS_PER_NIGHT:
        for right in PIXELS_PER_NIGHT:
            pyboinc_call("app_slave.py", Motion(down, right))


def handle_result(peak, job):
    if peak.significance > THRESHOLD:
        finds.append((peak, job.input))
        Path("finds").mkdir(exist_ok=True)
        shutil.copyfile(job.files["stack.pgm"], f"finds/{peak.row}_{peak.column}.pgm")


pyboinc_master(
    make_calls,
    handle_result,
    include=["exposures.npy"],
    outputs=["stack.pgm"],
    cores=2,
    memory="1GB",  # the pages of a memory-mapped file count too
)
for peak, motion in sorted(finds, reverse=True):
    print(f"an asteroid at ({peak.row}, {peak.column}) moves by ({motion.down}, {motion.right})")
