"""Checks the files that a pool's calls return from other computers, and puts them in place.

A returned file goes where the same call would have written it on this computer.  Its name and its
content come from a stranger.  So a job's output is refused as a whole if any of its files is not
declared, or would replace the program's code or inputs.  A file that is replaced is kept in
``.pyboinc/replaced``.  If an earlier run has put it in place itself, only the previous version is.
The log ``.pyboinc/returned`` records that, as a JSON line ``[path, SHA-256]`` for each file.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Sequence
from hashlib import sha256
from itertools import takewhile
from pathlib import Path
from tempfile import mkdtemp

from pyboinc.analysis.file_digests import file_digest
from pyboinc.analysis.send_policy import is_program, is_pyboinc_file
from pyboinc.errors import RejectedResult
from pyboinc.executor.archive_for_volunteers import Needs
from pyboinc.executor.call_queue import CallQueue
from pyboinc.executor.call_reads import Reads
from pyboinc.executor.earlier_results import read_archive
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.output_files import has_content, write_copy
from pyboinc.jobdir.text_log import TextLog
from pyboinc.messages.formatting import Alert, Remark
from pyboinc.os_support import disk
from pyboinc.reuse.program_reads import PROGRAM_READS
from pyboinc.reuse.record import ReadKind
from pyboinc.slave import MAX_OUTPUT
from pyboinc.slave.calls.call_files import ReturnedFile
from pyboinc.slave.calls.portable_paths import absolute_path
from pyboinc.slave.output_files import is_declared, parts_of

_ADVICE = "write it under another name, or remove it if an earlier run has left it"


class ReturnedFiles:
    """The returned files of the jobs in *directory*.  *warn* shows a warning once."""

    def __init__(self, directory: JobDirectory, warn: Callable[[str], None]) -> None:
        self._directory = directory
        self._warn = warn
        self._digests = TextLog(directory.paths.returned_files)
        self._creators = TextLog(directory.paths.creators)
        self._jobs_that_extend: set[int] = set()
        self._replaced = directory.paths.replaced_files
        self._read_by_calls: set[str] = set()
        # These do not count as returned.  Otherwise, a host could replace any input or program
        # after it has returned it unchanged.
        self._protected: set[Path] = set()
        self._warned_of: set[tuple[str, bool]] = set()
        self._warned_of_equal_files: set[str] = set()
        self._told_of_previous_versions: set[str] = set()

    def _manifest_of(self, sequence: int) -> dict[str, object]:
        archive = self._directory.bundle_path(self._directory.spool.call(sequence).bundle)
        return read_archive(archive).manifest

    def needs_of(self, sequence: int) -> Needs | None:
        """Return what the job was sent with; None for a local job."""
        needs = self._manifest_of(sequence).get("needs")
        return Needs(**needs) if isinstance(needs, dict) else None

    def _roots_of(self, sequence: int, queue: CallQueue) -> list[str]:
        script_directory = os.path.dirname(str(self._manifest_of(sequence)["script"]))
        return [queue.working_directory, absolute_path(script_directory, str(self._directory.path))]

    # Checking.

    def check(self, sequence: int, queue: CallQueue, output: JobOutput) -> None:
        """Raise ``RejectedResult`` unless every file in a job's *output* may be put in place."""
        if queue.jobs_need_copy and not output.returned_files:
            return
        needs = self.needs_of(sequence)
        if needs is not None and needs.outputs:
            directory = str(self._directory.path)
            self._read_by_calls.update(absolute_path(name, directory) for name in needs.reads)
        if not output.returned_files:
            return
        if needs is None:
            raise RejectedResult("it has files, although its job has run on this computer")
        files = [file for of_call in output.returned_files.values() for file in of_call]
        # A pickle can refer to one content many times, so its own size proves nothing.
        max_output = self._directory.run_record.max_output or MAX_OUTPUT
        if sum(len(content) for _, _, content in files) > max_output:
            raise RejectedResult(f"its files have more than {max_output:,} bytes (max_output)")
        roots = self._roots_of(sequence, queue)
        for root, name, content in files:
            path = Path(roots[root], name)
            is_named = queue.is_named_by_calls(str(path))
            is_sent = is_named and needs.sends_named_file(str(path), roots)
            problem = _problem_with_place(path, name, needs.outputs)
            if problem := problem or self._problem_with_replacing(path, name, content, is_sent):
                raise RejectedResult(f"its file {name!r} {problem}")

    def _problem_with_replacing(
        self, path: Path, name: str, content: bytes, is_sent: bool
    ) -> str | None:
        """Return why what is at *path* must stay, or None; *is_sent* if it goes with a call."""
        if obstacle := _obstacle_to(path, name):
            if self._has_only_returned_files(obstacle):
                return None
            kind = "directory" if obstacle == path else "file"
            return f"has no room because of the {kind} {obstacle.name}"
        reason = self._reason_to_protect(path, is_sent) if path.exists() else None
        if reason is None or self._was_returned(path):
            return None
        if not has_content(path, content):
            return reason
        if not self._directory.writers.get(str(path)):
            self._protected.add(path)
        return None

    def _reason_to_protect(self, path: Path, is_sent: bool) -> str | None:
        if is_program(path):
            return f"would replace a program; {_ADVICE}"
        read_by_program = PROGRAM_READS.names[ReadKind.CONTENT]
        if is_sent or str(path) in self._read_by_calls or str(path) in read_by_program:
            return f"would replace an input of the program; {_ADVICE}"
        return None

    def _has_only_returned_files(self, path: Path) -> bool:
        entries = [path, *path.rglob("*")]
        files = [entry for entry in entries if entry.is_symlink() or not entry.is_dir()]
        return bool(files) and all(file.is_file() and self._was_returned(file) for file in files)

    def _was_returned(self, path: Path) -> bool:
        """Whether the existing file *path* is as a job has returned it."""
        digest = self._digests.get(str(path))
        with disk.wrap_os_errors("read", path):
            return bool(digest) and digest == file_digest(str(path))

    # Putting files in place.

    def keep_files_replaced_by(self, sequence: int) -> None:
        """Keep lasting copies of the files that a job replaces, since it meant to extend them."""
        self._jobs_that_extend.add(sequence)

    def put_in_place(
        self,
        sequence: int,
        queue: CallQueue,
        files: Sequence[ReturnedFile],
        sent: Callable[[], Reads] = dict,
        is_new: bool = False,
    ) -> None:
        """Write the checked *files* of one call of the job *sequence*.

        *sent* returns the digests of the files that the job has got.  The job *is_new* unless its
        result is cached.
        """
        roots = self._roots_of(sequence, queue)
        for root, name, content in files:
            path = Path(roots[root], name)
            if obstacle := _obstacle_to(path, name):
                self._report(queue, name, self._move_aside(obstacle), is_collision=True)
            is_collision = str(path) in RETURNED_PATHS and not self._was_sent(path, sent())
            if not has_content(path, content):
                if path.exists() and (is_collision or not self._was_returned(path)):
                    self._report(queue, name, self._keep(path), is_collision)
                elif path.exists() and sequence in self._jobs_that_extend:
                    self._keep(path)
                elif path.exists() and str(path) not in RETURNED_PATHS:
                    copy = self._keep_previous_version(path)
                    if is_new and not self._was_sent(path, sent()):
                        self._report_previous_version(queue, name, copy)
                for entry in takewhile(lambda each: not each.exists(), [path, *path.parents]):
                    self._creators.set(str(entry), str(sequence))
                write_copy(path, content)
                self._protected.discard(path)  # the program has removed the protected file
            elif is_collision:
                self._report_equal_files(queue, name)
            sys.audit("pyboinc.returned", str(path))  # for the simulator, even if it is unchanged
            RETURNED_PATHS.add(str(path), sequence)
            if path not in self._protected:
                self._digests.set(str(path), sha256(content).hexdigest())
                self._directory.writers.set(str(path), queue.name)

    def _was_sent(self, path: Path, sent: Reads) -> bool:
        """Whether a job has got the latest version of *path* that any call has returned."""
        name = str(path).removeprefix(os.path.join(self._directory.path, ""))
        return sent.get(name) == self._digests.get(str(path))

    def _keep(self, path: Path) -> Path:
        """Copy the file *path*, which is about to be replaced, and return the copy's path."""
        with disk.wrap_os_errors("keep a copy of", path):
            copy = self._replaced / f"{file_digest(str(path))[:12]}-{path.name}"
            disk.make_private_directory(copy.parent)
            shutil.copyfile(path, copy)
        return copy

    def _keep_previous_version(self, path: Path) -> Path:
        """Keep an earlier run's file, which a call may have meant to extend rather than replace."""
        is_inside = path.is_relative_to(self._directory.path)
        name = str(path.relative_to(self._directory.path if is_inside else path.anchor))
        copy = self._replaced / "previous" / name
        with disk.wrap_os_errors("keep a copy of", path):
            disk.make_private_directory(self._replaced)
            disk.remove_tree(_obstacle_to(copy, name) or copy)
            copy.parent.mkdir(parents=True, exist_ok=True)
            try:
                os.link(path, copy)
            except OSError:  # another file system, or one without hard links
                shutil.copyfile(path, copy)
        return copy

    def _move_aside(self, path: Path) -> Path:
        """Move a returned file, or a directory of such files, and return its new path."""
        with disk.wrap_os_errors("move", path):
            disk.make_private_directory(self._replaced)
            return Path(shutil.move(path, mkdtemp(dir=self._replaced)))

    def _report(self, queue: CallQueue, name: str, copy: Path, is_collision: bool) -> None:
        if (queue.name, is_collision) in self._warned_of:
            return
        self._warned_of.add((queue.name, is_collision))
        kept = f"is kept as {copy}, as are any others like it"
        if is_collision:
            self._warn(
                Alert(
                    f"two calls have returned {name}: the file of {queue.name}() has replaced the "
                    f"earlier one, which {kept}; give each call its own file name or, if a later "
                    "round is to continue it, name it with include=[...] and set PYBOINC_FRESH=1"
                )
            )
        else:
            self._warn(
                Remark(
                    f"{queue.name}() has replaced your file {name}, which {kept}; the call has "
                    "run without it"
                )
            )

    def _report_previous_version(self, queue: CallQueue, name: str, copy: Path) -> None:
        """Nothing shows whether C code or a subprocess meant to append to the file."""
        if queue.name not in self._told_of_previous_versions:
            self._told_of_previous_versions.add(queue.name)
            self._warn(
                Remark(
                    f"{queue.name}() has replaced {name} of an earlier run, without having got it; "
                    f"if it should add to such files, restore them from copies such as {copy}, and "
                    "name them with include=[...]"
                )
            )

    def _report_equal_files(self, queue: CallQueue, name: str) -> None:
        if queue.name not in self._warned_of_equal_files:
            self._warned_of_equal_files.add(queue.name)
            self._warn(
                Alert(
                    f"two calls have returned {name}, with the same content: if {queue.name}() "
                    "appends to it, it has only one call's part; give each call its own file name"
                )
            )


