"""Runs the function calls of a ``pyboinc.Executor`` (a *pool*) on a volunteer's computer.

This package is shipped in each function's archive, along with the rest of PyBOINC's volunteer-side
code.  A project set up with an older PyBOINC can therefore run these jobs too (see ``begin.py``).
"""

from pyboinc.slave.files import EXECUTOR_DIRECTORY

MANIFEST_FILE = f"{EXECUTOR_DIRECTORY}/about"
"""Describes how to import the script: folders, arguments, environment and modules."""

VARIABLES_FILE = f"{EXECUTOR_DIRECTORY}/state"
"""The pickled function, and the variables that the program has set."""

DEFINITIONS_FILE = f"{EXECUTOR_DIRECTORY}/things"
"""The pickled functions and classes that the calls refer to."""

FILES_DIRECTORY = f"{EXECUTOR_DIRECTORY}/files"
"""The script, its modules, and the files that it reads."""

SUMMARY_FILE = f"{EXECUTOR_DIRECTORY}/told"
"""The summary of the archive's content that was shown to the user."""

SHARED_VALUES_DIRECTORY = f"{EXECUTOR_DIRECTORY}/shared"
"""Large values that many calls share."""

LIBRARY_DIRECTORY = f"{EXECUTOR_DIRECTORY}/library"
"""The copy of PyBOINC's volunteer-side code that runs the calls."""

EDITION_FILE = f"{EXECUTOR_DIRECTORY}/edition"
"""Hashes of everything that the function depends on, which identify its version (*edition*)."""

PLAIN_TYPES = frozenset({int, float, complex, bool, str, bytes, type(None)})
"""Immutable types whose values contain no other objects."""
