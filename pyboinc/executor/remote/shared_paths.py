"""Notices changes to the files that calls read by an absolute path, on hosts that share the disk.

Such files are not sent, so no digest in a job covers them, and hosts do not report reading them.
"""

from __future__ import annotations

import glob
import os
from hashlib import sha256

from pyboinc.slave.files_left import walk_files
from pyboinc.slave.stamps import Stamp


def digest_of_stamps(prefix: str) -> str:
    """Return a digest of the names, sizes and dates of the files whose paths have *prefix*."""
    state = sha256()
    for match in sorted(glob.glob(f"{glob.escape(prefix)}*")):
        try:
            paths = [path for _, path in walk_files(match)] if os.path.isdir(match) else [match]
        except OSError:  # what cannot be listed counts as changed
            return os.urandom(state.digest_size).hex()
        for path in paths:
            stamp = Stamp.of(os.path.realpath(path))
            state.update(ascii((path, stamp and (stamp.size, stamp.modified_at))).encode())
    return state.hexdigest()
