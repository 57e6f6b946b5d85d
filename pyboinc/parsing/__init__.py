"""Lenient parsing of input typed by hand: lookalike characters, numbers with units, text files.

Flags, environment variables, settings, tables and keys all pass through this package.  Ambiguous
input is reported to the user, never guessed at.
"""
