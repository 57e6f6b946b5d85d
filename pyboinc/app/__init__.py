"""Finds, packs, signs and validates the user's files that travel to volunteers.

``bundle.py`` makes a slave's archive of the files that ``program_files.py`` collects:

* ``discovery.py`` finds the modules that the slave imports (``imports.py``, ``module_search.py``);
* ``data_files.py`` finds the files that their source names (``path_expressions.py``,
  ``string_evaluator.py``, ``output_paths.py``);
* ``include_patterns.py`` finds those that the user asks for;
* ``outside_files.py`` finds those that no volunteer has;
* ``may_travel.py`` decides which must not be sent.

``signing.py`` signs the archive, and ``versions/`` builds the programs that run it.
``user_classes.py`` loads the classes of inputs and outputs, ``output_rules.py`` the user's
``validate`` and ``compare``.
"""
