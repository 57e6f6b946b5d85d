"""Runs the function calls of a ``pyboinc.Executor`` (a *pool*) on a volunteer's computer.

This package is shipped in each function's archive, along with the rest of PyBOINC's volunteer-side
code.  A project set up with an older PyBOINC can therefore run these jobs too (see ``begin.py``).
"""

PLAIN_TYPES = frozenset({int, float, complex, bool, str, bytes, type(None)})
"""Immutable types whose values contain no other objects."""
