"""Computes one cached call again, to find out whether the other results are still valid.

Such a *spot check* has one of two purposes:

* The program was edited outside the function's own code and variables, so that it has a new
  *version*.  If the check passes, the old version's results are valid for the new one, also in
  later runs.  Versions that differ only in comments need no check.
* The program is unchanged, but a call may depend on something that was not observed, such as a
  database server.  So each run *verifies* the results of finished runs.  If the check fails, they
  are rejected for good.

If the new result differs in part, the call is computed once more.  A part that differs between the
two new results as well, such as a duration, is *noise* and is ignored.
"""

from __future__ import annotations

import os
import time
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from pyboinc.executor import effects
from pyboinc.executor.cache.earlier_results import CacheEntry, EarlierResults, digest_of_version
from pyboinc.executor.cache.noise import (
    are_same,
    differ_only_in_time_stamps,
    find_noise,
    have_common_part,
)
from pyboinc.executor.cache.rules import ProgramEdit
from pyboinc.executor.cache.run_history import EARLIER_RELEASE
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.local.function_snapshot import FunctionSnapshot
from pyboinc.executor.own_files import content_hash
from pyboinc.executor.program_calls import PoolCall
from pyboinc.utils.filesystem.disk import private_opener
from pyboinc.utils.messages.formatting import shorten_list

_PASSED_CHECKS_FILE = "checked"
"""The file in ``.pyboinc`` with a line ``OLD NEW`` (version digests) per passed spot check."""

_HOW_TO_TRUST = ' (if it may vary: reuse="trust" or PYBOINC_REUSE=trust)'


class _Coverage(NamedTuple):
    """Which cached results a passed spot check vouches for."""

    run: int
    """The finished run of the checked result.  The check covers that run and later ones, but not
    earlier ones, since something may have changed in between."""
    is_informative: bool
    """False for a result such as 0, which many changes leave as it is."""

    def covers(self, other: _Coverage) -> bool:
        return self.run <= other.run and self.is_informative >= other.is_informative


@dataclass
class SpotCheck:
    """A *call* that is being repeated, and the calls that wait for the outcome."""

    call: PoolCall
    entry: CacheEntry
    cached_output: JobOutput
    is_of_edit: bool  # whether it checks an edit of the program, rather than verifies a run
    began_at: float = field(default_factory=time.time)
    postponed: list[PoolCall] = field(default_factory=list)
    new_results: list[Any] = field(default_factory=list)


class CheckOutcome(NamedTuple):
    has_passed: bool
    note: str = ""


