"""Waits for the programs that a call has started, and has left running.

On the user's computer, ``Popen("solver > out.txt", shell=True)`` goes on after its call has
returned.  A job would instead return an unfinished file, and end the program.
"""

from __future__ import annotations

import sys

from pyboinc.errors import SlaveError

_MAX_SECONDS = 60


def wait_for_abandoned_programs() -> None:
    """Raise ``SlaveError`` if a program to which no variable refers does not end soon."""
    subprocess = sys.modules.get("subprocess")
    if subprocess is None:
        return
    # `_active` has the processes that were still running when their `Popen` was discarded.
    for process in list(subprocess._active or ()):
        if process.stdout is not None:  # the call has read what it wanted from the pipe
            continue
        try:
            process.wait(_MAX_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            raise SlaveError(
                f"the call has left {process.args!r:.200} running, which would end with its job; "
                "wait for it, as with subprocess.run, or keep a server's Popen in a global variable"
            ) from None
