"""Runs the function calls of a ``pyboinc.Executor`` on a host.

The executor sends each function as an archive: a signed zip with the user's code and data, and with
a copy of this package.  The jobs use that copy, so they also run on hosts whose app version has an
older PyBOINC (see ``begin.py``).  In essence, a job does this::

    job = slave.current()
    job.return_output(run_calls(job, job.get_input(), archive_directory))

Most constants below are paths in an archive.  They must not change, because stored archives use
them.

The terms used throughout are defined in ``docs/glossary.md``, and under "Terms in the source" in
``docs/architecture.md``.
"""

from pyboinc.codec import Budget
from pyboinc.slave.files import EXECUTOR_DIRECTORY

MANIFEST_FILE = f"{EXECUTOR_DIRECTORY}/about"
"""Describes how to import the script: directories, arguments, environment and modules."""

VARIABLES_FILE = f"{EXECUTOR_DIRECTORY}/state"
"""The pickled function, and the variables that the program has set."""

DEFINITIONS_FILE = f"{EXECUTOR_DIRECTORY}/things"
"""The pickled functions and classes that the calls refer to."""

STATE_FILE = f"{EXECUTOR_DIRECTORY}/checks"
"""What the import must have made of the user's modules (``state_checks.py``)."""

FILES_DIRECTORY = f"{EXECUTOR_DIRECTORY}/files"
"""The script, its modules, and the files that it reads."""

DISTRIBUTIONS_FILE = f"{EXECUTOR_DIRECTORY}/distributions"
"""For a lab's hosts, the list of the user's installed packages (``unsent_packages.py``)."""

SUMMARY_FILE = f"{EXECUTOR_DIRECTORY}/told"
"""The summary of the archive's content that was shown to the user."""

VALUES_DIRECTORY = f"{EXECUTOR_DIRECTORY}/values"
"""The values that are not in a job's input, each as a file or in a pack (``job_values.py``)."""

PACK_SUFFIX = ".zip"

SIGNED_DIGESTS_FILE = f"{EXECUTOR_DIRECTORY}/digests"
"""The SHA-256 of each pickle and each file of code that a job's input may have."""

LIBRARY_DIRECTORY = f"{EXECUTOR_DIRECTORY}/library"
"""The copy of PyBOINC's host-side code that runs the calls."""

FUNCTION_VERSION_FILE = f"{EXECUTOR_DIRECTORY}/edition"
"""Hashes of everything that the function depends on, which identify its version."""

VARIABLES_EVENT = "pyboinc.variables"
IMPORTED_EVENT = "pyboinc.imported"
"""The audit events for ``import_observer.py``: a GPU job's variables, and the end of the import."""

CALL_RAISED_EVENT = "pyboinc.call_raised"
"""The audit event that passes a call's exception to ``pyboinc replay --pdb``."""

SIGNED_BUDGET = Budget(opcodes=1 << 31, unfolded=1 << 31)
"""The codec's limits for data from a signed archive, which are high because it is trusted.

``opcodes`` limits the pickle's instructions.  ``unfolded`` limits the items in its containers,
where an item counts again for each reference that leads to it.
"""


def update_file(number: int) -> str:
    """Return the path of a further pickle of variables, such as those that arguments read."""
    return f"{VARIABLES_FILE}-{number}"


class CallStopped(BaseException):
    """Ends a call that lacks an input.  The call's own ``except Exception`` does not catch it."""


class UnsuitableHost(Exception):
    """This host cannot run the job, although another may."""
