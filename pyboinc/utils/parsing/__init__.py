"""Parses input typed by hand: numbers with units, misspelt names, text files.

Flags, environment variables, settings, tables and keys all pass through this package.  Ambiguous
input is reported to the user, never guessed at.

>>> from pyboinc.utils.parsing.quantities import BYTES, parse_number
>>> parse_number("2,5 GB", BYTES)
2500000000
>>> from pyboinc.utils.parsing.spelling import suggest_name
>>> suggest_name("sead", ["seed", "quorum"])
'did you mean seed?'
"""
