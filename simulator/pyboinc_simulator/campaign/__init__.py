"""Runs a user's program against a simulated project, with faults or according to a scenario.

A *campaign* is a series of simulated runs of one program::

    with closing(Campaign(MasterProgram(path), 2, "fork", max_output=10**6)) as campaign:
        expected = campaign.baseline().answer
        actual = campaign.run_scenario(Scenario.parse("job 3 fails")).answer

``campaign.py`` performs a run.  It starts the program (``master_process.py``) in a mirror of
its repository (``run_files.py``), and restarts it whenever it has been killed on purpose
(``kill_points.py``).  The program submits jobs to ``simulated_project.py``; ``slaves.py`` computes
their outputs and ``instance_ends.py`` adds faults.  If the run follows a scenario
(``scenario.py``), then ``delivery_order.py`` orders its results.  ``watchdog.py`` ends a run that
makes no progress.
"""
