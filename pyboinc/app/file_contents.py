"""Hashes files to detect changes, with a cache so that large files are not read in each run.

A program may read a data set of 100 GB to make its calls.  To compute its digest takes minutes.  So
the digests of large files are kept in the job directory for the next run.
"""

from __future__ import annotations

import json
import os
import time
from contextlib import suppress
from hashlib import file_digest, sha256
from pathlib import Path

from pyboinc import disk
from pyboinc.app.content_key import content_key

_MIN_BYTES_KEPT = 16_000_000
"""The digest of a smaller file is not kept, because it is computed quickly."""

_RECENT_NANOSECONDS = 2_000_000_000
"""If a file was changed so recently, it could change again and keep its dates."""

_TICK_SECONDS = 0.01
"""The longest tick of the clock by which Linux dates files."""

_DIGESTS_FILE = "large_files.json"

_digests: dict[str, list[int | str]] = {}
"""For each path that was read: inode, size and dates of the file, and then its digest."""

_earlier_digests: dict[str, list[int | str]] = {}
"""The same from an earlier run."""


def key_of_content(path: str) -> str | None:
    """Return the SHA-256 of a file, or size and date of a large one; None if it can't be read."""
    try:
        if not os.path.isfile(path):
            return None  # to read a pipe or a device could change it, or never end
        return content_key(path, _digest_of)
    except OSError:
        return None


def _digest_of(path: str) -> str:
    """Return the digest of a file, from an earlier reading if the file was not changed since."""
    status = os.stat(path)
    signature = [status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns]
    # This is decided before the file is read, because that may take long.
    is_cacheable = are_dates_reliable(status)
    entry = _digests.get(path) or _earlier_digests.get(path) or []
    if entry[:-1] != signature:
        entry = [*signature, _compute_digest(path, status)]
    if is_cacheable:
        _digests[path] = entry
    return str(entry[-1])


def _compute_digest(path: str, status: os.stat_result) -> str:
    descriptor = open_descriptor(status)
    if descriptor is None:
        with open(path, "rb") as file:
            return file_digest(file, "sha256").hexdigest()
    digest, offset = sha256(), 0
    while data := os.pread(descriptor, 1 << 20, offset):
        digest.update(data)
        offset += len(data)
    return digest.hexdigest()


def open_descriptor(status: os.stat_result) -> int | None:
    """Return a descriptor by which this process can read the file with this *status*, if any.

    If we opened and closed another one, the program would lose its locks on the file.
    """
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # the list has its own descriptor, which is closed now
            if os.path.samestat(os.fstat(descriptor), status):
                os.pread(descriptor, 1, 0)  # fails if it is open only for writing
                return descriptor
    return None


def are_dates_reliable(status: os.stat_result) -> bool:
    """Return whether the next change of a file with this *status* will give it other dates.

    It may not if the last change was a moment ago: two changes in one tick of the clock get the
    same date.
    """
    return max(status.st_mtime_ns, status.st_ctime_ns) < time.time_ns() - _RECENT_NANOSECONDS


def wait_for_new_dates(*paths: str) -> None:
    """Wait for the next tick if any of these files was changed in this one."""
    for path in paths:
        with suppress(OSError):
            seconds_left = os.stat(path).st_mtime + _TICK_SECONDS - time.time()
            if 0 < seconds_left <= _TICK_SECONDS:  # otherwise the date is old, or wrong
                time.sleep(seconds_left)


def load_digests(state: Path) -> None:
    """Load the digests that the last run has kept in the folder *state*."""
    if not _earlier_digests:
        try:
            _earlier_digests.update(json.loads((state / _DIGESTS_FILE).read_bytes()))
        except (OSError, ValueError):
            pass  # there is no such file, or it is damaged; then large files are read again


def save_digests(state: Path) -> None:
    """Keep the digests of large files in the folder *state* for the next run."""
    large = {path: entry for path, entry in _digests.items() if int(entry[1]) >= _MIN_BYTES_KEPT}
    if large and large != _earlier_digests:
        disk.publish(state / _DIGESTS_FILE, json.dumps(large).encode())
        _earlier_digests.clear()
        _earlier_digests.update(large)
