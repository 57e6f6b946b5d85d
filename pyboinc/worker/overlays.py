"""Mounts overlays on folders, which only this process and its children see (Linux).

Writes go to an upper layer, and the real folder stays as it is.  Mounting needs capabilities that
ordinary users only have in a user namespace, which not every system lets them create.
"""

from __future__ import annotations

import ctypes
import os
import re
import struct
from collections.abc import Iterable
from functools import cache, partial
from typing import Any, NamedTuple

_REMOUNT, _BIND, _RECURSIVE, _SLAVE = 32, 4096, 16384, 1 << 19
"""Flags of ``mount`` (Linux's mount.h)."""

_NEW_MOUNTS, _NEW_USERS = 0x20000, 0x10000000
"""Flags of ``unshare`` (Linux's sched.h)."""

_OVERLAY_OPTIONS = "userxattr,volatile,index=off,xino=off"
"""With ``volatile`` an overlay that ends does not wait until all its files are on the disk."""

_MOUNT_FOLDER = "/proc/fs"
"""Where the layers are mounted.  Every Linux has it, and no program looks for files there."""

LAYERS = f"{_MOUNT_FOLDER}/layers"

_covered: dict[str, str] = {}
"""The folders that have an overlay, by the paths where their real files are now."""


class Overlay(NamedTuple):
    """An overlay on the folder *path*, which is number *number* among those of the program."""

    number: int
    path: str
    own: str
    """The upper layer: the files that were written since it was mounted."""
    real: str
    """Where the real folder is, which the overlay hides."""


def enter_namespace() -> None:
    """Make a namespace, so that only this process and its children see what it mounts.

    Raises ``OSError`` if the system does not allow it.
    """
    user, group = os.geteuid(), os.getegid()
    _call_c_function("unshare", _NEW_MOUNTS | (_NEW_USERS if user else 0))
    if user:
        users, groups = f"{user} {user} 1", f"{group} {group} 1"
        for name, text in (("setgroups", "deny"), ("uid_map", users), ("gid_map", groups)):
            with open(f"/proc/self/{name}", "w", encoding="ascii") as file:
                file.write(text)
    _mount("", "/", _RECURSIVE | _SLAVE)


def mount_all(folders: Iterable[str], shared: Iterable[str], scratch: str) -> dict[int, Overlay]:
    """Mount overlays on *folders*; return each by the device that its files seem to be on.

    What is *shared* or mounted in the folders stays as it is.  What is written goes into the empty
    folder *scratch*.  The parent of that is hidden: a program that searches it would find the files
    twice.
    """
    _mount("", _MOUNT_FOLDER, 0, "tmpfs")
    os.mkdir(LAYERS)
    _mount(scratch, LAYERS, _BIND)
    overlays: dict[int, Overlay] = {}
    paths = [os.path.realpath(folder) for folder in folders]
    for path in sorted({*paths} - {"/"}):  # a folder comes before those in it
        is_covered = os.stat(path).st_dev in overlays
        if is_covered or os.statvfs(path).f_flag & os.ST_RDONLY:
            continue
        number = paths.index(path)
        overlay = Overlay(number, path, f"{LAYERS}/own{number}", f"{_MOUNT_FOLDER}/real{number}")
        _mount_overlay(overlay, [os.path.join(path, name) for name in shared])
        _covered[overlay.real] = path
        overlays[os.stat(path).st_dev] = overlay
    _mount("", os.path.dirname(scratch), 0, "tmpfs")
    return overlays


def _mount_overlay(overlay: Overlay, shared: list[str]) -> None:
    number, path, own, real = overlay
    left_uncovered = {*filter(os.path.exists, shared), *_mount_points(), *_folders_of_others(path)}
    work = f"{LAYERS}/work{number}"
    for folder in (real, own, work):
        os.mkdir(folder)
    os.chmod(own, os.stat(path).st_mode & 0o7777)
    os.setxattr(own, "user.pyboinc", b"")  # fails now where an overlay would fail later
    _mount(path, real, _BIND | _RECURSIVE)
    layers = f"lowerdir={real},upperdir={own},workdir={work},{_OVERLAY_OPTIONS}"
    _mount("overlay", path, 0, "overlay", layers)
    for name in ("", "/incompat", "/incompat/volatile", "/incompat/volatile/dirty"):
        os.chmod(f"{work}/work{name}", 0o700)  # or the user could neither copy nor remove them
    last_mounted = "//"
    for inner in sorted(left_uncovered, key=lambda name: name.split("/")):
        if inner.startswith(f"{path}/") and not inner.startswith(f"{last_mounted}/"):
            _mount(real + inner.removeprefix(path), inner, _BIND | _RECURSIVE)
            last_mounted = inner


def visible_path(path: str) -> str:
    """Return the path by which programs know *path*, which may be in a folder with an overlay."""
    for real, folder in _covered.items():
        if path.startswith(f"{real}/"):
            return folder + path.removeprefix(real)
    return path


def refresh(overlay: Overlay) -> None:
    """Let an overlay forget which files there were, so that it shows the folder as it is now."""
    _mount("", overlay.path, _REMOUNT)


def drop_capabilities() -> None:
    """Drop the capabilities that this process has in its user namespace.

    With them it could write to the user's read-only files.
    """
    if os.geteuid():
        _call_c_function("capset", struct.pack("Ii", 0x20080522, 0), bytes(24))


def is_opaque(own: str) -> bool:
    """Whether the folder *own* in an overlay replaces a real folder that was removed."""
    try:
        return os.getxattr(own, "user.overlay.opaque") == b"y"
    except OSError:
        return False


def can_copy(path: str) -> bool:
    """Whether an overlay can copy *path*; a user namespace maps only our own user and group."""
    status = os.stat(path)
    return not os.geteuid() or (status.st_uid, status.st_gid) == (os.geteuid(), os.getegid())


def _folders_of_others(path: str) -> list[str]:
    """Return the folders in *path* that belong to others, but to which we may write."""
    with os.scandir(path) as entries:
        folders = [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    return [folder for folder in folders if not can_copy(folder) and os.access(folder, os.W_OK)]


def _mount_points() -> list[str]:
    with open("/proc/self/mountinfo", "rb") as file:
        points = [line.split()[4] for line in file]
    return [  # a blank is written as \040
        os.fsdecode(re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), point))
        for point in points
    ]


_libc = cache(partial(ctypes.CDLL, None, use_errno=True))
"""The C library, loaded once for a process and its children."""


def _call_c_function(name: str, *arguments: Any) -> None:
    """Call the function *name* of the C library; raises ``OSError`` if it fails."""
    if getattr(_libc(), name)(*arguments):
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")


def _mount(source: str, target: str, flags: int, kind: str = "", options: str = "") -> None:
    texts = map(os.fsencode, (source, target, kind))
    _call_c_function("mount", *texts, ctypes.c_ulong(flags), os.fsencode(options))
