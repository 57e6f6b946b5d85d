"""Observes what a call uses or misses on its host: files, programs, packages and variables.

``job_events.py`` is the source of the events, and ``call_observer.py`` passes each to the observers
in a fixed order.  They record what a call does with each path (``path_uses.py``) and each program
(``program_uses.py``), and classify these records when the call ends.

For example, if a call opens ``table.csv``, which the user has but did not send, ``missed_files.py``
stops the call, so that it can be sent again with that file.
"""
