"""Checks the files that a pool's calls return from other computers, and puts them in place.

A returned file goes where the same call would have written it on this computer.  Its name and its
content come from a stranger.  So a job's output is refused as a whole if any of its files is not
declared, or would replace the program's code or inputs.  A file that is replaced is kept in
``.pyboinc/replaced``, unless an earlier run has put it in place itself.  The log
``.pyboinc/returned`` records that, as a JSON line ``[path, SHA-256]`` for each file.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from hashlib import sha256
from itertools import takewhile
from pathlib import Path

from pyboinc.analysis.file_digests import file_digest
from pyboinc.analysis.send_policy import is_pyboinc_file
from pyboinc.errors import RejectedResult
from pyboinc.executor.archive_for_volunteers import Needs
from pyboinc.executor.call_queue import CallQueue
from pyboinc.executor.earlier_results import read_archive
from pyboinc.executor.job_output import JobOutput
from pyboinc.jobdir import JobDirectory
from pyboinc.jobdir.output_files import has_content, write_copy
from pyboinc.messages.formatting import Remark
from pyboinc.os_support import disk
from pyboinc.slave.calls.call_files import ReturnedFile
from pyboinc.slave.calls.portable_paths import absolute_path
from pyboinc.slave.output_files import is_declared, parts_of


class ReturnedFiles:
    """The returned files of the jobs in *directory*.  *warn* shows a warning once."""

    def __init__(self, directory: JobDirectory, warn: Callable[[str], None]) -> None:
        self._directory = directory
        self._warn = warn
        self._log_path = directory.state / "returned"
        self._returned_in_this_run: set[Path] = set()
        self._warned_of: set[tuple[str, bool]] = set()

    @cached_property
    def _digests(self) -> dict[str, str]:
        """The SHA-256 of the file that was last put at each path."""
        digests = {}
        with suppress(FileNotFoundError):
            for line in self._log_path.read_bytes().splitlines():
                with suppress(ValueError):  # a kill has cut this line short
                    path, digest = json.loads(line)
                    digests[path] = digest
        return digests

    def _manifest_of(self, sequence: int) -> dict[str, object]:
        archive = self._directory.bundle_path(self._directory.spool.call(sequence).bundle)
        return read_archive(archive).manifest

    def _needs_of(self, sequence: int) -> Needs | None:
        """Return what the job was sent with; None for a local job."""
        needs = self._manifest_of(sequence).get("needs")
        return Needs(**needs) if isinstance(needs, dict) else None

    def has_all_outputs(self, sequence: int, outputs: Sequence[str]) -> bool:
        """Whether the job was asked for the files that match *outputs*, or has run here."""
        needs = self._needs_of(sequence) if outputs else None
        return needs is None or set(outputs) <= set(needs.outputs)

    def _roots_of(self, sequence: int, queue: CallQueue) -> list[str]:
        script_directory = os.path.dirname(str(self._manifest_of(sequence)["script"]))
        return [queue.working_directory, absolute_path(script_directory, str(self._directory.path))]

    # Checking.

    def check(self, sequence: int, queue: CallQueue, output: JobOutput) -> None:
        """Raise ``RejectedResult`` unless every file in a job's *output* may be put in place."""
        if not output.returned_files:
            return
        needs = self._needs_of(sequence)
        if needs is None:
            raise RejectedResult("it has files, although its job has run on this computer")
        roots = self._roots_of(sequence, queue)
        inputs = {absolute_path(name, str(self._directory.path)) for name in needs.reads}
        for files in output.returned_files.values():
            for root, name, content in files:
                path = Path(roots[root], name)
                is_named = queue.is_named_by_calls(str(path))
                is_input = str(path) in inputs or (
                    is_named and needs.sends_named_file(str(path), roots)
                )
                problem = _problem_with_place(path, name, needs.outputs)
                if not problem and is_input and not self._may_replace_input(path, content):
                    problem = (
                        "would replace an input of the calls; write it under another name, or "
                        "remove it if an earlier run has left it"
                    )
                if problem:
                    raise RejectedResult(f"its file {name!r} {problem}")

    def _may_replace_input(self, path: Path, content: bytes) -> bool:
        return not path.exists() or has_content(path, content) or self._was_returned(path)

    def _was_returned(self, path: Path) -> bool:
        """Whether the existing file *path* is as a job has returned it."""
        with disk.wrap_os_errors("read", path):
            return str(path) in self._digests and self._digests[str(path)] == file_digest(str(path))

    # Putting files in place.

    def put_in_place(self, sequence: int, queue: CallQueue, files: Sequence[ReturnedFile]) -> None:
        """Write the checked *files* of one call of the job *sequence*."""
        roots = self._roots_of(sequence, queue)
        for root, name, content in files:
            path = Path(roots[root], name)
            if not has_content(path, content):
                is_collision = path in self._returned_in_this_run
                if path.exists() and (is_collision or not self._was_returned(path)):
                    self._report(queue, name, self._keep(path), is_collision)
                write_copy(path, content)
            sys.audit("pyboinc.returned", str(path))  # for the simulator, even if it is unchanged
            self._returned_in_this_run.add(path)
            self._record(path, sha256(content).hexdigest())

    def _keep(self, path: Path) -> Path:
        """Copy the file *path*, which is about to be replaced, and return the copy's path."""
        with disk.wrap_os_errors("keep a copy of", path):
            copy = self._directory.state / "replaced" / f"{file_digest(str(path))[:12]}-{path.name}"
            disk.make_private_directory(copy.parent)
            shutil.copyfile(path, copy)
        return copy

    def _report(self, queue: CallQueue, name: str, copy: Path, is_collision: bool) -> None:
        if (queue.name, is_collision) in self._warned_of:
            return
        self._warned_of.add((queue.name, is_collision))
        kept = f"is kept as {copy}, as are any others like it"
        if is_collision:
            self._warn(
                f"two calls have returned {name}: the file of {queue.name}() has replaced the "
                f"earlier one, which {kept}; give each call its own file name"
            )
        else:
            self._warn(Remark(f"{queue.name}() has replaced your file {name}, which {kept}"))

    def _record(self, path: Path, digest: str) -> None:
        if self._digests.get(str(path)) != digest:
            self._digests[str(path)] = digest
            with disk.wrap_os_errors("write", self._log_path), open(self._log_path, "a") as log:
                log.write(f"\n{json.dumps([str(path), digest])}")


