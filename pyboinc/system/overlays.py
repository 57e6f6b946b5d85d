"""Mounts overlay file systems that only this process and its children can see (Linux).

A pool uses them to keep a job's writes private.  An *overlay* shows a real directory,
its *lower* layer, but sends all writes to another directory, its *upper* layer.  Before a file is
modified, the kernel *copies it up* from the lower layer.  The upper layers are kept in a *scratch*
directory.  For the directory ``/home/ann/fit``, the mounts are::

    /home/ann/fit           the overlay
    /proc/fs                a tmpfs that holds the next two mount points
    /proc/fs/lower0         the real /home/ann/fit
    /proc/fs/scratch        the scratch directory, which contains upper0/
    the parent of scratch   an empty tmpfs, so that a recursive search finds no file twice

``/proc/fs`` is used because it exists on every Linux system, and no program searches it.

Ordinary users may mount only in a user namespace, which some systems do not let them create.
"""

from __future__ import annotations

import ctypes
import os
import re
import stat
import struct
from collections.abc import Iterable
from typing import Any, NamedTuple

from pyboinc.system.storage import linux_mounts

# Flags of mount(2) and unshare(2), from Linux's mount.h and sched.h.
_MS_RDONLY = 1
_MS_REMOUNT = 32
_MS_BIND = 4096
_MS_REC = 16384
_MS_SLAVE = 1 << 19
_MS_SHARED = 1 << 20
_MNT_DETACH = 2
_CLONE_NEWNS = 0x20000
_CLONE_NEWUSER = 0x10000000

_LINUX_CAPABILITY_VERSION_3 = 0x20080522
_NO_CAPABILITIES = bytes(24)  # two zeroed `struct __user_cap_data_struct`

_OVERLAY_OPTIONS = (
    "userxattr",  # lets an ordinary user mount it
    "volatile",  # lets it be unmounted without waiting for its files to reach the disk
    "index=off",  # this and the next option let the layers change while it is mounted
    "xino=off",
)

_OPTION_SEPARATOR = re.compile(r"[\\,:]")
_ESCAPED = r"\\\g<0>"

_MOUNT_ROOT = "/proc/fs"
SCRATCH_MOUNT = f"{_MOUNT_ROOT}/scratch"


class Overlay(NamedTuple):
    """An overlay on the directory *path*, with the paths of its *upper* and *lower* layers.

    *position* is the index of *path* in the directories that were passed to :func:`mount_all`.
    """

    position: int
    path: str
    upper: str
    lower: str


class LayerPaths(NamedTuple):
    """The paths of one file: as programs see it, and in each layer."""

    visible: str
    upper: str
    lower: str


_mounted: dict[int, Overlay] = {}
"""The overlays of this process, by device number (``st_dev``)."""


def enter_namespace() -> None:
    """Enter a new mount namespace, whose mounts only this process and its children can see.

    Raises ``OSError`` if the system does not allow it.
    """
    user = os.geteuid()
    group = os.getegid()
    if user == 0:  # root
        _call_c_function("unshare", _CLONE_NEWNS)
    else:  # also enter a user namespace, and map our own IDs into it
        _call_c_function("unshare", _CLONE_NEWNS | _CLONE_NEWUSER)
        users = f"{user} {user} 1"
        groups = f"{group} {group} 1"
        for name, text in (("setgroups", "deny"), ("uid_map", users), ("gid_map", groups)):
            with open(f"/proc/self/{name}", "w", encoding="ascii") as file:
                file.write(text)
    mount("", "/", _MS_REC | _MS_SLAVE)  # keeps our mounts from spreading to other processes


def share_mounts() -> None:
    """Let this process's later mounts appear in the namespaces that its children enter."""
    mount("", "/", _MS_REC | _MS_SHARED)


