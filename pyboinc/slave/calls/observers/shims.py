"""Shows which missing programs a shell tries to start.

A shell's "not found" may be captured or discarded, and the text of a command does not tell which of
its words are started.  So each candidate that this host lacks gets a *shim*: a script on ``PATH``
that logs its name, and then fails as the shell would.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Iterable

from pyboinc.slave.calls.observers.program_uses import ShimStart
from pyboinc.slave.files import read_bytes, write_atomically
from pyboinc.slave.job_environment import COMMANDS_DIRECTORY
from pyboinc.slave.stamps import path_exists
from pyboinc.system.descriptors import standard_stream_paths

_SCRIPT_FILE = ".shim"
_LOG_FILE = ".not-found"

_NO_DATA_MARK = "-"
"""Precedes the name in the log if the program would have handled no data."""

# The command may have extended PATH, so the shim first searches that for the real program.
# Otherwise it chooses its mark: a stream counts as data unless it is /dev/null or one of the job's
# own, and an argument does if it names a file.
_SCRIPT = rf"""#!/bin/sh
IFS=:
for pyboinc_path in $PATH; do
    pyboinc_path=${{pyboinc_path:-.}}/${{0##*/}}
    [ -f "$pyboinc_path" ] && [ -x "$pyboinc_path" ] && ! [ "$pyboinc_path" -ef "$0" ] &&
        exec "$pyboinc_path" "$@"
done
pyboinc_mark=-
for pyboinc_stream in 2 1 0; do
    for pyboinc_path in /dev/null JOB_STREAMS; do
        [ /dev/fd/$pyboinc_stream -ef "$pyboinc_path" ] && continue 2
    done
    pyboinc_mark=
done
for pyboinc_path in "$@"; do
    if [ -e "$pyboinc_path" ] || [ -e "${{pyboinc_path#*=}}" ]; then pyboinc_mark=; fi
done
printf '%s\n' "$pyboinc_mark${{0##*/}}" >> "${{0%/*}}/{_LOG_FILE}"
echo "sh: ${{0##*/}}: not found" >&2
exit 127
""".encode()


class Shims:
    """Manages the shims of the job whose scratch directory is *slot*.

    All shims are symbolic links to one script.  The other commands in their directory are not
    links, which tells the two apart.
    """

    def __init__(self, slot: str) -> None:
        self.directory = os.path.join(slot, COMMANDS_DIRECTORY)
        self._script = os.path.join(self.directory, _SCRIPT_FILE)
        self._text = _SCRIPT.replace(b"JOB_STREAMS", " ".join(standard_stream_paths()).encode())

    def __contains__(self, name: str) -> bool:
        return os.path.islink(f"{self.directory}/{name}")

    def add(self, names: Iterable[str]) -> bool:
        """Create a shim for each of the *names*; return False if this host does not allow that."""
        try:
            # The script of an interrupted attempt names the streams of another process.
            if not os.access(self._script, os.X_OK) or read_bytes(self._script) != self._text:
                write_atomically(self._script, self._text)
                os.chmod(self._script, 0o755)
            for name in names:
                with suppress(FileExistsError):  # another thread was first
                    os.symlink(_SCRIPT_FILE, os.path.join(self.directory, name))
        except OSError:
            return False
        return True

    def remove(self) -> None:
        with suppress(FileNotFoundError):
            for entry in list(os.scandir(self.directory)):
                if entry.is_symlink():
                    os.unlink(entry.path)

    def take_log(self) -> list[tuple[str, ShimStart]]:
        """Remove the shims, and return each start of one since this was last called."""
        if not path_exists(self._script):  # a fork of this process may have written it
            return []
        self.remove()
        log = os.path.join(self.directory, _LOG_FILE)
        if not path_exists(log):
            return []
        entries = read_bytes(log).decode().split()
        os.unlink(log)
        starts = {_NO_DATA_MARK: ShimStart.WITHOUT_DATA}
        return [
            (entry.lstrip(_NO_DATA_MARK), starts.get(entry[0], ShimStart.WITH_DATA))
            for entry in entries
        ]
