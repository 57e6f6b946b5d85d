"""Decides which results of earlier runs are still valid after the program or its data changed.

Start with ``decisions.py``, which tabulates all cases, and ``record.py``, which defines what a
program, slave or call depends on, and finds what has changed.

Would the program make different calls now?

* ``listener.py`` observes what a process reads, and tells a recorder (``recorder.py``):
  ``program_reads.py`` for the program, ``handler_log.py`` for its result handlers, and
  ``executor/call_recorder.py`` for a call submitted to an executor.
* ``fingerprint.py`` compares the program's code and reads with those of the earlier run.
* ``object_keys.py`` hashes functions and values in memory, for executors and notebooks.

Does an earlier job's result match a new call?

* ``slave_versions.py`` decides whether the earlier slave is equivalent to the current one.
* ``known_jobs.py`` finds the job with an equal input.

If ``make_calls`` is skipped, the variables that it set (``variable_changes.py``) are restored from
the earlier run (``variable_values.py``).
"""
