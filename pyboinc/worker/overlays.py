"""Mounts overlay file systems that only this process and its children can see (Linux).

``own_files.py`` uses them to give jobs private files: writes go to an *upper layer*, and the real
folder is unchanged.  Mounting requires capabilities that ordinary users have only in a user
namespace, which some systems do not let them create.
"""

from __future__ import annotations

import ctypes
import os
import re
import stat
import struct
from collections.abc import Iterable
from functools import cache
from typing import Any, NamedTuple

# Flags of mount(2) and unshare(2), from Linux's mount.h and sched.h.
_MS_REMOUNT, _MS_BIND, _MS_REC, _MS_SLAVE = 32, 4096, 16384, 1 << 19
_CLONE_NEWNS, _CLONE_NEWUSER = 0x20000, 0x10000000

_LINUX_CAPABILITY_VERSION_3 = 0x20080522
_NO_CAPABILITIES = bytes(24)  # two zeroed `struct __user_cap_data_struct`

_OVERLAY_OPTIONS = "userxattr,volatile,index=off,xino=off"
"""``volatile`` lets an overlay be unmounted without waiting for its files to reach the disk."""

_MOUNT_FOLDER = "/proc/fs"
"""Where the layers are mounted: a folder that every Linux has and no program searches."""

LAYERS = f"{_MOUNT_FOLDER}/layers"

_covered: dict[str, str] = {}
"""Maps the path at which a covered folder's real files are mounted to its original path."""


class Overlay(NamedTuple):
    """An overlay on the folder *path*; *number* is its index in the list of requested folders."""

    number: int
    path: str
    own: str
    """The upper layer, which holds the files written since the overlay was mounted."""
    real: str
    """A path to the real folder, which the overlay hides."""


def enter_namespace() -> None:
    """Enter a new mount namespace, whose mounts only this process and its children can see.

    Raises ``OSError`` if the system does not allow it.
    """
    user, group = os.geteuid(), os.getegid()
    if user == 0:  # root
        _call_c_function("unshare", _CLONE_NEWNS)
    else:  # also enter a user namespace, and map our own IDs into it
        _call_c_function("unshare", _CLONE_NEWNS | _CLONE_NEWUSER)
        users, groups = f"{user} {user} 1", f"{group} {group} 1"
        for name, text in (("setgroups", "deny"), ("uid_map", users), ("gid_map", groups)):
            with open(f"/proc/self/{name}", "w", encoding="ascii") as file:
                file.write(text)
    _mount("", "/", _MS_REC | _MS_SLAVE)


def mount_all(folders: Iterable[str], shared: Iterable[str], scratch: str) -> dict[int, Overlay]:
    """Mount overlays on *folders*; return them keyed by their device number (``st_dev``).

    *shared* paths and existing mount points inside the folders stay uncovered.  Writes go to the
    empty folder *scratch*.  Its parent is hidden, or a recursive search would find each file twice.
    """
    _mount("", _MOUNT_FOLDER, 0, "tmpfs")
    os.mkdir(LAYERS)
    _mount(scratch, LAYERS, _MS_BIND)
    overlays: dict[int, Overlay] = {}
    paths = [os.path.realpath(folder) for folder in folders]
    for path in sorted({*paths} - {"/"}):  # parents sort before their subfolders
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
    os.chmod(own, stat.S_IMODE(os.stat(path).st_mode))
    os.setxattr(own, "user.pyboinc", b"")  # fail early if xattrs, which overlays need, are missing
    _mount(path, real, _MS_BIND | _MS_REC)
    layers = f"lowerdir={real},upperdir={own},workdir={work},{_OVERLAY_OPTIONS}"
    _mount("overlay", path, 0, "overlay", layers)
    for name in ("", "/incompat", "/incompat/volatile", "/incompat/volatile/dirty"):
        os.chmod(f"{work}/work{name}", 0o700)  # or the user could not copy or remove them
    _uncover(overlay, left_uncovered)


def _uncover(overlay: Overlay, paths: Iterable[str]) -> None:
    """Mount the real files at those *paths* that lie inside *overlay*."""
    inner_paths = [path for path in paths if path.startswith(f"{overlay.path}/")]
    last_mounted = None
    for path in sorted(inner_paths, key=lambda path: path.split("/")):
        if last_mounted and path.startswith(f"{last_mounted}/"):
            continue  # it came with its parent
        _mount(overlay.real + path.removeprefix(overlay.path), path, _MS_BIND | _MS_REC)
        last_mounted = path


def visible_path(path: str) -> str:
    """Translate a *path* in an overlay's real folder to the path that programs see."""
    for real, folder in _covered.items():
        if path.startswith(f"{real}/"):
            return folder + path.removeprefix(real)
    return path


def refresh(overlay: Overlay) -> None:
    """Drop an overlay's cached entries, so that it shows the real folder's current content."""
    _mount("", overlay.path, _MS_REMOUNT)


def drop_capabilities() -> None:
    """Drop the capabilities that this process has in its user namespace.

    They would let it write to the user's read-only files.
    """
    if os.geteuid():
        header = struct.pack("Ii", _LINUX_CAPABILITY_VERSION_3, 0)
        _call_c_function("capset", header, _NO_CAPABILITIES)


def is_opaque(own: str) -> bool:
    """Whether the upper-layer folder *own* replaces a real folder that was removed."""
    try:
        return os.getxattr(own, "user.overlay.opaque") == b"y"
    except OSError:
        return False


def can_copy(path: str) -> bool:
    """Whether an overlay can copy *path* up; a user namespace maps only our own user and group."""
    status = os.stat(path)
    return not os.geteuid() or (status.st_uid, status.st_gid) == (os.geteuid(), os.getegid())


def _folders_of_others(path: str) -> list[str]:
    """Return the subfolders of *path* that we can write to but do not own."""
    with os.scandir(path) as entries:
        folders = [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    return [folder for folder in folders if not can_copy(folder) and os.access(folder, os.W_OK)]


def _mount_points() -> list[str]:
    with open("/proc/self/mountinfo", "rb") as file:
        points = [line.split()[4] for line in file]
    # Decode octal escapes, such as \040 for a space.
    points = [re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), path) for path in points]
    return [os.fsdecode(path) for path in points]


@cache
def _libc() -> ctypes.CDLL:
    """Return the C library, loaded once for a process and its children."""
    return ctypes.CDLL(None, use_errno=True)


def _call_c_function(name: str, *arguments: Any) -> None:
    """Call the function *name* of the C library; raises ``OSError`` if it fails."""
    if getattr(_libc(), name)(*arguments):
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")


def _mount(source: str, target: str, flags: int, kind: str = "", options: str = "") -> None:
    texts = map(os.fsencode, (source, target, kind))
    _call_c_function("mount", *texts, ctypes.c_ulong(flags), os.fsencode(options))
