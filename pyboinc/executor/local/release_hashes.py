"""Keeps cache keys stable across releases, for functions that refer to PyBOINC itself.

A function that saves checkpoints refers to the package ``pyboinc``.  Earlier releases put the hash
of their own installation into its cache key, as for any other package.  A job directory from such a
release keeps using that hash, so that its results and checkpoints are still found.  A new directory
uses the constant ``OWN_HASH``.  ``OWN_PART`` is the name of this hash among a function's others.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from zipfile import BadZipFile, ZipFile

from pyboinc.executor.function_version import VersionHeader, dependencies_in
from pyboinc.jobs.jobdir.paths import ARCHIVES_DIRECTORY, PARTS_DIRECTORY
from pyboinc.reuse.keys.object_keys import OWN_HASH, OWN_PART, Dependencies
from pyboinc.reuse.keys.package_versions import hash_of_package, is_installed_package
from pyboinc.slave.calls import FUNCTION_VERSION_FILE
from pyboinc.utils.filesystem import disk

PACKAGE_FILE_PREFIX = "package-"
"""The prefix of the files in ``.pyboinc`` that store a package's hash; see ``CallPickler``."""


def release_hash(state_directory: Path, dependencies: Dependencies) -> bytes:
    """Return the hash that stands for PyBOINC among the *dependencies* of a function or a call.

    Several releases may have stored results here.  So try the hash of each, and take the one that
    reproduces the digest of a stored function.  Otherwise use the directory's default hash, which
    is chosen once and saved.  The caller must store the answer in ``dependencies.keys``, where this
    function leaves the last hash that it tried.
    """
    stored = _stored_hashes(state_directory)
    for candidate in dict.fromkeys(stored.values()):
        dependencies.keys[OWN_PART] = candidate
        if dependencies.key().hex() in stored:
            return candidate
    path = state_directory / PARTS_DIRECTORY / "release"
    if not path.exists():
        disk.make_directory(path.parent)
        newest = next(iter(stored.values()), None) or _unclaimed_hash(path.parent)
        disk.publish(path, newest or OWN_HASH)
    return path.read_bytes()


@cache  # the archives that this process adds have no further hashes
def _stored_hashes(state_directory: Path) -> dict[str, bytes]:
    """Map the digest of each stored function that uses PyBOINC to PyBOINC's hash, newest first."""
    hashes: dict[str, bytes] = {}
    for path in _newest_first(state_directory / ARCHIVES_DIRECTORY, "*.zip"):
        with suppress(OSError, KeyError, BadZipFile), ZipFile(path) as archive:
            version = archive.read(FUNCTION_VERSION_FILE).decode()
            own_hash = bytes.fromhex(dependencies_in(version)[OWN_PART])
            hashes.setdefault(VersionHeader.of(version).function_digest, own_hash)
    return hashes


def _unclaimed_hash(parts: Path) -> bytes | None:
    """Return the newest saved package hash that belongs to no other imported package.

    This finds PyBOINC's old hash when only arguments referred to it, so that no archive lists it.
    Picking another package's hash by mistake does no harm.
    """
    saved = _newest_first(parts, f"{PACKAGE_FILE_PREFIX}*")
    other_packages = filter(is_installed_package, list(sys.modules)) if saved else ()
    claimed = {
        PACKAGE_FILE_PREFIX + hash_of_package(name, portable=True).hex() for name in other_packages
    }
    return next((path.read_bytes() for path in saved if path.name not in claimed), None)


def _newest_first(directory: Path, pattern: str) -> list[Path]:
    times = {}
    for path in directory.glob(pattern):
        with suppress(FileNotFoundError):
            times[path] = path.stat().st_mtime_ns
    return sorted(times, key=times.__getitem__, reverse=True)
