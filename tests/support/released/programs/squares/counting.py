"""Files beside the job directory: which slaves ran, and whether their fault is mended."""

import os

JOB_DIRECTORY = os.getcwd().partition("/.pyboinc/")[0]


def count_run(number):
    with open(JOB_DIRECTORY + ".runs", "a") as runs:
        runs.write(f"{number}\n")


def is_mended():
    return os.path.exists(JOB_DIRECTORY + ".mended")
