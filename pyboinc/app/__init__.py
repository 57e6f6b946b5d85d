"""Finds, packs, signs and validates the user's files that are sent to volunteers.

A slave is the user's program that computes one job on a volunteer's computer (a host).
``bundle.py`` builds a slave's archive from the files that ``program_files.py`` collects:

* ``program_modules.py`` finds the modules that the slave imports;
* ``data_files.py`` finds the files whose paths appear in these modules (``path_*.py``);
* ``include_patterns.py`` finds the files listed in the ``include`` setting;
* ``outside_files.py`` finds the files that exist only on the user's computer;
* ``send_policy.py`` decides which files must not be sent.

``signing.py`` signs the archive, and ``versions/`` builds the programs that run it.
``user_classes.py`` loads the classes of inputs and outputs, and ``output_rules.py`` validates
outputs.
"""