def mount_all(directories: Iterable[str], shared: Iterable[str], scratch: str) -> list[Overlay]:
    """Mount overlays on *directories*, with their upper layers in the empty directory *scratch*.

    *shared* paths and existing mount points inside the directories keep showing the real files.
    """
    mount("", _MOUNT_ROOT, file_system="tmpfs")
    os.mkdir(SCRATCH_MOUNT)
    mount(scratch, SCRATCH_MOUNT, _MS_BIND)
    paths = [os.path.realpath(directory) for directory in directories]
    for path in sorted({*paths} - {"/"}):  # parents sort before their subdirectories
        if os.stat(path).st_dev in _mounted or os.statvfs(path).f_flag & os.ST_RDONLY:
            continue
        position = paths.index(path)
        upper = f"{SCRATCH_MOUNT}/upper{position}"
        lower = f"{_MOUNT_ROOT}/lower{position}"
        overlay = Overlay(position, path, upper, lower)
        shared_paths = filter(os.path.exists, (os.path.join(path, name) for name in shared))
        mount_points = [point for point, _ in linux_mounts()]
        exempt = {*shared_paths, *mount_points, *_writable_foreign_directories(path)}
        _mount_overlay(overlay)
        _mount_real_files(overlay, exempt)
        _mounted[os.stat(path).st_dev] = overlay
    mount("", os.path.dirname(scratch), file_system="tmpfs")
    return list(_mounted.values())


def list_private_files() -> set[tuple[str, int]]:
    """Return the visible path and modification time of each regular file in the upper layers."""
    files = set()
    for overlay in _mounted.values():
        for directory, _, names in os.walk(overlay.upper):
            for name in names:
                upper = f"{directory}/{name}"
                status = os.lstat(upper)
                if stat.S_ISREG(status.st_mode):
                    visible = overlay.path + upper.removeprefix(overlay.upper)
                    files.add((visible, status.st_mtime_ns))
    return files


def _mount_overlay(overlay: Overlay) -> None:
    position, path, upper, lower = overlay
    for directory in (lower, upper):
        os.mkdir(directory)
    os.chmod(upper, stat.S_IMODE(os.stat(path).st_mode))
    bind(path, lower)
    mount_overlay(lower, upper, f"{SCRATCH_MOUNT}/work{position}", path)


def mount_overlay(lower: str, upper: str, work: str, target: str) -> None:
    """Mount an overlay on *target*.  *work* is a new directory on the file system of *upper*."""
    os.mkdir(work)
    os.setxattr(upper, "user.pyboinc", b"")  # overlays need xattrs: fail early without them
    layers = {"lowerdir": lower, "upperdir": upper, "workdir": work}
    options = [f"{name}={_OPTION_SEPARATOR.sub(_ESCAPED, path)}" for name, path in layers.items()]
    mount("overlay", target, file_system="overlay", options=",".join([*options, *_OVERLAY_OPTIONS]))
    # The kernel creates these entries in the work directory without permissions.  Grant some, or
    # the user could not copy or remove them.
    for name in ("", "/incompat", "/incompat/volatile", "/incompat/volatile/dirty"):
        os.chmod(f"{work}/work{name}", 0o700)


def _mount_real_files(overlay: Overlay, paths: Iterable[str]) -> None:
    """Bind-mount the real files over those *paths* that are inside *overlay*."""
    inner_paths = [path for path in paths if path.startswith(f"{overlay.path}/")]
    last_mounted = None
    for path in sorted(inner_paths, key=lambda path: path.split("/")):
        if last_mounted and path.startswith(f"{last_mounted}/"):
            continue  # the recursive mount of its parent includes it
        bind(overlay.lower + path.removeprefix(overlay.path), path)
        last_mounted = path


def locate(path: Any) -> LayerPaths | None:
    """Return where *path* is in the layers of its overlay; None if its directory is in none."""
    try:
        return _locate_resolved(os.path.realpath(os.fsdecode(path)))
    except OSError:
        return None