class SpotChecks:
    """What spot checks have shown about the *earlier* results of *function*."""

    def __init__(self, function: FunctionSnapshot, earlier: EarlierResults) -> None:
        self._function = function
        self._earlier = earlier
        self._path = Path(function.state_directory, _PASSED_CHECKS_FILE)
        self._version = digest_of_version(function.version)
        # Link this version, in both directions, with the digest that it has without comments.
        # Versions that differ only in comments are then linked through that digest.
        without_comments = digest_of_version(function.version_without_comments)
        if without_comments not in self._linked_versions(self._version):
            self._link_versions(without_comments, self._version)
            self._link_versions(self._version, without_comments)
        self.equivalent_versions = self._linked_versions(self._version)
        self._failed_versions: set[str] = set()
        self._verified: list[_Coverage] = []

    def edit_since(self, entry: CacheEntry) -> ProgramEdit:
        version = entry.job.version_digest
        if version in self.equivalent_versions:
            return ProgramEdit.HARMLESS
        return ProgramEdit.HARMFUL if version in self._failed_versions else ProgramEdit.UNCHECKED

    def is_unverified(self, entry: CacheEntry) -> bool:
        """Whether *entry* could be checked, and no passed check of this run covers it."""
        if entry.result is None or not entry.result.is_repeatable:
            return False
        # Earlier releases did not record whether the initializer writes files.
        if entry.job.finished_run == EARLIER_RELEASE and self._function.has_initializer:
            return False
        needed = self._coverage_of(entry)
        return not any(verified.covers(needed) for verified in self._verified)

    def merit_of(self, entry: CacheEntry) -> tuple[bool, int, int]:
        """Rank *entry* as a candidate for a check: the oldest run is best, then the largest result.

        A small result, such as True, may stay the same by chance.
        """
        coverage = self._coverage_of(entry)
        return coverage.is_informative, -coverage.run, entry.result.size if entry.result else 0

    def _coverage_of(self, entry: CacheEntry) -> _Coverage:
        """Return what a passed check of *entry* would vouch for."""
        # The spot check after an edit covers all runs, so that an edit costs only one call.
        is_edited = entry.job.version_digest not in self.equivalent_versions
        run = 0 if is_edited else entry.job.finished_run or 0
        return _Coverage(run, is_informative=bool(entry.result and entry.result.size))

    def evaluate(
        self, check: SpotCheck, output: JobOutput | None, position: int
    ) -> CheckOutcome | None:
        """Judge *check*, and remember the outcome; return None if it needs one more result.

        The repeated call is at *position* in *output*, which is None if its job has failed.
        """
        if output is None:
            outcome: CheckOutcome | None = self._failure("its spot check has failed")
        else:
            outcome = self._compare(check, output, position)
        if outcome is None:
            return None
        version = check.entry.job.version_digest
        if outcome.has_passed:
            self._verified.append(self._coverage_of(check.entry))
            if check.is_of_edit:
                self.equivalent_versions |= self._linked_versions(version) - self._failed_versions
                self._link_versions(version, self._version)
        elif check.is_of_edit:
            self._failed_versions |= self._linked_versions(version)
        else:
            self._earlier.reject(self.equivalent_versions)
        return outcome

    def _compare(self, check: SpotCheck, output: JobOutput, position: int) -> CheckOutcome | None:
        """Compare the new result with the cached one; return None if that takes one more."""
        cached = check.cached_output.result_or_error(check.entry.call.position)
        check.new_results.append(output.result_or_error(position))
        if problem := self._problem_with_files(check, output, position):
            return self._failure(problem)
        first, *later = check.new_results
        if are_same(cached, first) or differ_only_in_time_stamps(cached, first, check.began_at):
            return CheckOutcome(has_passed=True)
        if output.can_be_verified(position) and not output.effects_of(position):
            arguments = self._function.arguments_of(check.call)
            if not later and have_common_part(cached, first, arguments):
                return None
            if later and (noise := find_noise(cached, first, later[0], arguments)):
                return self._pass_despite(noise)
        advice = "" if check.is_of_edit or self._earlier.reuse == "trust" else _HOW_TO_TRUST
        return self._failure(f"its result differs from the cached one{advice}")

    def _problem_with_files(self, check: SpotCheck, output: JobOutput, position: int) -> str | None:
        # A file may hold a date, so contents are compared only after an edit.
        if check.is_of_edit:
            cached = self._files_of(check.cached_output, check.entry.call.position)
            if not self._files_of(output, position).are_all_in(cached):
                return "its result differs from the cached one, in what it writes"
        elif output.real_writes(position) or effects.REMOVAL in output.effects_of(position):
            return "its spot check has changed a file that the cached call was not seen to change"
        return None

    def _pass_despite(self, noise: list[str]) -> CheckOutcome:
        places = shorten_list([f"result{place}" for place in noise])
        return CheckOutcome(
            has_passed=True,
            note=f"{self._function.name}() varies in {places}, which the spot check ignores "
            "(if that may be out of date: fresh=True or PYBOINC_FRESH=1)",
        )

    def _failure(self, reason: str) -> CheckOutcome:
        return CheckOutcome(
            has_passed=False, note=f"{self._function.name}() is recomputed: {reason}"
        )

    def _files_of(self, output: JobOutput, position: int) -> CheckedFiles:
        job_directory = os.path.dirname(self._function.state_directory)
        return CheckedFiles.of(output, position, self._function.working_directory, job_directory)

    def _link_versions(self, old_digest: str, new_digest: str) -> None:
        """Record that the results of the old version are valid for the new version."""
        with open(self._path, "a", encoding="ascii", opener=private_opener) as file:
            file.write(f"{old_digest} {new_digest}\n")

    def _linked_versions(self, version_digest: str) -> set[str]:
        """Return *version_digest* and the older ones linked to it by passed spot checks."""
        path = self._path
        lines = path.read_text("ascii").splitlines() if path.exists() else []
        # `partition` tolerates a line that a kill has left incomplete.
        passed_checks = [line.partition(" ") for line in lines]
        versions = set()
        pending = [version_digest]
        while pending:
            current = pending.pop()
            if current not in versions:
                versions.add(current)
                pending += [old for old, _, new in passed_checks if new == current]
        return versions


class CheckedFiles(NamedTuple):
    """The files that one call has written.

    A host's job returns the files themselves.  A local job has recorded either a hash of each file
    that it wrote directly (a *real* file), or its change to each file in its *private* overlay.  So
    a comparison of the two kinds of job goes by digests.
    """

    digests: dict[str, bytes]
    """From ``JobOutput.file_digests``.  Comparable only if both jobs are local, or both remote."""
    whole_digests: dict[str, set[str]]
    """By path, the known digests of each file's whole content.  An empty set matches nothing."""
    are_from_host: bool

    @classmethod
    def of(
        cls, output: JobOutput, position: int, working_directory: str, job_directory: str
    ) -> CheckedFiles:
        whole_digests = {}
        returned = output.returned_files.get(position, ())
        for kind, name, content in returned:
            # Only kind 0, of earlier releases, is relative to the working directory.
            path = os.path.join(job_directory if kind else working_directory, name)
            # Local jobs hash real files and private ones in different ways.
            whole_digests[path] = {sha256(content).hexdigest(), content_hash(content).hexdigest()}
        for name, state in output.real_writes(position).items():
            whole_digests[os.path.join(job_directory, name)] = {state}
        for change in output.private_writes(position):
            # Root 0 is the job directory.
            path = os.path.join(working_directory if change.root else job_directory, change.name)
            is_whole = change.kind == "file" and change.offset <= 0
            whole_digests[path] = {change.content_digest()} if is_whole else set()
        return cls(output.file_digests(position), whole_digests, bool(returned))

    def are_all_in(self, cached: CheckedFiles) -> bool:
        """Whether the *cached* call has written each of these files too, with the same content.

        Files that only the cached call wrote are ignored: this time they already existed.
        """
        if self.whole_digests and self.are_from_host != cached.are_from_host:
            return all(
                digests & cached.whole_digests.get(path, set())
                for path, digests in self.whole_digests.items()
            )
        return self.digests.items() <= cached.digests.items()
