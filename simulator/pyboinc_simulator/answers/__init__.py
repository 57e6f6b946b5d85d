"""Decides whether two runs of a program gave the same answer.

An *answer* is what a run printed and wrote (``compare.py``, ``files_written.py``).  Structured data
is first rendered as lines of text (``as_lines.py``), so that one set of rules says what counts as a
change (``lines.py``).  Nothing here runs a program.
"""
