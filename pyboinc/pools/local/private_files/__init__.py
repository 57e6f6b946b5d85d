"""Gives each call of an ``Executor`` *private files*, so that calls can use the same file names.

Each worker keeps a copy of the project in ``.pyboinc/copies``, and makes its calls there.  When a
call ends, its changes are *committed*: made to the real files.  ``project_copy.py`` has the copy,
and ``private_calls.py`` decides when a call needs the real files instead, for example because it
opens a database.
"""
