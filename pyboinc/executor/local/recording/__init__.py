"""Records what a local call reads and does, so that a later run can tell if its result is stale.

A worker process has one ``CallRecorder``::

    recorder.begin_call(databases=[])
    result = function(*arguments)
    reads, effect, _ = recorder.end_call()

Python reports its own use of files, variables, sockets and subprocesses.  C libraries and other
programs use files without such a report.  To find those files, the program's directories are
watched (``inotify_watcher.py``), or else listed after each call (``polling_watcher.py``).

A job with private files sees the user's directories through an *overlay*, and returns what it wrote
with its result.  Any other job writes to the real files, and logs that in the *file journal*.

The list of what is recorded is closed: the kinds in ``ReadKind``, and the effects in
``effects.py``.  If a result turns out to be stale, make the cache recompute more, but do not add
another detector.
"""
