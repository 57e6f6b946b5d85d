"""Records which files and programs a call uses, for example the table that it opens.

Jobs with private files need this, and so do jobs that run in place.  The calls of an ordinary local
pool are not recorded.  Start with ``call_recorder.py``.
"""