def _problem_with_place(path: Path, name: str, outputs: Sequence[str]) -> str | None:
    """Return why the file *name* must not be written to *path*, whatever its content; or None."""
    patterns = [pattern for pattern in outputs if is_declared(name, [pattern])]
    if not patterns:
        return "does not match the setting outputs"
    if is_pyboinc_file(name, path):
        return "has the name of one of PyBOINC's own files"
    if path.is_symlink() or (path.exists() and not (path.is_file() or path.is_dir())):
        return "would replace a link or a special file"

    # The user may have named a link to a directory, but a wildcard must not lead through one.
    named_depth = max(len([*takewhile(_is_literal, parts_of(pattern))]) for pattern in patterns)
    directories = reversed(path.parents[: name.count("/")])
    for depth, directory in enumerate(directories, start=1):
        if directory.is_symlink() and depth > named_depth:
            return f"is behind the link {directory.name}, which the setting outputs does not name"
    return None


def _obstacle_to(path: Path, name: str) -> Path | None:
    """Return a directory at the *path* of the file *name*, or a file in place of its directory."""
    for directory in path.parents[: name.count("/")]:
        if os.path.lexists(directory) and not directory.is_dir():
            return directory
    return path if path.is_dir() else None


def _is_literal(part: str) -> bool:
    return set(part).isdisjoint("*?[")
