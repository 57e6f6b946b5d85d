"""Decides which results of earlier runs are still valid after the program or its data changed.

Start with ``runs/``, which decides whether a process resumes an interrupted run.  A pool reuses
nothing else unless it is asked to.  A master makes its calls again in a new run, and a job with the
same slave and input keeps its result::

    python app_master.py    # computes 100 jobs
    python app_master.py    # replays all 100 results
    echo 7.5 >> inputs.txt  # a file from which the master reads its inputs
    python app_master.py    # replays 100 results, and computes one new job

``decisions.py`` has a master's cases in tables.  These modules find out whether an earlier job's
result matches a new call:

* ``slave_versions.py`` decides whether the earlier slave is equivalent to the current one.
* ``read_by_slaves.py`` does so for the files that a local slave has read outside its archive.
* ``known_jobs.py`` finds the job with an equal input.
* ``keys/`` hashes functions and values in memory, for pools and notebooks.

A resumed master skips ``make_calls``, and ``variables/`` restores the variables that it had set.
"""
