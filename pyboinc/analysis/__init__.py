"""Finds the modules and data files that a program needs, and detects changes to them.

``program_files.py`` collects the files to send with a slave, without running it:

* ``program_modules.py`` finds the modules that the slave imports;
* ``data_files.py`` finds the files whose paths appear in these modules (``path_*.py``);
* ``include_patterns.py`` finds the files listed in the ``include`` setting;
* ``outside_files.py`` finds the files that exist only on the user's computer;
* ``send_policy.py`` decides which files must not be sent.
"""
