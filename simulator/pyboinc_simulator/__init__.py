"""Volunteers and servers in virtual time."""

ENGINE = "Python"
"""The only engine there is; earlier versions had a compiled one, too."""
