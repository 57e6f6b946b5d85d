"""Gives each job a private view of the program's directories, so that jobs don't share writes.

The view is an overlay file system.  It belongs to the job server, all of whose jobs reuse it,
because emptying an overlay is far faster than mounting one::

    job server:  view = create_private_view(directories, [".pyboinc"], scratch)
    job server:  view.prepare(instance_name)
    job:         view.begin_job()
                 changes = view.take_changes()  # sent with the result
    job server:  view.reset()

Some files, such as databases, must not be private.  To *share* such a file, a symbolic link to the
real file is put into the view.

An overlay caches what it has seen of the real directory.  To *refresh* it is to remount it, which
drops that cache.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress

from pyboinc import system
from pyboinc.executor.inherited_files import LogCapture
from pyboinc.executor.local.private_files import shared_files, unfinished_jobs
from pyboinc.executor.local.private_files.file_use import FileUses
from pyboinc.executor.local.private_files.lock_files import LockFiles
from pyboinc.executor.local.private_files.sharing_hook import SharingHook
from pyboinc.executor.own_files import Change, ChangeCollector
from pyboinc.system import overlays
from pyboinc.system.process_table import has_subprocess
from pyboinc.utils.filesystem.rmtree import remove
from pyboinc.worker.processes import succeeds_in_fork
from pyboinc.worker.reads.directory_watcher import DirectoryWatcher

_MIN_POLLS = 4
"""A job that checks this many times for a missing file is assumed to be waiting for it."""


def create_private_view(
    directories: Sequence[str], shared: Sequence[str], scratch: str
) -> PrivateView:
    """Give each job that this process forks a private view of *directories*.

    The working directory becomes ``/``.  Jobs still use the real files under the *shared* paths,
    which are absolute or relative to the directories.  The directory *scratch* holds what jobs
    write, and should be on the same disk.  It may be removed once all changes are applied and no
    job server is left.
    """
    # Create the watchers before mounting, because they list the directories.  If the job server did
    # that through the overlays, these would cache entries that are outdated when a job starts.
    watcher = DirectoryWatcher(directories)
    return PrivateView(directories, shared, scratch, watcher, FileUses(directories))


def supports_private_files(directories: Sequence[str], parent: str) -> bool:
    """Whether jobs can get a private view of *directories*.

    The test keeps its files in the writable directory *parent*, and leaves none behind.
    """
    if not system.HAS_OVERLAYS:
        return False
    scratch = f"{parent}/.pyboinc-{secrets.token_hex(4)}"
    try:
        # A child tries it, because a failed setup can't be undone.
        return succeeds_in_fork(
            lambda: create_private_view(directories, [scratch], f"{scratch}/own").run_self_test()
        )
    finally:
        if os.path.exists(scratch):
            remove(scratch)


class PrivateView:
    """The private files of one job at a time.  Raises ``OSError`` if mounting is not allowed.

    *roots*, *shared* and *scratch* are as in :func:`create_private_view`.  *watcher* reports the
    files that a job opens, and *uses* records whether it reads a file before changing it.
    """

    def __init__(
        self,
        roots: Sequence[str],
        shared: Sequence[str],
        scratch: str,
        watcher: DirectoryWatcher,
        uses: FileUses,
    ) -> None:
        self._watcher = watcher
        self._uses = uses
        self._instance = ""  # the name of the current attempt at a job
        self._began_at = 0
        self._working_directory = os.getcwd()
        self._scratch = f"{os.path.realpath(scratch)}/{secrets.token_hex(8)}"
        os.makedirs(self._scratch)
        lock_files = LockFiles(scratch)  # the mounts will hide that directory
        overlays.enter_namespace()
        self._overlays = overlays.mount_all(roots, shared, self._scratch)
        # Move out of the overlays, because a refresh has no effect on a directory that is a
        # process's working directory.
        os.chdir("/")
        # Only jobs use these, each in its own fork, so they start empty for every job.
        self.logs = LogCapture(overlays.SCRATCH_MOUNT)
        self.hook = SharingHook(self.logs, uses, lock_files)

    def run_self_test(self) -> bool:
        """Return whether the overlays work, by acting as a job.

        Before Linux 5.15 they don't: the kernel marks every new directory as *opaque*, which would
        look as if the job had removed a real directory and made another in its place.
        """
        self.begin_job()
        self._stop_watching()
        unfinished_jobs.record_end()
        for overlay in self._overlays:
            with suppress(PermissionError):
                os.mkdir(f"{overlay.path}/.pyboinc-new")
                if overlays.is_opaque(f"{overlay.upper}/.pyboinc-new"):
                    return False
        return bool(self._overlays)

    def prepare(self, instance: str) -> None:
        """In the job server: name the *instance* that is about to be forked."""
        self._instance = instance

    def begin_job(self) -> None:
        """Start a job in this process: it sees the current files, and its writes are private."""
        self._began_at = time.time_ns()
        unfinished_jobs.record_start(self._instance, self._overlays)
        os.chdir(self._working_directory)
        overlays.drop_capabilities()
        self.logs.start()
        self._watcher.start()
        self._uses.start()
        shared_files.open_through_links()
        self.hook.install()

    def on_lookup(self, path: str) -> None:
        """Record that the job checks whether *path* exists; share the file if the job waits for it.

        The overlay caches the fact that a file is missing, so a job that polls for a stop file
        would never see it appear.  Nor would a job that has waited for a lock.  Nothing is shared
        if the job has a subprocess, because it may be waiting for the output of that instead.
        """
        if paths := overlays.locate(path):
            self._uses.on_lookup(paths.visible)
            has_waited = self._uses.lookups[paths.visible] >= _MIN_POLLS or self.hook.has_locked
            is_missing = has_waited and not os.path.lexists(paths.visible)
            is_hidden = is_missing and not self.hook.is_private(paths)
            if is_hidden and os.path.isfile(paths.lower) and not has_subprocess():
                with self.hook.pause:
                    shared_files.share(paths)

    @property
    def has_missed_reads(self) -> bool:
        """Whether :meth:`opened_files` may be incomplete."""
        return self._watcher.has_missed_events

    @property
    def is_handling_event(self) -> bool:
        """Whether this thread is running the view's own code, and not the user's."""
        return self.hook.pause.depth > 0

    def has_written(self) -> bool:
        return any(os.listdir(overlay.upper) for overlay in self._overlays)

    def has_private_copy(self, path: str) -> bool:
        paths = overlays.locate(path)
        return paths is not None and os.path.exists(paths.upper) and not os.path.islink(paths.upper)

    def is_shared(self, path: str) -> bool:
        """Whether *path* is a link only because PyBOINC shares the real file."""
        return shared_files.is_shared(overlays.locate_entry(path))

    def is_untouched(self, path: str) -> bool:
        """Whether *path* refers to a real file that the job has neither changed nor shared."""
        paths = overlays.locate(path)
        return paths is not None and not os.path.lexists(paths.upper)

    def covers(self, path: str) -> bool:
        """Whether :meth:`opened_files` would report *path* if the job opened it."""
        return self._watcher.covers(path) and self.is_untouched(path)

    def opened_files(self) -> set[str]:
        """Return the untouched files that were opened since the last call."""
        return {path for path, _ in self._watcher.read_events() if self.is_untouched(path)}

    def take_changes(self) -> list[Change]:
        """Return and discard what the job wrote; call this when the job ends."""
        collector = ChangeCollector(
            self._scratch, self.hook.append_offsets, claims=self._uses.claims
        )
        self._uses.read_events()
        with self.hook.pause:
            self.hook.share_removed_files()
            changes = [
                change._replace(began_at=self._began_at)
                for overlay in self._overlays
                for change in self._uses.with_basis(overlay, collector.changes_in(overlay))
            ]
        unfinished_jobs.record_end()
        self._empty_upper_layers()
        return changes

    def reset(self) -> None:
        """In the job server: empty the view.  If the job has died, save what it wrote first.

        The overlays are refreshed now, so that the next job need not wait for it: a refresh can
        take longer than a quick call.  Nothing accesses them between jobs, so their caches stay
        empty, and the next job still sees up-to-date files.
        """
        self._stop_watching()
        if self.has_written():
            unfinished_jobs.set_aside(self._overlays)
        self._empty_upper_layers()
        for overlay in self._overlays:
            overlays.refresh(overlay)

    def _stop_watching(self) -> None:
        self._watcher.stop()
        self._uses.watcher.stop()

    def _empty_upper_layers(self) -> None:
        for overlay in self._overlays:
            for name in os.listdir(overlay.upper):
                remove(f"{overlay.upper}/{name}")
