"""Runs a user's program against a simulated project, with faults or according to a scenario.

``campaign.py`` performs a run: it starts the program (``master_process.py``) in a copy of its
directory (``copied_program.py``) and restarts it after each kill (``kill_points.py``).  The program
submits jobs to ``simulated_project.py``; ``slaves.py`` computes their outputs and
``instance_ends.py`` adds faults.  A scripted run follows a ``scenario.py``, and gets its results in
the order that ``delivery_order.py`` gives.  ``watchdog.py`` ends a run that makes no progress.
"""
