"""Records which files and programs a call uses, for example the table that it opens.

A trial needs this to find out what hosts must get.  So do jobs with private files, and jobs that
run in place.  The calls of an ordinary local pool are not recorded.  Start with
``call_recorder.py``.
"""
