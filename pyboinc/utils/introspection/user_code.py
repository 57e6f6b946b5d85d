"""Distinguishes the user's own files from those of the system, Python and installed packages.

Only the user's files are sent with jobs and checked for changes.  Every file that a program opens
is classified, so the answers are cached.
"""

from __future__ import annotations

import os
import site
import stat
import sys
from functools import cache, lru_cache
from types import FrameType, SimpleNamespace

from pyboinc.system import KERNEL_DIRECTORIES
from pyboinc.utils.filesystem.walking import is_visible, walk_entries

TYPE_CHECKING = False  # importing `typing` would slow down the start of each worker
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

_SYSTEM_DIRECTORIES = (
    "/bin/",
    "/boot/",
    "/dev/",
    "/etc/",
    "/sbin/",
    "/snap/",
    "/lib/",
    "/lib32/",
    "/lib64/",
    "/libx32/",
    "/usr/bin/",
    "/usr/sbin/",
    "/usr/include/",
    "/usr/share/",
    "/usr/lib/",
    "/usr/lib32/",
    "/usr/lib64/",
    "/usr/libexec/",
    "/Applications/",
    "/Library/",
    "/System/",
    "/private/etc/",
    "/opt/homebrew/",
    *KERNEL_DIRECTORIES,
)


@lru_cache(maxsize=4096)
def is_users_file(path: str) -> bool:
    """Return whether the absolute *path* is the user's, both as given and with links resolved."""
    return not _is_installed(path) and not _is_installed(os.path.realpath(path))


def users_file(module: object) -> str:
    """Return the absolute path of *module*'s file if it is the user's, or else an empty string."""
    file = getattr(module, "__file__", None)
    if not isinstance(file, str):
        return ""
    if file.startswith(os.sep):  # cheaper than `abspath`; a run asks about all modules many times
        path = os.path.normpath(file)
    elif file == getattr(type(module), "__file__", None):
        # An import sets the attribute on the module itself.  A class that imitates modules, as that
        # of torch.ops does, may have a bare name there, which is no file in the working directory.
        return ""
    else:
        path = os.path.abspath(file)
    return path if is_users_file(path) else ""


def main_namespace() -> dict[str, Any]:
    """Return the globals of the running script, which are normally those of ``__main__``.

    Under a profiler or tracer, ``sys.modules["__main__"]`` is that tool.  It runs the script in a
    separate namespace whose ``__name__`` is also ``"__main__"``, so the call stack is searched.
    """
    main = vars(sys.modules["__main__"])
    script = None
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        frame_globals = frame.f_globals
        if frame_globals is main:
            return script or main
        is_main = script is None and frame_globals.get("__name__") == "__main__"
        if is_main and os.path.isfile(frame_globals.get("__file__") or ""):
            script = frame_globals
        frame = frame.f_back
    return main


def main_file() -> str:
    """Return the running script's absolute path if it is the user's, or else an empty string."""
    return users_file(SimpleNamespace(__file__=main_namespace().get("__file__")))


def is_stdlib_file(path: str) -> bool:
    """Return whether *path*, a file name from a traceback, belongs to the standard library."""
    return path.startswith(("<frozen ", os.path.dirname(os.__file__))) and "-packages" not in path


def is_shared_folder(directory: str) -> bool:
    """Return whether *directory* holds the files of many unrelated programs.

    That is true of the home directory and its parents, and of directories such as ``/tmp``.
    """
    home = _with_slash(os.path.realpath(os.path.expanduser("~")))
    # The sticky bit marks a directory in which many users create files.
    is_sticky = bool(os.stat(directory).st_mode & stat.S_ISVTX)
    return is_sticky or home.startswith(_with_slash(os.path.realpath(directory)))


def _is_installed(path: str) -> bool:
    path = _with_slash(path)
    is_in_package = "/site-packages/" in path or "/dist-packages/" in path
    if is_in_package or path.startswith(_python_directories()):
        return True
    # Users may keep files in this part of /dev.
    return path.startswith(_SYSTEM_DIRECTORIES) and not path.startswith("/dev/shm/")


@cache
def _python_directories() -> tuple[str, ...]:
    """Return the directories of Python, of installed packages and of PyBOINC.

    This is not all of ``sys.prefix``, because users may keep programs in a virtual environment.
    """
    prefixes = {sys.prefix, sys.base_prefix}
    names = ("bin", "lib", "lib64", "include", "share", "etc")
    paths = {os.path.join(prefix, name) for prefix in prefixes for name in names}
    paths |= {*site.getsitepackages(), site.getusersitepackages(), os.path.dirname(os.__file__)}
    package = os.path.abspath(f"{__file__}/../../..")
    # In a git checkout the simulator is beside this package.  Otherwise it is in site-packages,
    # which is listed already.
    paths |= {package, os.path.join(package, os.pardir, "simulator", "pyboinc_simulator")}
    return tuple(_with_slash(os.path.realpath(path)) for path in paths)


def _with_slash(path: str) -> str:
    """End *path* with a slash, so that as a prefix /usr/lib matches itself but not /usr/library."""
    return os.path.join(path, "")


def walk_users_directories(roots: Iterable[str]) -> Iterator[str]:
    """Yield the *roots* and the user's directories below them, except hidden ones and links."""
    for root in filter(os.path.isdir, roots):
        yield root
        yield from (entry.path for entry in walk_entries([root], _is_users_directory))


def _is_users_directory(entry: os.DirEntry[str]) -> bool:
    return entry.is_dir(follow_symlinks=False) and is_visible(entry) and is_users_file(entry.path)
