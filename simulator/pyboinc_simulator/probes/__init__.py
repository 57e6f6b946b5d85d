"""Runs one job in an interpreter of its own, to observe it, interrupt it or change its host.

``launcher.py`` starts ``probe_process.py`` with a :class:`~pyboinc_simulator.probes.probe.Probe`.
In that process ``interruptions.py`` kills the slave at a chosen point, and ``foreign_host.py``
makes this computer behave like another.  These three use the standard library alone, so that a
probe starts quickly.
"""
