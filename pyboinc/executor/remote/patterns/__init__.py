"""Glob patterns for the files that a function's calls read and write.

A pattern is either *declared* in the setting ``outputs``, or *derived* from the files of a few
calls that were run locally.  For example, ``in/1.csv`` and ``in/8.csv`` give ``in/[0-9]*.csv``.
"""
