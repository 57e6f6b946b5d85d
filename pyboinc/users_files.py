"""Distinguishes the user's own files from those of the system, Python and installed packages."""

from __future__ import annotations

import os
import site
import stat
import sys
from functools import cache, lru_cache

_SYSTEM_FOLDERS = (
    *("/bin/", "/boot/", "/dev/", "/etc/", "/proc/", "/sbin/", "/snap/", "/sys/"),
    *("/lib/", "/lib32/", "/lib64/", "/libx32/"),
    *("/usr/bin/", "/usr/sbin/", "/usr/include/", "/usr/share/"),
    *("/usr/lib/", "/usr/lib32/", "/usr/lib64/", "/usr/libexec/"),
    *("/Applications/", "/Library/", "/System/"),
)

_SHARED_MEMORY = "/dev/shm/"
"""An exception to _SYSTEM_FOLDERS: users may keep files in this part of /dev."""

_FOLDERS_OF_PYTHON = ("bin", "lib", "lib64", "include", "share", "etc")


@cache
def _installed_folders() -> tuple[str, ...]:
    """Return the directories of Python, of installed packages and of PyBOINC.

    This does not cover all of ``sys.prefix``, because users may keep their own programs in the
    folder of a virtual environment.
    """
    prefixes = {sys.prefix, sys.base_prefix}
    folders = {os.path.join(prefix, part) for prefix in prefixes for part in _FOLDERS_OF_PYTHON}
    folders |= {*site.getsitepackages(), site.getusersitepackages(), os.path.dirname(os.__file__)}
    package = os.path.dirname(__file__)
    # In a checkout the simulator is beside this package; otherwise it is an installed package.
    folders |= {package, os.path.join(package, os.pardir, "simulator", "pyboinc_simulator")}
    return tuple(os.path.join(os.path.realpath(folder), "") for folder in folders)


@lru_cache(maxsize=4096)
def is_users_file(path: str) -> bool:
    """Return whether the absolute *path*, and also its target if it is a link, is the user's."""
    folder, name = os.path.split(path)
    is_link = os.path.islink(path)
    real_path = os.path.realpath(path) if is_link else os.path.join(_real_folder(folder), name)
    return all(map(_is_outside_system_and_python, {path, real_path}))


_real_folder = lru_cache(maxsize=4096)(os.path.realpath)


def users_file(module: object) -> str:
    """Return the absolute path of *module*'s file if it is the user's, or else an empty string."""
    file = getattr(module, "__file__", None)
    path = os.path.abspath(file) if isinstance(file, str) else ""
    return path if path and is_users_file(path) else ""


def _is_outside_system_and_python(path: str) -> bool:
    path = os.path.join(path, "")  # the trailing slash makes /usr/lib itself match "/usr/lib/"
    is_in_package = "/site-packages/" in path or "/dist-packages/" in path
    if is_in_package or path.startswith(_installed_folders()):
        return False
    return path.startswith(_SHARED_MEMORY) or not path.startswith(_SYSTEM_FOLDERS)


def is_stdlib_file(path: str) -> bool:
    """Return whether *path*, a file name from a traceback, belongs to the standard library."""
    return path.startswith(("<frozen ", os.path.dirname(os.__file__))) and "-packages" not in path


def is_shared_folder(folder: str) -> bool:
    """Return whether *folder* is the home folder, an ancestor of it, or public like ``/tmp``."""
    home = os.path.join(os.path.realpath(os.path.expanduser("~")), "")
    is_shared = os.stat(folder).st_mode & stat.S_ISVTX
    return bool(is_shared) or home.startswith(os.path.join(os.path.realpath(folder), ""))
