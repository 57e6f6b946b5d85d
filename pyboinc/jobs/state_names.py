"""Names the two entries that make a directory a job directory; ``jobdir/paths.py`` has the others.

Every process of a simulation needs these two, and importing ``jobdir`` would slow down its start.
"""

STATE_DIRECTORY = ".pyboinc"
"""The subdirectory of a job directory in which PyBOINC keeps everything but the outcomes."""

CHECKPOINT_FILE = "pyboinc_checkpoint"
