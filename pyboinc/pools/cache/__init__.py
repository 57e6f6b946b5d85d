"""Decides which stored results a pool reuses.

A call is looked up by its *key*, a hash of the function, the variables that it refers to, and the
arguments.  A result with that key is used only in one of these cases:

* this process resumes the run that made it (see :mod:`pyboinc.reuse.runs`);
* the setting ``reuse`` is "trust", and the data of that run is unchanged;
* the user has passed ``--trust-old-results``, with which even the key may differ.

For example, a script that has finished computes all its calls again, although their keys match.

Start with ``result_matcher.py``, which applies these rules to the ``EarlierResults``.
"""
