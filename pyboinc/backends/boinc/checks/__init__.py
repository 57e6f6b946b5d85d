"""Checks that a BOINC project can run a batch, and explains why one makes no progress.

For example, ``quorum_check.py`` refuses a quorum if the validator would not compare outputs, and
``wait_facts.py`` finds that no host has the memory that the waiting jobs need.
"""
