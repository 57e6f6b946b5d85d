"""Decides which results of earlier runs are still valid after the program or its data changed.

Start with ``decisions.py``, which tabulates all cases.  Throughout this package, a *key* is a hash
or other short fingerprint that changes when the thing it describes changes.

Would the program make different calls now?

* ``listener.py`` observes what a process reads, using ``os_hooks.py`` and ``call_stack.py``.  It
  reports to a recorder: ``program_reads.py`` for the program, ``handler_recorder.py`` for its
  handlers, and ``call_recorder.py`` for a call submitted to an executor.
* ``origin.py`` compares those reads with the earlier run's, using keys from ``path_keys.py``.  It
  also compares the code, except the parts that only handle results (``without_handlers.py``).
* ``function_keys.py`` finds the objects in memory (``object_keys.py``) that a function depends on,
  for executors and for ``make_calls`` in a notebook.
* ``handler_log.py`` stores which files the handlers themselves changed and read.
* ``earlier_contents.py`` and ``database_rows.py`` help to detect duplicated results in files.

Does an earlier job's result match a new call?

* ``slave_versions.py`` decides whether the earlier slave is equivalent to the current one.
* ``known_jobs.py`` finds the job with an equal input, using keys from ``value_keys.py``.

If ``make_calls`` is skipped, ``variable_values.py`` and ``random_states.py`` restore the state that
it changed.  ``dependencies.py`` and ``process_settings.py`` find the candidates.
"""
