"""Carries out the commands of a lab's administrator.

For example, ``commands.py`` passes ``pyboinc lab cancel`` to a running or a stopped lab, where
``administration.py`` cancels the program.  ``withdrawal.py`` revokes a person's keys.
"""
