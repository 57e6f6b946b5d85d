"""Captures what a host needs of the running program: its code, its variables and its calls.

A host imports the user's script, but does not run its main block.  So, for example, a ``RATE`` that
is assigned there has to be pickled and sent.  A ``RemoteFunction`` holds all of that.
"""
