"""Runs one job in a process of its own, to observe it, interrupt it or imitate a host.

This kills a job after its second checkpoint, and resumes it::

    probe = Probe(interruptions=(Interruption(SlaveStep.CHECKPOINT, 2, is_after=True),))
    result = probed_job.run(probe, directory)  # probed_job is a launcher.ProbedJob

``probe.py`` defines the terms.  ``launcher.py`` starts ``probe_process.py``.  In that process,
``interruptions.py`` kills the slave at a chosen point, and ``foreign_host.py`` makes this computer
behave like another.  The last three modules import no third-party packages, so that a probe starts
quickly.
"""
