"""Lets a job with private files use some of the real files, such as databases and locked files.

To *share* a file, a symbolic link to the real one is put into the job's view of the directories.
Mounting the real file there would also share it, but the job could then not replace it.

A file's ``LayerPaths`` are the path that the job uses (*visible*), that of the real file (*lower*),
and that of the job's private entry (*upper*).

Most operations follow the link.  This module handles those that would act on the link itself: a
rename, a removal, and an ``os.open`` that refuses links.
"""

from __future__ import annotations

import errno
import fcntl
import os
import secrets
import shutil
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from pyboinc import process_hooks
from pyboinc.executor.inherited_files import list_open_files, replace_descriptor
from pyboinc.file_events import path_of
from pyboinc.system import descriptors, overlays
from pyboinc.system.overlays import LayerPaths
from pyboinc.utils.introspection.user_code import is_users_file

_KEPT_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK | os.O_SYNC


def share(paths: LayerPaths) -> None:
    """Put a link to the real file in the job's view."""
    # is_users_file() resolves links, and caches its answer.  Call it before the link exists: the
    # link leads to the real file by a path in the lower layer, which would count as a system file.
    is_users_file(paths.visible)
    os.makedirs(os.path.dirname(paths.lower), exist_ok=True)
    _link(paths.visible, paths.lower)


def _link(path: str, target: str) -> None:
    """Replace whatever is at *path* by a symbolic link to *target*."""
    # Another job may create the real file at any moment, which then shows through the view.
    while True:
        with suppress(FileNotFoundError):
            overlays.unlink_unobserved(path)
        with suppress(FileExistsError):
            os.symlink(target, path)
            return


def is_shared(paths: LayerPaths | None) -> bool:
    """Whether the job's private entry is a link to the real file."""
    if paths is None or not os.path.islink(paths.upper):
        return False
    return overlays.is_in_lower_layer(os.readlink(paths.upper))


def share_open_file(paths: LayerPaths) -> None:
    """Share a file, and make this process's descriptors of it refer to the real file."""
    open_descriptors = [
        file.descriptor
        for file in list_open_files(os.O_RDONLY, os.O_WRONLY, os.O_RDWR)
        if path_of_descriptor(file.descriptor) == paths.visible
    ]
    share(paths)
    for descriptor in open_descriptors:
        reopen(descriptor, paths.lower, extra_flags=os.O_CREAT)


def path_of_descriptor(descriptor: int) -> str:
    """Return the path by which *descriptor* was opened, even if a link has replaced that file."""
    return descriptors.path_of_descriptor(descriptor).removesuffix(" (deleted)")


def reopen(descriptor: int, real_path: str, extra_flags: int = 0) -> None:
    """Make *descriptor* refer to *real_path*, with the same mode and position."""
    status = os.fstat(descriptor)
    # An inherited descriptor may be real already.  It must keep sharing its position.
    if os.path.exists(real_path) and os.path.samestat(status, os.stat(real_path)):
        return
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & _KEPT_FLAGS
    position = os.lseek(descriptor, 0, os.SEEK_CUR)
    real = os.open(real_path, flags | extra_flags, status.st_mode)
    if flags & os.O_APPEND and position == status.st_size:  # at the end, so stay at the end
        position = os.fstat(real).st_size
    os.lseek(real, position, os.SEEK_SET)
    replace_descriptor(descriptor, real)


def copy_to_real_file(private_path: str, real_path: str) -> None:
    """Replace a real file in one step, so that no job reads half of it."""
    os.makedirs(os.path.dirname(real_path), exist_ok=True)
    copy = f"{real_path}.{secrets.token_hex(4)}"
    shutil.copy2(private_path, copy)
    os.replace(copy, real_path)


def rename_real_file(source: LayerPaths, target: LayerPaths) -> None:
    """Rename the real file, and leave a link at *source* for the job's own rename to move."""
    os.makedirs(os.path.dirname(target.lower), exist_ok=True)
    if os.path.isfile(source.upper) and not is_shared(source):
        copy_to_real_file(source.upper, target.lower)
        share_open_file(source._replace(lower=target.lower))  # the job may not have flushed it yet
    else:
        os.replace(source.lower, target.lower)
        _link(source.visible, target.lower)
    is_users_file(target.visible)  # as in share()


def remove_real_file(paths: LayerPaths) -> None:
    """Remove the real file, and leave a link for the job to remove."""
    share(paths)
    overlays.unlink_unobserved(paths.lower)


def replace_links_with_copies(directory: str) -> None:
    """Make the shared files in *directory* private, so that they survive if it is renamed."""
    for parent, _, names in os.walk(directory):
        for name in names:
            path = f"{parent}/{name}"
            if is_shared(overlays.locate_entry(path)):
                real_path = os.readlink(path)
                overlays.unlink_unobserved(path)
                if os.path.isfile(real_path):
                    shutil.copy2(real_path, path)


def open_through_links() -> None:
    """Make ``os.open`` reach a shared file even with ``O_NOFOLLOW`` or ``O_EXCL``.

    Libraries open their lock files with these flags, which refuse any symbolic link.
    """
    process_hooks.wrap(os, "open", _open_through_link)


def _open_through_link(
    real_open: Callable[..., int],
    path: Any,
    flags: int,
    mode: int = 0o777,
    *,
    dir_fd: int | None = None,
) -> int:
    """Call ``os.open``; if it refuses the link to a shared file, open the real file instead."""
    try:
        return real_open(path, flags, mode, dir_fd=dir_fd)
    except OSError as error:
        is_refused = error.errno in (errno.ELOOP, errno.EEXIST)
        paths = overlays.locate_entry(path_of(path, dir_fd) or "") if is_refused else None
        if paths is None or not is_shared(paths):
            raise
    return real_open(paths.lower, flags, mode)
