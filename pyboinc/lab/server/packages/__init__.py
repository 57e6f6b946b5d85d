"""Provides a lab's computers with Python, wheels and conda packages.

``program_packages.py`` answers a master's request for them.  For example, if the master has NumPy
2.1, ``wheel_selection.py`` chooses that version's wheel for each platform, ``wheel_store.py``
fetches it, and ``software.py`` offers it to the computers.  ``environment_wheels.py`` adds the
packages that the program does not import, and ``conda_programs.py`` the programs that it starts.
"""
