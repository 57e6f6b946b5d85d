"""Delivers the files, printed output and log records that a call produced on a host.

None of it is trusted.  For example, a returned file may not replace the user's script, and printed
text is escaped before it reaches a terminal.
"""
