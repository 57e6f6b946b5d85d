"""Learns from sandboxed trials which files a function's calls write, and how they share them.

A sandbox shows every file that a call writes, also through C code or a subprocess.  If several
calls write one file, a further trial begins with that file, to see what a call does to it.  Under a
quorum, another shows which files are the same in every run.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from glob import escape
from typing import NamedTuple

from pyboinc.errors import ConfigurationError, EncodeError
from pyboinc.executor.named_directories import own_directories_of
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs, extend
from pyboinc.executor.remote.patterns.file_patterns import derive_patterns
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import CallComparer, TriedCalls
from pyboinc.executor.remote.trials.launcher import Trial
from pyboinc.slave.call_format import APPENDED, WRITTEN
from pyboinc.slave.calls.call_report import CallReport
from pyboinc.slave.calls.output_patterns import covers
from pyboinc.slave.files_left import describe_loss, may_be_result

MAX_COMMON_BYTES = 1 << 20
"""A larger file that every call overwrites is a scratch file, and stays on its host."""

_COARSEST_TIME_STAMP_SECONDS = 2.0  # as in a zip file

_UPDATED = "is updated by several calls, which hosts cannot share; give each call its own file"
_INPUT = "is also its input, which no host may replace; write the result under another name"
_VARYING = (
    "differs from run to run, so no quorum would agree on it; keep times and dates out of it, or "
    "run without a quorum"
)


class Written(NamedTuple):
    content: bytes
    kind: int

    @property
    def is_append(self) -> bool:
        return self.kind == APPENDED


class SandboxedCall(NamedTuple):
    """What a *call* has done in a sandbox."""

    call: RemoteCall
    files: Mapping[str, Written]
    report: CallReport
    returns_none: bool

    @classmethod
    def all_of(cls, trial: Trial, calls: Sequence[RemoteCall]) -> Iterator[SandboxedCall]:
        output = trial.output
        for position, (call, result) in enumerate(zip(calls, output.results, strict=False)):
            returned = output.returned_files.get(position, ())
            files = {name: Written(content, kind) for kind, name, content in returned}
            returns_none = result is None and position not in output.exceptions
            yield cls(call, files, output.report(position), returns_none)


@dataclass
class OutputTrials:
    """Extends the derived outputs of the function that *comparer* tries."""

    comparer: CallComparer
    _names_by_call: list[set[str]] = field(default_factory=list, init=False)
    # As the names of a file in each, so that only what differs between calls becomes a wildcard.
    _directories_by_call: list[set[str]] = field(default_factory=list, init=False)

    @property
    def _derived(self) -> DerivedOutputs:
        return self.comparer.function.derived_outputs

    def learn_from(self, archive: FunctionArchive, tried: Sequence[TriedCalls]) -> str | None:
        """Like :meth:`learn`, for calls that have also been tried locally."""
        sandboxed: list[SandboxedCall] = []
        for calls, comparison in tried:
            trials = comparison.trials
            if archive.requirements.returns_any_file and (
                problem := self._describe_update(trials.local)
            ):
                return problem
            sandboxed += SandboxedCall.all_of(trials.remote, calls)
        return self.learn(archive, sandboxed, self.learn_from_local_runs(archive, tried))

    def learn_from_local_runs(
        self, archive: FunctionArchive, tried: Sequence[TriedCalls]
    ) -> set[str]:
        """Learn what only the user's real files show; return those that calls have appended to."""
        function = self.comparer.function
        unfinished_by_call = []
        appended_by_call = []
        rewritten_by_call = []
        for calls, comparison in tried:
            _, local, remote = comparison.trials
            self.learn_directories(local)
            extend(self._derived.shared_directories, own_directories_of(remote.command_paths))
            there = list(SandboxedCall.all_of(remote, calls))
            existing = trial_files.changed_existing(function, local)
            appended = {name for name, is_append in existing.items() if is_append}
            appended_by_call.append(appended)
            # It matters only for the files that a host would take for appends.
            whole = {
                name for each in there for name in each.files if not each.files[name].is_append
            }
            rewritten = existing.keys() - appended - whole
            if local.was_cut_short:
                rewritten.update(trial_files.removed_locally(function, local))
                written = trial_files.written_locally(function, archive.requirements, local)
                names = set(map(function.program.name_of, written))
                unfinished_by_call.append(names - trial_files.updated_locally(function, local))
            rewritten_by_call.append(rewritten)
        # A quorum needs files that never vary, which an unfinished call cannot show.
        if archive.requirements.returns_any_file and not self.comparer.jobs.has_quorum:
            extend(self._derived.patterns, derive_patterns(unfinished_by_call))
        extend(self._derived.appended, derive_patterns(appended_by_call))
        extend(self._derived.rewritten, derive_patterns(rewritten_by_call))
        self._derived.save(function.state_directory, function.version)
        return set().union(*appended_by_call)

    def _describe_update(self, local: Trial) -> str | None:
        """Describe an input that a call updates, if that is all that the call leaves."""
        function = self.comparer.function
        last = len(local.output.results) - 1
        if last < 0 or local.output.result_or_error(last) is not None:
            return None
        for name in filter(may_be_result, sorted(trial_files.updated_locally(function, local))):
            if not self.comparer.writers.get(function.program.path_for(name)):
                return describe_loss(function.name, function.program.display_name(name), _INPUT)
        return None

    def learn(
        self,
        archive: FunctionArchive,
        tried: Sequence[SandboxedCall],
        continued: Collection[str] = (),
    ) -> str | None:
        """Learn from the *tried* calls; describe a lost file that is a call's only result.

        On this computer, they have *continued* some existing files.
        """
        derived = self._derived
        lost = {name: problem for each in tried for name, problem in each.report.left.items()}
        derives = archive.requirements.returns_any_file
        for name, problem in self._examine_common_files(archive, tried).items():
            lost[name] = problem
            if derives:
                extend(derived.skipped, [name])
        if derives:
            self._names_by_call += (each.files.keys() - lost.keys() for each in tried)
            extend(derived.patterns, derive_patterns(self._names_by_call))
            alike = (p for p in derived.patterns for name in continued if covers(p, name))
            extend(derived.appended, alike)
            lost |= self._find_varying(archive, tried) if self.comparer.jobs.has_quorum else {}
        derived.save(self.comparer.function.state_directory, self.comparer.function.version)
        return self._describe_loss(tried, lost) if derives else None

    def learn_directories(self, local: Trial) -> None:
        """Note the user's directories that a *local* trial has written to."""
        function = self.comparer.function
        paths = trial_files.directories_written_to(function, local)
        self._directories_by_call.append({f"{function.program.name_of(path)}/-" for path in paths})
        patterns = derive_patterns(self._directories_by_call)
        extend(self._derived.directories, (pattern.removesuffix("/-") for pattern in patterns))

    def _describe_loss(self, tried: Sequence[SandboxedCall], lost: Mapping[str, str]) -> str | None:
        function = self.comparer.function
        for each in tried:
            for name in sorted(lost.keys() & {*each.files, *each.report.left}):
                if each.returns_none and lost[name] and may_be_result(name):
                    shown = function.program.display_name(name)
                    return describe_loss(function.name, shown, lost[name])
        return None

    def _examine_common_files(
        self, archive: FunctionArchive, tried: Sequence[SandboxedCall]
    ) -> dict[str, str]:
        """Classify the files that several calls write; return why some must stay on their hosts.

        The reason is "" for a scratch file.
        """
        writers: dict[str, list[SandboxedCall]] = defaultdict(list)
        for each in tried:
            for name in {*each.files, *each.report.left}:
                writers[name].append(each)
        skipped: dict[str, str] = {}
        unclear: dict[RemoteCall, list[str]] = defaultdict(list)
        for name, (first, *others) in sorted(writers.items()):
            file = first.files.get(name)
            is_overwritten = name in first.report.overwritten
            may_continue = file is not None and file.kind != WRITTEN
            # If only one call is tried, any of its files may be common to all.  Otherwise, the
            # first call's appends show whether files like its own have a header.
            is_sample = first is tried[0] and (may_continue or (is_overwritten and len(tried) == 1))
            if not (others or is_sample):
                continue
            if file and file.is_append and name in archive.names_sent([first.call]):
                # It had the file, so nothing shows how it would begin one.
                extend(self._derived.appended, [escape(name)])
                continue
            if file is None:
                skipped |= {name: ""} if others else {}
            elif is_overwritten and not may_continue:
                extend(self._derived.overwritten, [name])
            else:
                unclear[first.call].append(name)
        for call, names in unclear.items():
            given = {name: _content_of(name, writers[name]) for name in names}
            try:
                trial = self.comparer.run_in_sandbox(archive, [call], given)
            except (ConfigurationError, EncodeError):  # the files are too large for a job
                skipped |= dict.fromkeys(names, _UPDATED)
                continue
            for again in SandboxedCall.all_of(trial, [call]):
                for name in names:
                    is_clear = self._classify(name, writers[name][0], again, given[name])
                    if not is_clear and len(writers[name]) > 1:
                        skipped[name] = _UPDATED
                    elif name in self._derived.headers and len(writers[name]) > 1:
                        extend(self._derived.common, [name])
        for name in self._derived.overwritten:
            sizes = [len(each.files[name].content) for each in tried if name in each.files]
            if len(sizes) > 1 and sizes[0] > MAX_COMMON_BYTES:
                skipped[name] = ""
        return skipped

    def _classify(
        self, name: str, first: SandboxedCall, again: SandboxedCall, given: bytes
    ) -> bool:
        """Note what a call does to a file, from a trial without it and one with the *given* one.

        Return False if it neither appends to the file nor overwrites it.
        """
        alone = first.files[name]
        is_rewritten = name in again.report.overwritten
        added = _added_to(given, again.files.get(name), is_rewritten)
        if added or (alone.is_append and not is_rewritten):
            self._derived.headers[name] = header_of(alone.content, added).decode("latin-1")
            if alone.kind == WRITTEN:
                extend(self._derived.appended_unobserved, [name])
            return True
        content = again.files.get(name, Written(given, WRITTEN)).content
        may_read = escape(name) in first.report.looked_for
        if content == alone.content or (len(content) == len(alone.content) and not may_read):
            extend(self._derived.overwritten, [name])
            return True
        return False

    def _find_varying(
        self, archive: FunctionArchive, tried: Sequence[SandboxedCall]
    ) -> dict[str, str]:
        """Run the first and the last call with files again; return those files that then differ."""
        with_files = [each for each in tried if each.files]
        if with_files:
            time.sleep(_COARSEST_TIME_STAMP_SECONDS)
        varying: set[str] = set()
        for each in with_files[:1] + with_files[1:][-1:]:
            trial = self.comparer.run_in_sandbox(archive, [each.call])
            again = next(SandboxedCall.all_of(trial, [each.call]), each._replace(files={})).files
            varying.update(
                name
                for name, file in each.files.items()
                # In a job of several calls, only the first has written the header.
                if name not in again or not again[name].content.endswith(file.content)
            )
        patterns = self._derived.patterns
        extend(self._derived.varying, (p for p in patterns for name in varying if covers(p, name)))
        return dict.fromkeys(varying, _VARYING)


def _content_of(name: str, writers: Sequence[SandboxedCall]) -> bytes:
    """Return the file as another call than the first has written it, if there is one."""
    return [each.files[name].content for each in writers if name in each.files][-1]


def _added_to(given: bytes, file: Written | None, is_rewritten: bool) -> bytes:
    """Return what a call has appended to a file that had the *given* content."""
    if file is None or is_rewritten:
        return b""
    if file.is_append:
        return file.content
    return file.content[len(given) :] if given and file.content.startswith(given) else b""


def header_of(first_content: bytes, rows: bytes) -> bytes:
    r"""Return what a call writes to a new file before the *rows* that it adds to an existing one.

    >>> header_of(b"n,seconds\n1,0.31\n", b"1,0.29\n")
    b'n,seconds\n'
    """
    if rows and first_content.endswith(rows):
        return first_content.removesuffix(rows)
    lines = first_content.splitlines(keepends=True)
    return lines[0] if rows and len(lines) == len(rows.splitlines()) + 1 else b""
