"""Attaches computers to a lab through BOINC's account manager, and tracks their state.

For example, a new client sends the office password to ``manager_routes.py``.  ``office_login.py``
checks it, ``attachments.py`` chooses the project that the client attaches to, and ``computers.py``
lists the computer.
"""
