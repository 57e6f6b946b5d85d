"""Decides which results of earlier runs still hold after the program or its data changed.

Would the program make other calls now?

* ``decisions.py`` has the table of all cases: read it first.
* ``listener.py`` hears what a process reads, with ``asked.py`` and ``askers.py``.  It tells a
  recorder: ``reading.py`` for the program, ``handler_recorder.py`` for its handlers, ``heard.py``
  for a call of a pool.
* ``program_changes.py`` compares all that with the earlier run, by keys from ``contents.py``.
  It also compares the code, without what only handles results (``without_handlers.py``).
* ``function_keys.py`` finds what a function depends on in memory (``object_keys.py``): one that a
  pool calls, or ``make_calls`` in a notebook.
* ``own_changes.py`` remembers what the handlers themselves have changed and read.
* ``earlier_contents.py`` and ``database_rows.py`` find what may have results twice.

Does the result of an earlier job fit a call?

* ``slave_versions.py`` decides whether the earlier slave does the same as the present one.
* ``known_jobs.py`` finds the job with an equal input, by keys from ``value_keys.py``.

If ``make_calls`` is not called again, ``variables.py`` sets the variables that it had changed.
``uses.py`` and ``process_settings.py`` find out which these may be.
"""
