"""Tries calls on this computer, to learn what they need on hosts.

A *trial* has a *local* run, in a fork of the program, and a *sandboxed* run, which has only what a
host would get.  For example, if only the sandboxed run fails for lack of ``grid.txt``, it is
repeated with that file.

``coordinator.py`` decides when a function is tried, and ``function_trial.py`` has the steps.
"""
