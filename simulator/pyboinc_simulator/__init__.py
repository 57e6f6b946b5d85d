"""The simulator behind ``pyboinc simulate``: volunteers and a BOINC project in virtual time.

The command either tests a program or predicts how long a batch takes::

    pyboinc simulate app_master.py
    pyboinc plan --jobs 10000 --hosts 200

The subpackage ``checks`` tests programs.  It uses ``campaign`` to run the program many times,
``probes`` to run single jobs and ``answers`` to compare runs.  ``repository`` protects the user's
files.  The subpackage ``plan`` makes the predictions.  Both build on the simulation engine in
``world`` and the host models in ``volunteers``.  ``testing`` supports the pytest plugin.
"""

ENGINE = "Python"
"""The language of the simulation engine.  PyBOINC does not use this; it stays for other code."""
