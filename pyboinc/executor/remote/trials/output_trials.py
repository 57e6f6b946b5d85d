"""Learns from sandboxed trials which files a function's calls write, and how they share them.

A sandbox shows every file that a call writes, also through C code or a subprocess.  If several
calls write the same file, one call is rerun with that file present, to see whether it appends or
overwrites.  With a quorum, calls are also rerun to find files that are not reproducible.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from glob import escape
from typing import NamedTuple

from pyboinc.errors import ConfigurationError, EncodeError
from pyboinc.executor.named_directories import own_directories_of
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.patterns.file_patterns import derive_patterns
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import CallComparer, TriedCalls
from pyboinc.executor.remote.trials.launcher import Trial
from pyboinc.slave.call_format import APPENDED, WRITTEN
from pyboinc.slave.calls.files.output_patterns import covers
from pyboinc.slave.calls.results.call_report import CallReport
from pyboinc.slave.files_left import describe_loss, may_be_result

MAX_COMMON_BYTES = 1 << 20
"""A larger file that every call overwrites is a scratch file, and stays on its host."""

_COARSEST_TIME_STAMP_SECONDS = 2.0  # as in a zip file

# The reasons why a file stays on its host.
_SCRATCH = ""  # not an error, so it has no message
_UPDATED = "is updated by several calls, which hosts cannot share; give each call its own file"
_INPUT = "is also its input, which no host may replace; write the result under another name"
_VARYING = (
    "differs from run to run, so no quorum would agree on it; keep times and dates out of it, or "
    "run without a quorum"
)


class Written(NamedTuple):
    """A file that a sandboxed call returned.  *kind* is a constant from ``call_format``."""

    content: bytes
    kind: int

    @property
    def is_append(self) -> bool:
        return self.kind == APPENDED


class SandboxedCall(NamedTuple):
    """The files and the report of one *call* in a sandbox."""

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


class OutputTrials:
    """Derives the outputs of *comparer*'s function from its trials."""

    def __init__(self, comparer: CallComparer) -> None:
        self.comparer = comparer
        self.needs = comparer.needs
        self.function = comparer.function
        self._has_quorum = comparer.context.jobs.has_quorum
        self._names_by_call: list[set[str]] = []
        # Stored as "directory/-".  With a dummy file name, numbers in the directory's name become
        # wildcards only if they differ between calls.
        self._directories_by_call: list[set[str]] = []

    def _add(self, outputs: DerivedOutputs) -> None:
        """Record *outputs* at once, because the next rerun is packed with them."""
        self.needs.add(Observation(outputs=outputs))

    def learn_from(self, archive: FunctionArchive, tried: Sequence[TriedCalls]) -> str | None:
        """Like :meth:`learn`, for calls that have also been tried locally."""
        returns_any_file = archive.requirements.returns_any_file
        sandboxed: list[SandboxedCall] = []
        for calls, comparison in tried:
            trials = comparison.trials
            if returns_any_file and (problem := self._describe_update(trials.local)):
                return problem
            sandboxed += SandboxedCall.all_of(trials.remote, calls)
        return self.learn(archive, sandboxed, self.learn_from_local_runs(archive, tried))

    def learn_from_local_runs(
        self, archive: FunctionArchive, tried: Sequence[TriedCalls]
    ) -> set[str]:
        """Record how local trials changed existing files; return the files they appended to."""
        function = self.function
        unfinished_by_call = []  # the outputs of interrupted calls
        appended_by_call = []
        rewritten_by_call = []
        for calls, comparison in tried:
            _, local, remote = comparison.trials
            self.learn_directories(local)
            self._add(DerivedOutputs(shared_directories=own_directories_of(remote.command_paths)))
            existing = trial_files.changed_existing(function, local)
            appended = {name for name, is_append in existing.items() if is_append}
            appended_by_call.append(appended)
            # Only files that a host could mistake for appends need to be marked as rewritten.
            rewritten = existing.keys() - appended - _returned_whole(remote, calls)
            if local.was_cut_short:
                rewritten.update(trial_files.removed_locally(function, local))
                unfinished_by_call.append(self._partial_outputs(archive, local))
            rewritten_by_call.append(rewritten)

        # A quorum needs files that never vary, which an unfinished call cannot show.
        if archive.requirements.returns_any_file and not self._has_quorum:
            self._add(DerivedOutputs(patterns=derive_patterns(unfinished_by_call)))
        self._add(DerivedOutputs(appended=derive_patterns(appended_by_call)))
        self._add(DerivedOutputs(rewritten=derive_patterns(rewritten_by_call)))
        self.needs.save_outputs()
        return set().union(*appended_by_call)

    def _partial_outputs(self, archive: FunctionArchive, local: Trial) -> set[str]:
        """Return the files that an interrupted trial wrote, excluding inputs that it modified."""
        function = self.function
        written = trial_files.written_locally(function, archive.requirements, local)
        names = set(map(function.program.name_of, written))
        return names - trial_files.updated_locally(function, local)

    def _describe_update(self, local: Trial) -> str | None:
        """Return an error text if a call returns None and modifies an input file in place."""
        function = self.function
        last = len(local.output.results) - 1
        if last < 0 or local.output.result_or_error(last) is not None:
            return None
        for name in filter(may_be_result, sorted(trial_files.updated_locally(function, local))):
            if not self.comparer.context.writers.get(function.program.path_for(name)):
                return describe_loss(function.name, function.program.display_name(name), _INPUT)
        return None

    def learn(
        self,
        archive: FunctionArchive,
        tried: Sequence[SandboxedCall],
        continued: Collection[str] = (),
    ) -> str | None:
        """Update the derived outputs from the *tried* calls, and save them.

        *continued* names the existing files that the calls appended to locally.  Return an error
        text if a call's only result is a file that hosts cannot return.
        """
        lost: dict[str, str] = {}  # why each file stays on its host
        for run in tried:
            lost |= run.report.unreturned_files
        returns_any_file = archive.requirements.returns_any_file
        skipped = self._examine_common_files(archive, tried)
        lost |= skipped
        if returns_any_file:
            self._add(DerivedOutputs(skipped=skipped))
            self._names_by_call += (run.files.keys() - lost.keys() for run in tried)
            self._add(DerivedOutputs(patterns=derive_patterns(self._names_by_call)))
            appended = _patterns_covering(self.needs.outputs.patterns, continued)
            self._add(DerivedOutputs(appended=appended))
            if self._has_quorum:
                lost |= self._find_varying(archive, tried)
        self.needs.save_outputs()
        return self._describe_loss(tried, lost) if returns_any_file else None

    def learn_directories(self, local: Trial) -> None:
        """Note the user's directories that a *local* trial wrote to."""
        function = self.function
        paths = trial_files.directories_written_to(function, local)
        self._directories_by_call.append({f"{function.program.name_of(path)}/-" for path in paths})
        patterns = derive_patterns(self._directories_by_call)
        self._add(DerivedOutputs(directories=[pattern.removesuffix("/-") for pattern in patterns]))

    def _describe_loss(self, tried: Sequence[SandboxedCall], lost: Mapping[str, str]) -> str | None:
        """Return an error text if a call returns None, and its result is a *lost* file."""
        function = self.function
        for run in tried:
            for name in sorted(lost.keys() & {*run.files, *run.report.unreturned_files}):
                if run.returns_none and lost[name] and may_be_result(name):
                    shown = function.program.display_name(name)
                    return describe_loss(function.name, shown, lost[name])
        return None

    def _examine_common_files(
        self, archive: FunctionArchive, tried: Sequence[SandboxedCall]
    ) -> dict[str, str]:
        """Classify the files that several calls write; return those to skip, with reasons."""
        writers = _writers_by_file(tried)
        skipped: dict[str, str] = {}
        unclear: dict[RemoteCall, list[str]] = defaultdict(list)
        for name, (first, *others) in sorted(writers.items()):
            file = first.files.get(name)
            is_overwritten = name in first.report.overwritten
            may_append = file is not None and file.kind != WRITTEN
            # If only one call is tried, any of its files may be common to all.  Otherwise, the
            # first call's appends show whether files like its own have a header.
            is_sample = first is tried[0] and (may_append or (is_overwritten and len(tried) == 1))
            if not (others or is_sample):
                continue
            if file and file.is_append and name in archive.names_sent([first.call]):
                # The file was sent with the call, so its header cannot be determined.
                self._add(DerivedOutputs(appended=[escape(name)]))
            elif file is None:
                if others:
                    skipped[name] = _SCRATCH
            elif is_overwritten and not may_append:
                self._add(DerivedOutputs(overwritten=[name]))
            else:
                unclear[first.call].append(name)

        for call, names in unclear.items():
            their_writers = {name: writers[name] for name in names}
            updated = self._classify_by_rerun(archive, call, their_writers)
            skipped |= dict.fromkeys(updated, _UPDATED)
        return skipped | dict.fromkeys(self._scratch_files(tried), _SCRATCH)

    def _classify_by_rerun(
        self,
        archive: FunctionArchive,
        call: RemoteCall,
        writers: Mapping[str, Sequence[SandboxedCall]],
    ) -> list[str]:
        """Rerun *call* with the files in *writers* present; return those hosts cannot share.

        *writers* maps each file's name to the tried calls that have written it.
        """
        given = {name: _last_content(name, runs) for name, runs in writers.items()}
        try:
            trial = self.comparer.run_in_sandbox(archive, [call], given)
        except (ConfigurationError, EncodeError):  # the files are too large for a job
            return list(writers)
        updated = []
        for again in SandboxedCall.all_of(trial, [call]):
            for name, (first, *others) in writers.items():
                is_classified = self._classify(name, first, again, given[name])
                if others and not is_classified:
                    updated.append(name)
                elif others and name in self.needs.outputs.headers:
                    self._add(DerivedOutputs(common=[name]))
        return updated

    def _scratch_files(self, tried: Sequence[SandboxedCall]) -> Iterator[str]:
        """Yield the large files that several calls overwrite."""
        for name in self.needs.outputs.overwritten:
            sizes = [len(run.files[name].content) for run in tried if name in run.files]
            if len(sizes) > 1 and sizes[0] > MAX_COMMON_BYTES:
                yield name

    def _classify(
        self, name: str, first: SandboxedCall, again: SandboxedCall, given: bytes
    ) -> bool:
        """Record whether a call appends to the file *name* or overwrites it; False if neither.

        The call ran *first* without the file, and *again* with the *given* content in it.
        """
        alone = first.files[name]
        is_rewritten = name in again.report.overwritten
        added = _added_to(given, again.files.get(name), is_rewritten)
        if added or (alone.is_append and not is_rewritten):
            header = header_of(alone.content, added).decode("latin-1")
            self._add(DerivedOutputs(headers={name: header}))
            if alone.kind == WRITTEN:
                self._add(DerivedOutputs(appended_unobserved=[name]))
            return True

        # A file of the same length may differ only in a time stamp, unless the call has read it.
        content = again.files.get(name, Written(given, WRITTEN)).content
        may_read = escape(name) in first.report.looked_for
        if content == alone.content or (len(content) == len(alone.content) and not may_read):
            self._add(DerivedOutputs(overwritten=[name]))
            return True
        return False

    def _find_varying(
        self, archive: FunctionArchive, tried: Sequence[SandboxedCall]
    ) -> dict[str, str]:
        """Rerun the first and last calls that wrote files; return the files that differ."""
        with_files = [run for run in tried if run.files]
        if with_files:
            time.sleep(_COARSEST_TIME_STAMP_SECONDS)  # so that a time in a file will differ
        varying: set[str] = set()
        del with_files[1:-1]
        for run in with_files:
            trial = self.comparer.run_in_sandbox(archive, [run.call])
            without_files = run._replace(files={})  # in case the rerun has no result
            again = next(SandboxedCall.all_of(trial, [run.call]), without_files).files
            varying.update(
                name
                for name, file in run.files.items()
                # In a job of several calls, only the first has written the header.
                if name not in again or not again[name].content.endswith(file.content)
            )
        self._add(DerivedOutputs(varying=_patterns_covering(self.needs.outputs.patterns, varying)))
        return dict.fromkeys(varying, _VARYING)


def _patterns_covering(patterns: Collection[str], names: Collection[str]) -> list[str]:
    return [pattern for pattern in patterns if any(covers(pattern, name) for name in names)]


def _returned_whole(trial: Trial, calls: Sequence[RemoteCall]) -> set[str]:
    """Return the files that a sandbox returned in full rather than as appended data."""
    runs = SandboxedCall.all_of(trial, calls)
    return {name for run in runs for name, file in run.files.items() if not file.is_append}


def _writers_by_file(tried: Sequence[SandboxedCall]) -> dict[str, list[SandboxedCall]]:
    writers = defaultdict(list)
    for run in tried:
        for name in {*run.files, *run.report.unreturned_files}:
            writers[name].append(run)
    return writers


def _last_content(name: str, writers: Sequence[SandboxedCall]) -> bytes:
    return [run.files[name].content for run in writers if name in run.files][-1]


def _added_to(given: bytes, file: Written | None, is_rewritten: bool) -> bytes:
    """Return what a call appended to a file that had the *given* content."""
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
