"""Hashes files to detect changes, caching the digests of large files between runs.

A program may read a large data set to prepare its jobs, and hashing it on every run would be slow.
The cache is stored in the job directory and validated by each file's inode, size and timestamps.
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
"""Digests of smaller files are quick to compute, and are not saved between runs."""

_RECENT_NANOSECONDS = 2_000_000_000
"""A file modified this recently could change again without getting new timestamps."""

_TICK_SECONDS = 0.01
"""The coarsest resolution of the clock that Linux uses for file timestamps."""

_DIGESTS_FILE = "large_files.json"

_digests: dict[str, list[int | str]] = {}
"""Maps each path hashed in this run to ``[inode, size, mtime, ctime, digest]``."""

_earlier_digests: dict[str, list[int | str]] = {}
"""The entries saved by an earlier run, in the format of ``_digests``."""


def file_fingerprint(path: str) -> str | None:
    """Return the SHA-256 of a file, or size and mtime of a large one; None if it can't be read."""
    try:
        if not os.path.isfile(path):
            return None  # reading a pipe or a device could consume its data, or block forever
        return content_key(path, _digest_of)
    except OSError:
        return None


def _digest_of(path: str) -> str:
    """Return the digest of a file, from the cache if the file is unchanged."""
    status = os.stat(path)
    signature = [status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns]
    # Decide this first: hashing may take so long that a recent change no longer looks recent.
    is_cacheable = are_dates_reliable(status)
    entry = _digests.get(path) or _earlier_digests.get(path) or []
    if entry[:-1] != signature:
        entry = [*signature, _compute_digest(path, status)]
    if is_cacheable:
        _digests[path] = entry
    return str(entry[-1])


def _compute_digest(path: str, status: os.stat_result) -> str:
    descriptor = find_open_descriptor(status)
    if descriptor is None:
        with open(path, "rb") as file:
            return file_digest(file, "sha256").hexdigest()
    digest, offset = sha256(), 0
    while data := os.pread(descriptor, 1 << 20, offset):
        digest.update(data)
        offset += len(data)
    return digest.hexdigest()


def find_open_descriptor(status: os.stat_result) -> int | None:
    """Return a readable descriptor that this process already has for the file with *status*.

    Opening and closing a second descriptor would release the program's POSIX locks on the file.
    """
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # the listing includes listdir's own descriptor, now closed
            if os.path.samestat(os.fstat(descriptor), status):
                os.pread(descriptor, 1, 0)  # fails if it is open only for writing
                return descriptor
    return None


def are_dates_reliable(status: os.stat_result) -> bool:
    """Return whether the next change to the file with *status* is sure to alter its timestamps.

    Two changes within one clock tick get the same timestamp, so a recent timestamp is unreliable.
    """
    return max(status.st_mtime_ns, status.st_ctime_ns) < time.time_ns() - _RECENT_NANOSECONDS


def wait_for_clock_tick(*paths: str) -> None:
    """Wait for the next clock tick if any of *paths* was modified during the current one."""
    for path in paths:
        with suppress(OSError):
            seconds_left = os.stat(path).st_mtime + _TICK_SECONDS - time.time()
            if 0 < seconds_left <= _TICK_SECONDS:  # otherwise the timestamp is old or in the future
                time.sleep(seconds_left)


def load_digests(state: Path) -> None:
    """Load the digests that the previous run saved in the folder *state*."""
    if not _earlier_digests:
        try:
            _earlier_digests.update(json.loads((state / _DIGESTS_FILE).read_bytes()))
        except (OSError, ValueError):
            pass  # the cache is missing or damaged, so large files are hashed again


def save_digests(state: Path) -> None:
    """Save the digests of large files in the folder *state* for the next run."""
    large = {path: entry for path, entry in _digests.items() if int(entry[1]) >= _MIN_BYTES_KEPT}
    if large and large != _earlier_digests:
        disk.publish(state / _DIGESTS_FILE, json.dumps(large).encode())
        _earlier_digests.clear()
        _earlier_digests.update(large)
