"""Queues the calls of one function for volunteers, and builds and tests the archive they need.

The *archive* is a zip file with the program's code and data.  A *trial* tests it by running the
same calls twice on this computer: *here*, in a fork of the program, and *there*, in a sandbox that
mimics a volunteer's computer.  Nothing is sent unless both give the same results.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any, cast

from pyboinc.app.archive_size import MAX_ARCHIVE_BYTES
from pyboinc.app.bundle import Bundle
from pyboinc.app.include_patterns import IncludedFiles
from pyboinc.app.send_policy import RequestedBy, reason_not_to_send
from pyboinc.errors import ConfigurationError
from pyboinc.executor.archive_for_volunteers import Needs, pack_archive, reuse_archive
from pyboinc.executor.call_encoder import LargeValue
from pyboinc.executor.call_queue import MAX_NAMES_SHOWN, CallQueue
from pyboinc.executor.earlier_results import EarlierCall, EarlierResults
from pyboinc.executor.function_for_volunteers import FunctionForVolunteers, SentCall
from pyboinc.executor.program_calls import Call
from pyboinc.executor.trials import Trial, Trials
from pyboinc.master.caller import program_arguments
from pyboinc.master.calls import Calls
from pyboinc.printed import shorten_list
from pyboinc.reuse.call_recorder import ARGUMENTS, first_change, state_of, without_written
from pyboinc.slave.calls.call_runner import FILE_PREFIX
from pyboinc.slave.calls.portable_paths import relative_name
from pyboinc.slave.files_left import STAYS_THERE
from pyboinc.worker.own_files import FOLDER
from pyboinc.worker.processes import LINUX

_SAMPLE_SECONDS = 2.0
"""The time budget for trying further calls after the first."""

_MAX_CALLS_TRIED = 32


class VolunteerCallQueue(CallQueue):
    """A call queue that also prepares the archives for its jobs."""

    function: FunctionForVolunteers

    def __init__(
        self,
        function: FunctionForVolunteers,
        calls: Calls,
        earlier: EarlierResults,
        trials: Trials,
    ) -> None:
        super().__init__(function, calls, earlier)
        self._calls = calls
        self._trials = trials
        self._job_directory = function.program.job_directory
        self._needs = Needs()
        self._earlier_archive = earlier.find_archive(function)
        #: each archive, after the encoder's ``name_count()`` at the time it was built
        self._archives: list[tuple[int, Bundle]] = []
        self._refusal: ConfigurationError | None = None

    def prepare_archive(self, calls: Sequence[Any]) -> Bundle:
        """Return an archive for *calls*, including the large values they share with other calls.

        Raises ``ConfigurationError`` if the function fails its trial.
        """
        if self._refusal:
            raise self._refusal
        needed = self._shared_values(calls)
        name_count = self.function.encoder.name_count()
        for archived_names, archive in self._archives:
            if archived_names == name_count and needed.keys() <= archive.parts:
                return archive
        later_calls = chain(self.waiting, self.new_calls)
        needed_later = self._shared_values(later_calls, MAX_ARCHIVE_BYTES // 4)
        shared_values = {name: value.data for name, value in (needed | needed_later).items()}
        try:
            archive = self._reuse_archive(needed) or self._pack_and_try(shared_values, calls[0])
        except ConfigurationError as refusal:
            self._refusal = refusal
            raise
        self._calls.store_function_bundle(archive)
        self._archives.append((name_count, replace(archive, data=b"")))
        return archive

    def _shared_values(
        self, calls: Iterable[Any], max_bytes: int = MAX_ARCHIVE_BYTES
    ) -> dict[str, LargeValue]:
        """Return the large values in *calls* that several calls use, up to *max_bytes* in total."""
        shared: dict[str, LargeValue] = {}
        for call in calls:
            for name, value in call.large_values.items():
                is_shared = self.function.encoder.uses[name] > 1
                if is_shared and name not in shared and len(value.data) <= max_bytes:
                    shared[name] = value
                    max_bytes -= len(value.data)
        return shared

    # Trials.

    def _pack_and_try(self, shared_values: Mapping[str, bytes], first_call: SentCall) -> Bundle:
        """Build an archive and verify it with *first_call* and a sample of the waiting calls.

        The trials also reveal which files and settings the function needs besides its code.
        """
        if not LINUX:  # the program can't be forked, so there is nothing to compare with
            self._needs = Needs(
                included_files=self._included_files(), sends_named_files=True, sends_arguments=True
            )
            return self._pack(shared_values)
        here = self._call_here(first_call)
        self._needs = self._needs_of(first_call, here)
        archive = self._pack(shared_values)
        there, difference = self._compare(archive, here, first_call)
        while difference and self._add_need(first_call, here, there):
            archive = self._pack(shared_values)
            there, difference = self._compare(archive, here, first_call)
        if not difference and self._trials.are_timed:
            sample = self._sample_calls(int(_SAMPLE_SECONDS / max(here.seconds, 0.01)))
            if sample:
                _, difference = self._compare(archive, self._call_here(*sample), *sample)
        if difference:
            raise ConfigurationError(f"nothing was sent to {self.function.computers}: {difference}")
        return replace(archive, notes=(*archive.notes, *self._notes(here, there)))

    def _reuse_archive(self, needed: Mapping[str, LargeValue]) -> Bundle | None:
        """Return an earlier run's archive if it is up to date and contains the *needed* values."""
        earlier, self._earlier_archive = self._earlier_archive, None
        if earlier is None:
            return None
        digest, manifest = earlier
        needs = Needs(**manifest["needs"])
        has_changed = first_change(needs.reads, self._job_directory, {})
        if has_changed or self._included_files() != needs.included_files:
            return None
        self.function.add_package_settings(manifest["package_settings"])
        path = Path(self.function.state_folder, "bundles", f"{digest}.zip")
        archive = reuse_archive(path, self.function)
        if archive is None or not needed.keys() <= archive.parts:
            return None
        self._needs = needs
        return archive

    def _compare(self, archive: Bundle, here: Trial, *calls: SentCall) -> tuple[Trial, str | None]:
        """Run *calls* in the sandbox; return that trial and its difference from *here*, if any.

        A difference is ignored if two local runs also differ, as when a result contains the time.
        """
        there = self._trials.run(archive, self.encode_input(list(calls), archive))
        difference = here.difference(there)
        if difference and here.difference(self._call_here(*calls)):
            difference = None
        return there, difference

    def _add_need(self, first_call: SentCall, here: Trial, there: Trial) -> bool:
        """After a mismatch, add one more thing to send; return False if nothing is left to add.

        The candidates, in order: files named in the call (a C library may read them unobserved),
        the command-line arguments (definitions may depend on them), and settings of packages.
        """
        if first_call.files and not self._needs.sends_named_files:
            self._needs.sends_named_files = True
            return True
        if program_arguments() and not self._needs.sends_arguments:
            self._needs.sends_arguments = True
            return True
        return self.function.add_package_settings(here.differing_package_settings(there))

    def _sample_calls(self, count: int) -> list[SentCall]:
        """Return up to *count* evenly spaced waiting calls, starting with the last."""
        waiting = cast("deque[SentCall]", self.waiting)
        count = min(count, _MAX_CALLS_TRIED, len(waiting))
        return [waiting[-1 - len(waiting) * step // count] for step in range(count)]

    def _call_here(self, *calls: SentCall) -> Trial:
        """Run *calls* in a fork of the program, and record how long they take."""
        local_calls = [cast("Call", call.local_call) for call in calls]
        job_input = self._encode(local_calls, {})
        trial = self._trials.run(self.function.archive, job_input, self.function.state_folder)
        if self._trials.are_timed:
            self.call_time.note(max(1, len(trial.output.results)), trial.seconds)
        return trial

    def _notes(self, here: Trial, there: Trial) -> Iterator[str]:
        """Yield notes for the user about what the trials showed."""
        if here.was_cut_short:
            yield f"a call of {self.name}() takes long, so only its beginning was tried here"
        if any(record.printed != ("", "") for record in here.output.records):
            yield f"what {self.name}() prints on other computers is shown by: pyboinc output JOB"
        for line in there.stderr.splitlines():
            if STAYS_THERE in line:
                yield f"{self.name}() {line}"
        if names := sorted(name for _, name in self.function.unsent_variables):
            variables = shorten_list(names, MAX_NAMES_SHOWN)
            yield (
                f"{variables} can't travel: each job makes its own, and what {self.name}() changes "
                "there is lost"
            )

    def _can_finish(self, earlier: EarlierCall, edition: bytes) -> bool:
        """Return True: a volunteer's job is self-contained, so it can always finish."""
        return True

    def measure(self) -> None:
        """Time some calls locally, so that jobs can be sized before they are created."""
        self.prepare_archive([self.waiting[0]])
        if self.call_time.seconds is None:  # the archive was reused, so no trial has run
            self._call_here(*self._sample_calls(_MAX_CALLS_TRIED))

    # Files that the first call read go in the archive; files named in arguments go with their call.

    def _needs_of(self, first_call: SentCall, here: Trial) -> Needs:
        """Infer what all calls need from what *first_call* read in the trial *here*.

        Files that only this call names are omitted.
        """
        if here.output.results:  # empty if the call was killed
            self.function.allow_classes_in(here.output.results[0])
        reads = without_written(here.output.records[0].reads) if here.output.records else {}
        uses = self.function.encoder.uses
        named_files = {self._file_name(path) for path in first_call.files}
        files_named_once = {self._file_name(path) for path in first_call.files if uses[path] == 1}
        return Needs(
            reads={name: key for name, key in reads.items() if name not in files_named_once},
            included_files=self._included_files(),
            output_folders=self._output_folders(here),
            sends_named_files=not named_files.isdisjoint(reads),
            sends_arguments=ARGUMENTS in reads,
        )

    def _output_folders(self, here: Trial) -> list[str]:
        """Return the existing folders that the trial wrote to; folders it created are omitted."""
        roots = self.function.runner.writable_folders
        changes = {
            os.path.join(roots[change.folder], change.name): change.kind
            for change in here.output.file_changes
        }
        new_folders = {path for path, kind in changes.items() if kind == FOLDER}
        folders = {os.path.dirname(path) for path in changes} - new_folders
        return sorted(relative_name(folder, self._job_directory) for folder in folders)

    def _included_files(self) -> list[str]:
        """Return the files that the user's ``include`` setting selects."""
        program = self.function.program
        root = Path(program.script).parent if program.script else Path(program.working_directory)
        return [
            self._file_name(str(path)) for path in IncludedFiles(root, self._calls.include).files
        ]

    def _file_name(self, path: str) -> str:
        """Return *path* as recorded reads spell it: relative if it is in the job directory."""
        return path.removeprefix(os.path.join(self._job_directory, ""))

    def _pack(self, shared_values: Mapping[str, bytes]) -> Bundle:
        """Build an archive from *shared_values* and the current content of the needed files."""
        names = [*self._needs.reads, *self._needs.included_files]
        self._needs.reads = {name: state_of(name, self._job_directory) for name in names}
        self._calls.classes.add_installed(self.function.classes())
        return pack_archive(self.function, self._needs, shared_values)

    def _attached_files(self, calls: Iterable[SentCall]) -> dict[str, bytes]:
        """Return the files that *calls* name, plus any that changed since the archive was built."""
        reads = self._needs.reads
        names = {name for name, key in reads.items() if state_of(name, self._job_directory) != key}
        if self._needs.sends_named_files:
            named_files = {self._file_name(path) for call in calls for path in call.files}
            names |= named_files - reads.keys()
        requested_by = RequestedBy.PATTERN | RequestedBy.SOURCE
        attachments = {}
        for name in names:
            path = Path(self._job_directory, name)
            if path.is_file() and not reason_not_to_send(name, path, requested_by):
                portable_name = relative_name(str(path), self._job_directory)
                attachments[FILE_PREFIX + portable_name] = path.read_bytes()
        return attachments

    def input_size(self, call: Any) -> int:
        """Estimate how many bytes *call* adds to the input of its job, including its files."""
        size = super().input_size(call)
        if self._needs.sends_named_files:
            size += sum(os.path.getsize(path) for path in call.files if os.path.isfile(path))
        return size

    def encode_input(self, calls: list[Any], archive: Bundle) -> bytes:
        """Return the input of a job with these *calls*; raises :class:`EncodeError`."""
        attachments = {
            name: value.data
            for call in calls
            for name, value in call.large_values.items()
            if name not in archive.parts
        }
        return self._encode(calls, attachments | self._attached_files(calls))
