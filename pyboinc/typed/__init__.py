"""Lenient parsing of what people type: lookalike characters, numbers with units, and text files.

Flags, environment variables, settings, tables and keys all pass through this package.  Ambiguous
input is reported to the user, never guessed at.
"""