def locate_entry(path: str) -> LayerPaths | None:
    """Do what :func:`locate` does, but for a link itself rather than for its target."""
    directory, name = os.path.split(path.rstrip("/"))
    return _locate_resolved(os.path.join(os.path.realpath(directory), name))


def _locate_resolved(visible: str) -> LayerPaths | None:
    try:
        overlay = _mounted[os.stat(os.path.dirname(visible)).st_dev]
    except OSError, KeyError:
        return None
    name = os.path.relpath(visible, overlay.path)
    return LayerPaths(visible, f"{overlay.upper}/{name}", f"{overlay.lower}/{name}")


def visible_path(path: str) -> str:
    """Translate a *path* in an overlay's lower layer to the path that programs see."""
    for overlay in _mounted.values():
        if path.startswith(f"{overlay.lower}/"):
            return overlay.path + path.removeprefix(overlay.lower)
    return path


def is_in_lower_layer(path: str) -> bool:
    return path.startswith(f"{_MOUNT_ROOT}/lower")


def refresh(overlay: Overlay) -> None:
    """Make an overlay show the real directory's current content.

    The kernel caches which files an overlay has.  Remounting it drops that cache.
    """
    mount("", overlay.path, _MS_REMOUNT)


def bind(source: str, target: str) -> None:
    """Show *source* at *target* too, with any mounts below it."""
    mount(source, target, _MS_BIND | _MS_REC)


def bind_descriptor(descriptor: int, target: str) -> None:
    """Do what :func:`bind` does, for a source that later mounts may have hidden."""
    bind(f"/proc/self/fd/{descriptor}", target)


def unmount(mount_point: str) -> None:
    _call_c_function("umount2", os.fsencode(mount_point), _MNT_DETACH)


def make_whiteout(upper: str) -> None:
    """Create the entry of an upper layer that hides the lower layer's entry of the same name."""
    os.mknod(upper, stat.S_IFCHR, 0)


def make_read_only(mount_point: str) -> None:
    # In a user namespace these flags must not change.  mount(2) has the same values for them.
    locked = os.statvfs(mount_point).f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
    mount("", mount_point, _MS_REMOUNT | _MS_BIND | _MS_RDONLY | locked)


def unlink_unobserved(path: str) -> None:
    """Remove *path* without raising one of Python's audit events.

    PyBOINC watches those events, and would record the removal as a write by the running call.
    """
    _call_c_function("unlink", os.fsencode(path))


def drop_capabilities() -> None:
    """Drop the capabilities that this process has in its user namespace.

    They would let it write to the user's read-only files.
    """
    if os.geteuid():
        header = struct.pack("Ii", _LINUX_CAPABILITY_VERSION_3, 0)
        _call_c_function("capset", header, _NO_CAPABILITIES)


def is_opaque(upper: str) -> bool:
    """Whether the upper-layer directory *upper* replaces a real one that was removed."""
    try:
        return os.getxattr(upper, "user.overlay.opaque") == b"y"
    except OSError:
        return False


def can_copy_up(path: str) -> bool:
    """Whether the kernel can copy *path* to an upper layer.

    It cannot copy a file of another user or group, because the user namespace maps only ours.
    """
    status = os.stat(path)
    return not os.geteuid() or (status.st_uid, status.st_gid) == (os.geteuid(), os.getegid())


def _writable_foreign_directories(path: str) -> list[str]:
    """Return the subdirectories of *path* that we may write to, but that cannot be copied up."""
    with os.scandir(path) as entries:
        children = [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    return [child for child in children if not can_copy_up(child) and os.access(child, os.W_OK)]


def _call_c_function(name: str, *arguments: Any) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")


def mount(
    source: str, target: str, flags: int = 0, file_system: str = "", options: str = ""
) -> None:
    texts = map(os.fsencode, (source, target, file_system))
    _call_c_function("mount", *texts, ctypes.c_ulong(flags), os.fsencode(options))
