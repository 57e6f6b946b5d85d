"""A user's program among simulated volunteers, compared with its fault-free run.

``check.py`` chooses the runs, and ``compare_runs.py`` compares them.  ``campaign.py`` does one run:
it starts masters (``master_process.py``) as often as they are killed (``crashes.py``), in a copy of
the program's directory (``program_copy.py``).  They talk to ``simulated_project.py``, whose
volunteers do their jobs.  What a job's output is comes from ``slaves.py``, and what goes wrong with
it from ``instance_ends.py``.
"""