def _problem_with_place(path: Path, name: str, outputs: Sequence[str]) -> str | None:
    """Return why the file *name* must not be written to *path*, whatever its content; or None."""
    patterns = [pattern for pattern in outputs if is_declared(name, [pattern])]
    if not patterns:
        return "does not match the setting outputs"
    if is_pyboinc_file(name, path):
        return "has the name of one of PyBOINC's own files"
    if path.is_symlink() or (path.exists() and not path.is_file()):
        return "would replace a link, a directory or a special file"
    if path.is_file() and _is_program(path):
        return "would replace a program"

    # The user may have named a link to a directory, but a wildcard must not lead through one.
    named_depth = max(len([*takewhile(_is_literal, parts_of(pattern))]) for pattern in patterns)
    directories = reversed(path.parents[: name.count("/")])
    for depth, directory in enumerate(directories, start=1):
        if directory.is_symlink() and depth > named_depth:
            return f"is behind the link {directory.name}, which the setting outputs does not name"
        if os.path.lexists(directory) and not directory.is_dir():
            return f"needs a directory in place of the file {directory.name}"
    return None


def _is_literal(part: str) -> bool:
    return set(part).isdisjoint("*?[")


def _is_program(path: Path) -> bool:
    """Whether *path* is a script or a binary.  Some file systems mark every file as executable."""
    if not os.access(path, os.X_OK):
        return False
    with suppress(OSError), open(path, "rb") as file:
        return file.read(4).startswith(
            (b"#!", b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
        )
    return True
