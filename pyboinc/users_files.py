"""Tells the user's files from those of the system, of Python and of installed packages."""

from __future__ import annotations

import os
import re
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
"""Users may have files here, although it is a folder in /dev."""

LOG_FILE_NAME = re.compile(r"(?<![^\W_])logs?(/|[\W\d_]*(\.[a-z]+)?$)", re.IGNORECASE)
"""It finds names of logs: run.log, log.txt, train_log2.txt, logs/1.txt; not log_likelihood.csv."""

_FOLDERS_OF_PYTHON = ("bin", "lib", "lib64", "include", "share", "etc")


@cache
def _installed_folders() -> tuple[str, ...]:
    """Return the directories of Python, of installed packages and of PyBOINC.

    All of ``sys.prefix`` would be too much, because users may keep programs in the folder of an
    environment.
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
    """Return whether the absolute *path* is the user's, and so is the file that it may link to."""
    folder, name = os.path.split(path)
    is_link = os.path.islink(path)
    real = os.path.realpath(path) if is_link else os.path.join(_real_folder(folder), name)
    return _is_outside_system_and_python(path) and (
        real == path or _is_outside_system_and_python(real)
    )


_real_folder = lru_cache(maxsize=4096)(os.path.realpath)


def users_file(module: object) -> str:
    """Return the absolute path of the file that *module* was read from; empty if not the user's."""
    file = getattr(module, "__file__", None)
    path = os.path.abspath(file) if isinstance(file, str) else ""
    return path if path and is_users_file(path) else ""


def _is_outside_system_and_python(path: str) -> bool:
    path = os.path.join(path, "")  # with a slash at its end /usr/lib itself matches "/usr/lib/"
    if (
        "/site-packages/" in path
        or "/dist-packages/" in path
        or path.startswith(_installed_folders())
    ):
        return False
    return path.startswith(_SHARED_MEMORY) or not path.startswith(_SYSTEM_FOLDERS)


def is_of_python(path: str) -> bool:
    """Return whether *path* is a file of the standard library, as frames of tracebacks name it."""
    return path.startswith(("<frozen ", os.path.dirname(os.__file__))) and "-packages" not in path


def is_shared_folder(folder: str) -> bool:
    """Return whether *folder* is the home folder, one around it, or one for all, as ``/tmp``."""
    home = os.path.join(os.path.realpath(os.path.expanduser("~")), "")
    is_shared = os.stat(folder).st_mode & stat.S_ISVTX
    return bool(is_shared) or home.startswith(os.path.join(os.path.realpath(folder), ""))
