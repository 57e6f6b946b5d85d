"""What a job of a pool does on a volunteer's computer.

All of this travels in the archive of a function, with the rest of PyBOINC's half for volunteers.
So a project that was set up with an earlier version can do such jobs, too (``begin.py``).
"""

PLAIN_TYPES = frozenset({int, float, complex, bool, str, bytes, type(None)})
"""The types of values that are immutable, and hold no other objects."""
