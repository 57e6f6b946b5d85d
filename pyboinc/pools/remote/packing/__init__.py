"""Packs what is sent to hosts: an archive for each function, and an input for each job.

For example, a table that all calls read is in the archive, which a host downloads once.  A file
that only one call's argument names goes with that call's job.
"""
