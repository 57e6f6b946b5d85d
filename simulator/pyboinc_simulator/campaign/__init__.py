"""Runs a user's program against simulated volunteers and compares it with a fault-free run.

``check.py`` chooses the runs and ``compare_runs.py`` compares them.  ``campaign.py`` performs a
run: it starts the program (``master_process.py``) in a copy of its directory
(``copied_program.py``) and restarts it after each kill (``kill_points.py``).  The program submits
jobs to ``simulated_project.py``; ``slaves.py`` computes their outputs and ``instance_ends.py`` adds
faults.
"""
