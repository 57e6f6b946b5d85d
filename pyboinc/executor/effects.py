"""Names the effects of a call that its cached result cannot reproduce.

A cached result holds the value that a call returned, what it printed, and the files that it wrote.
Any other side effect is called an *effect* here.  A call that had one is made again when a finished
run is repeated; ``cache/rules.py`` has the exact rules.

The effect is stored in the call's ``CallRecord``, so the values of these constants must not change.

These effects are not detected:

* What a subprocess, a daemon thread or a ``ThreadPoolExecutor`` does after the call has returned.
* What C code or a subprocess sends or removes, and an empty directory that it creates.
* A file's new mode or date, and a change inside a library's object.
* The use of a connection that the script opened before it created the pool.
"""

from __future__ import annotations

SOCKET = "socket"
OPEN_FILE = "open file"
"""The worker kept a file open for writing, so it is unknown which calls wrote what to it."""

LOCKED_UPDATE = "locked update"
"""A call with private files read and rewrote a real file, which its result cannot restore."""

UPDATE = "update"
"""The call read or tested for a file, and then wrote it.  This alone does not make it run again."""

REMOVAL = "removal"
"""The call removed a file that it may not have created itself."""

CHANGED_VARIABLES = "variables"
"""The call changed variables of its worker process, which later calls may have seen."""

RUNNING_THREAD = "thread"
"""A thread was still running when the call returned.  What it did later was not recorded."""

UNWATCHED = "unwatched"
"""The worker has run native code on a system that cannot watch files."""

UNSEEN = "unseen"
"""The call returned None and wrote no file, so it was made for an effect that was not observed."""

PHRASES = {
    RUNNING_THREAD: "left a thread running",
    CHANGED_VARIABLES: "changed variables of their worker",
    SOCKET: "used a socket",
    OPEN_FILE: "ran while their worker had a file open for writing",
    LOCKED_UPDATE: "updated a file under a lock",
    REMOVAL: "removed a file",
    UNWATCHED: "may have used files in C code or a subprocess, which this system cannot see,",
    UNSEEN: "returned None and wrote no file",
    UPDATE: "read or looked for a file and then wrote it",
}
"""Each phrase completes "calls that ..." in a message, which uses the first that applies."""
