"""Finds the cause of what a check has observed, and words a fix if an experiment has tried it.

For example, if a job gives another output on a foreign host, ``portability_causes.py`` finds out
why that host's trait changes it.
"""
