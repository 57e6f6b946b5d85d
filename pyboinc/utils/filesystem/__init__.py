"""Writes, moves and removes files safely, walks trees, and finds other spellings of a path.

For example, a reader sees either the old or the new content of this file, even after a power cut::

    disk.publish(Path("run.json"), b"{}")
"""
