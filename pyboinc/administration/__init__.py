"""Has the module that the scripts of a set-up project in format 1 run.

For example: ``python -m pyboinc.administration.validate``.
"""
