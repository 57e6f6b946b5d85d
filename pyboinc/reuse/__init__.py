"""Decides which results of earlier runs still hold after the program or its data changed.

``decisions.py`` has the tables of all cases: read it first.

Would the program make other calls now?

* ``listener.py`` hears what a process reads, by ``os_hooks.py`` and ``call_stack.py``.  It tells a
  recorder: ``program_reads.py`` for the program, ``handler_recorder.py`` for its handlers, and
  ``call_recorder.py`` for a call of a pool.
* ``origin.py`` compares all that with the earlier run, by keys from ``path_keys.py``.  It also
  compares the code, without what only handles results (``without_handlers.py``).
* ``function_keys.py`` finds what a function depends on in memory (``object_keys.py``): one that a
  pool calls, or ``make_calls`` in a notebook.
* ``handler_log.py`` remembers what the handlers themselves have changed and read.
* ``earlier_contents.py`` and ``database_rows.py`` find files that may have results twice.

Does the result of an earlier job fit a call?

* ``slave_versions.py`` decides whether the earlier slave does the same as the present one.
* ``known_jobs.py`` finds the job with an equal input, by keys from ``value_keys.py``.

If ``make_calls`` is skipped, ``variable_values.py`` and ``random_states.py`` restore what it had
changed.  ``dependencies.py`` and ``process_settings.py`` find out what that may be.
"""
