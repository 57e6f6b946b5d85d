"""Tells a job, and its numerical libraries, how many processor cores are reserved for it."""

from __future__ import annotations

CORES_VARIABLE = "PYBOINC_SLOT_CORES"
"""The environment variable with a job's number of cores.  It is not set for a single core."""

CORES_FILE_PREFIX = "cores_"
"""A file ``cores_N`` in a client's slot says that the job uses only N of the reserved cores.

BOINC's own server reserves the same number for all jobs of an app.  The content does not matter.
"""

THREAD_COUNT_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")
"""The environment variables that set the threads of numerical libraries in every job."""

_MORE_THREAD_COUNT_VARIABLES = (
    "BLIS_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "RAYON_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
)
"""These are set only for several cores, since existing jobs may rely on the libraries' defaults."""


def variables_for(cores: int) -> dict[str, str]:
    if cores == 1:
        return dict.fromkeys(THREAD_COUNT_VARIABLES, "1")
    names = (CORES_VARIABLE, *THREAD_COUNT_VARIABLES, *_MORE_THREAD_COUNT_VARIABLES)
    return dict.fromkeys(names, str(cores))
