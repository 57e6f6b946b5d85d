"""Finds out by experiment what a function needs on volunteers' computers, and builds its archive.

The source of a function does not show which files or environment variables it needs.  So its first
call runs twice on this computer, as a *trial*.  The *local* trial runs in a fork of the program,
and shows what the call reads and writes.  The *sandboxed* trial has only the archive, like a
volunteer's computer.  A ``TrialPair`` holds both, and calls the sandboxed one ``remote``.

As long as the two results differ, more is added to the archive.  Then a sample of the other calls
is compared in the same way.  Nothing is sent unless all results agree.  ``call_queue.py`` asks for
an archive when it creates a job.

An archive's ``Needs`` list what it contains besides code and variables.  Their ``reads`` map each
file or environment variable that the call read to its *state*, such as a hash of its content.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

from pyboinc import system
from pyboinc.analysis.job_files import ArchiveTooLarge
from pyboinc.archive.bundle import Bundle
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.executor import archive_for_volunteers as packing
from pyboinc.executor import simulation_hooks, trial_files
from pyboinc.executor.archive_for_volunteers import Needs, PreparedJob, VolunteerArchive
from pyboinc.executor.archive_updates import ArchiveUpdates
from pyboinc.executor.call_reads import (
    ARGUMENTS,
    MISSING,
    DependencyKind,
    dependency_of,
    first_change,
    inputs_to_send,
    split_writes,
    state_of,
)
from pyboinc.executor.earlier_results import StoredArchive
from pyboinc.executor.function_for_volunteers import FunctionForVolunteers, VolunteerCall
from pyboinc.executor.host_reports import HostReports
from pyboinc.executor.include_matches import IncludeMatches
from pyboinc.executor.inherited_files import list_open_files
from pyboinc.executor.job_sizes import CallTime
from pyboinc.executor.output_directories import OutputDirectories, next_moment
from pyboinc.executor.overruns import overrun_seconds
from pyboinc.executor.replaced_functions import find_replaced
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.executor.trial_files import FileDifferences
from pyboinc.executor.trials import Trial, TrialLauncher, TrialPair
from pyboinc.executor.unsendable_objects import explain_shared_object, explain_unsendable
from pyboinc.jobdir.paths import JobPaths
from pyboinc.jobdir.text_log import TextLog
from pyboinc.master.caller import program_arguments
from pyboinc.master.calls import CallRegistrar
from pyboinc.messages.formatting import Remark, shorten_list
from pyboinc.os_support import disk
from pyboinc.reuse.os_hooks import ALL_VARIABLES
from pyboinc.reuse.record import EXISTS
from pyboinc.reuse.recorder import may_be_data
from pyboinc.slave.calls import FUNCTION_VERSION_FILE, MANIFEST_FILE
from pyboinc.slave.calls.call_files import matches_outputs
from pyboinc.slave.calls.portable_paths import relative_name
from pyboinc.slave.file_report import FileReport

_SAMPLE_SECONDS = 2.0
"""The time budget for trying further calls after the first."""

_MAX_SAMPLE_SIZE = 32
_MAX_REPEATS = 8
_MAX_NAMES_SHOWN = 3


@dataclass
class ArchiveBuilder:
    """Builds and tests the archives for one *function*.

    *store* is the master's object that records calls.  Only two of its parts are used: ``guard``,
    which refuses credentials, and ``classes``, the classes that outputs may contain.  *launcher*
    runs the trials, and their durations are recorded in *call_time*.  The real files that they
    write are recorded in *writers*.
    """

    function: FunctionForVolunteers
    settings: Settings
    store: CallRegistrar
    launcher: TrialLauncher
    writers: TextLog
    call_time: CallTime = field(default_factory=CallTime)
    _has_told_of_initializer: bool = field(default=False, init=False)
    _has_told_of_named_files: bool = field(default=False, init=False)
    # Without private files, a trial leaves its directories behind.  Its call must not find them.
    _written_by_trials: set[str] = field(default_factory=set, init=False)

    @cached_property
    def reports(self) -> HostReports:
        return HostReports(self.function, self.writers)

    @cached_property
    def updates(self) -> ArchiveUpdates:
        return ArchiveUpdates(
            self.function, self.settings, self._included, self.reports, self._written_by_trials
        )

    @cached_property
    def _included(self) -> IncludeMatches:
        return IncludeMatches(self.function.program, self.settings)

    @property
    def _is_for_lab(self) -> bool:
        return self.settings.backend == "lab"

    @property
    def _destination(self) -> str:
        return "the lab's computers" if self._is_for_lab else "volunteers' computers"

    def build(
        self,
        shared_values: Mapping[str, bytes],
        first_call: VolunteerCall,
        other_calls: Sequence[VolunteerCall],
        inherited: Needs | None = None,
    ) -> VolunteerArchive:
        """Build and test an archive; raise ``ConfigurationError`` if a trial fails.

        *shared_values* are large, encoded arguments that many calls use, by name.  The trials run
        *first_call* and a sample of *other_calls*.  Later calls may have the needs of an archive
        that this one replaces, so those are *inherited*.
        """
        try:
            return self._build(shared_values, first_call, other_calls, inherited)
        except ConfigurationError as error:
            # A manager's proxy can be pickled, but its token looks like a credential, and a job
            # crashes when it loads one.  Neither error tells the user what to do.
            if explanation := explain_shared_object(self.function.sent_values()):
                raise self._refusal(explanation) from error
            # The user's compiled modules rule out hosts of other platforms, so they are sent only
            # if the calls fail without them.  Only a lab chooses hosts accordingly.
            if not (self._is_for_lab and self._change_contents(error)):
                raise
        return self.build(shared_values, first_call, other_calls, inherited)

    def _change_contents(self, error: ConfigurationError) -> bool:
        """Change what a lab gets, after *error*; return whether another attempt may succeed."""
        if isinstance(error, ArchiveTooLarge):
            return self.function.leave_out_late_files()
        return self.function.add_compiled_files()

    def _build(
        self,
        shared_values: Mapping[str, bytes],
        first_call: VolunteerCall,
        other_calls: Sequence[VolunteerCall],
        inherited: Needs | None = None,
    ) -> VolunteerArchive:
        # The program may submit further functions meanwhile, which this archive need not have.
        imported_values = self.function.imported_values
        local = self._run_locally([first_call])
        if local.output.results:  # empty if the call was killed
            self.function.allow_classes_in(local.output.results[0])
        for candidate in self._candidate_needs(first_call, local, other_calls):
            needs = self._combined(candidate, inherited) if inherited else candidate
            archive = self._pack(needs, shared_values)
            trials, problem = self._compare(archive, local, [first_call])
            if not problem:
                break
        # The program may have changed *package settings*: variables of installed packages.  Send
        # those whose values differ in the sandbox.
        while problem and self.function.add_package_settings(trials.differing_package_settings()):
            archive = self._pack(needs, shared_values)
            trials, problem = self._compare(archive, local, [first_call])
        if problem:
            for cause in self._causes_in_files(archive, first_call, trials):
                problem += f"\nA possible cause: {cause}"
        calls_within_budget = int(_SAMPLE_SECONDS / max(local.seconds, 0.01))
        sample = _sample(other_calls, calls_within_budget)
        if self.settings.outputs and not sample:  # however slow it is, see what another call reads
            sample = [call for call in _sample(other_calls, 1) if call is not first_call]
        unobserved = trial_files.unobserved_inputs(archive, first_call, local.output)
        if sample and not problem and self.settings.backend != "simulated":
            sample_trials, problem = self._compare(archive, self._run_locally(sample), sample)
            if sample[0] is not first_call:  # what both calls read is a common input
                other_output = sample_trials.local.output
                unobserved -= trial_files.unobserved_inputs(archive, sample[0], other_output)
            if problem or self.settings.outputs:
                problem = self._with_unsent_inputs(problem, archive, sample, sample_trials.local)
        replaced = find_replaced(imported_values, trials.remote.imports)
        about_dates = self._notes_about_dates(archive, local)
        if problem:
            problem += "".join(f"\nA possible cause: {note}" for note in about_dates)
            if needs.starts_program:
                problem += (
                    "\nIt starts a program or copies the environment, which is not sent: name the "
                    "variables that it needs with --send-env"
                )
            if not system.CAN_WATCH_FILES and trials.remote.output.exceptions:
                problem += (
                    "\nThis system cannot see which files C code or a subprocess opens: name any "
                    "that it needs with include=[...]"
                )
            advice = "create it in the pool's initializer, or outside the `if __name__` block"
            if explanation := explain_unsendable(self.function.unsent_values(), advice):
                problem += f"\nA possible cause: {explanation}"
            for explanation in map(_explain_replaced, replaced):
                problem += f"\nA possible cause: {explanation}"
            raise self._refusal(problem)
        removed = trial_files.removed_locally(self.function, local.output) if needs.outputs else []
        digest = archive.bundle.digest
        about_files = self.reports.of_trial(digest, trials.remote.stderr, removed)
        if unobserved and self.settings.backend != "simulated":
            about_files += self.reports.of_unobserved_reads(digest, archive.needs, unobserved)
        path = self._path_of_replaced_names(archive.bundle)
        if replaced or path.exists():  # a later run that reuses the archive makes no trial
            disk.make_directory(path.parent)
            disk.publish(path, "\n".join(replaced).encode())
        notes = [*archive.bundle.notes, *self._notes(trials), *about_files, *about_dates]
        notes += map(_explain_replaced, replaced)
        if needs.outputs and needs.starts_program and len(other_calls) > len(sample) + 1:
            notes.append(
                Remark(
                    f"{self.function.name}() starts a program, whose files cannot be observed on "
                    "hosts: pass each call the paths of its files, or name them with "
                    "include=[...], and let each call create the directories that it writes to"
                )
            )
        archive.bundle = replace(archive.bundle, notes=tuple(notes))
        return archive

    def _notes_about_dates(self, archive: VolunteerArchive, local: Trial) -> list[Remark]:
        """Return a note if the first call examines what its function wrote in an earlier run.

        Such a call often compares dates, as ``make`` does, which cannot be observed.
        """
        reads = {name for record in local.output.records for name in inputs_to_send(record.reads)}
        for name in sorted(reads & archive.files):
            path = self.function.program.path_of(name)
            is_of_this_run = path in RETURNED_PATHS or path in self._written_by_trials
            if self.writers.get(path) == self.function.name and not is_of_this_run:
                note = (
                    f"{self.function.name}() uses {name} of an earlier run, but files lose their "
                    "dates on hosts; if it skips outputs that seem up to date, they may be stale, "
                    "so decide that in the main program"
                )
                return [Remark(note)]
        return []

    def _causes_in_files(
        self, archive: VolunteerArchive, call: VolunteerCall, trials: TrialPair
    ) -> Iterator[str]:
        """Describe the files whose absence may explain why the *trials* of *call* differ."""
        report = FileReport.read(trials.remote.stderr)
        if lacked := self.reports.describe_files_lacked(archive.needs, [call], report):
            yield f"it {lacked}"
        replaced = trial_files.replaced_unsent(archive, call, trials.remote.output)
        unread = trial_files.overwritten_unread(self.function, trials.local.output)
        if names := sorted(replaced - unread):
            yield (
                f"a host begins without your {shorten_list(names, _MAX_NAMES_SHOWN)}; if calls "
                "continue such files, name them with include=[...]"
            )

    def _with_unsent_inputs(
        self,
        problem: str | None,
        archive: VolunteerArchive,
        calls: Sequence[VolunteerCall],
        local: Trial,
    ) -> str | None:
        """Add to a *problem*, if any, the files that *calls* have read but would not get."""
        unsent = trial_files.unsent_inputs(archive, calls, local.output)
        if not unsent:
            return problem
        advice = (
            f"another call of {self.function.name}() reads {shorten_list(unsent, _MAX_NAMES_SHOWN)}"
            ", which would not be sent; pass each call the paths of its files, or name the files "
            "of all calls with include=[...]"
        )
        path = self.function.program.path_of(unsent[0])
        if matches_outputs(path, packing.output_roots(self.function), self.settings.outputs):
            advice += "; if the calls only overwrite an earlier run's files, delete those instead"
        return f"{problem}\nA possible cause: {advice}" if problem else advice

    def _compare_files(
        self, archive: VolunteerArchive, trials: TrialPair, calls: Sequence[VolunteerCall]
    ) -> str | None:
        """Describe the files that only the local trial writes; warn about those that differ."""
        missing, different = self._file_differences(trials, calls)
        name = self.function.name
        if missing:
            return (
                f"{name}() writes {shorten_list(missing, _MAX_NAMES_SHOWN)} here, but not there; "
                "use a relative path, create its directory in the call, and name any files that "
                "the call needs with include=[...]"
            )
        if different:
            notes = self.reports.of_different_files(archive.bundle.digest, different)
            archive.bundle = replace(archive.bundle, notes=(*archive.bundle.notes, *notes))
        return None

    def _file_differences(
        self, trials: TrialPair, calls: Sequence[VolunteerCall]
    ) -> FileDifferences:
        """Compare the first call's files, except those that differ between local runs too."""
        local = trials.local.output
        remote = trials.remote.output
        are_complete = local.results and remote.results and not trials.local.was_cut_short
        has_raised = 0 in local.exceptions or 0 in remote.exceptions
        if not (self.settings.outputs and are_complete) or has_raised:
            return FileDifferences([], [])
        written = partial(trial_files.written_locally, self.function, outputs=self.settings.outputs)
        directory = self.function.program.working_directory
        expected = written(local)
        returned = trial_files.returned_by_host(self.function, remote)
        differences = FileDifferences.between(expected, returned, directory)
        if any(differences):
            again = written(self._run_locally(calls[:1]).output)
            stable = {path: expected[path] for path in expected.keys() & again.keys()}
            stable |= {path: None for path in stable if again[path] != expected[path]}
            differences = FileDifferences.between(stable, returned, directory)
        return differences

    def _path_of_replaced_names(self, bundle: Bundle) -> Path:
        return Path(self.function.state_directory, "parts", f"replaced-{bundle.digest}")

    def _refusal(self, problem: str) -> ConfigurationError:
        return ConfigurationError(f"nothing was sent to {self._destination}: {problem}")

    def reload(self, stored: StoredArchive) -> VolunteerArchive | None:
        """Return the archive of an earlier run, unless it is out of date."""
        needs = Needs(**stored.manifest["needs"])
        has_changed = first_change(needs.reads, self.function.program.job_directory, {})
        if has_changed or self._included_files(needs) != needs.included_files:
            return None
        has_large_files = self.store.archives.has_large_files(stored.path.stem)
        if needs.outputs != list(self.settings.outputs) or not has_large_files:
            return None
        # The archive lists the user's files, so that hosts notice when a call looks for one.
        returned = JobPaths(Path(self.function.program.job_directory)).returned_files
        if returned.exists() and returned.stat().st_mtime > stored.path.stat().st_mtime:
            return None
        # Old releases packed the whole environment for a call that started a subprocess.  Such an
        # archive must not be sent again.
        has_whole_environment = DependencyKind.VARIABLE.name_of(ALL_VARIABLES) in needs.reads
        if has_whole_environment or self._named_variables() != needs.named_variables:
            return None
        # The stored archive's pickles include the package settings that its trials found.  Add them
        # here too, or the comparison with the current pickles would fail.
        self.function.add_package_settings(stored.manifest["package_settings"])
        if self.function.program.compiled_modules.keys() & stored.manifest["modules"].keys():
            if not self._is_for_lab:
                return None
            self.function.program.add_compiled_modules()
        self.store.guard.check(packing.find_credentials(self.function, needs))
        revision = self.function.definitions_revision
        bundle = packing.load_bundle(self.function, needs, stored.path)
        if bundle is None:
            return None
        with suppress(FileNotFoundError):
            replaced = self._path_of_replaced_names(bundle).read_text("utf-8").splitlines()
            bundle = replace(bundle, notes=tuple(map(_explain_replaced, replaced)))
        return VolunteerArchive(self.function, revision, needs, bundle)

    def prepare_job(self, archive: VolunteerArchive, calls: Sequence[VolunteerCall]) -> PreparedJob:
        """Return the stored archive and the input of a job.  Unlike a trial, it may stop early."""
        limit = overrun_seconds(self.settings, calls, self.call_time.seconds)
        job = self._prepare(archive, calls, limit)
        if job.bundle is not archive.bundle:
            self.store.archives.store(job.bundle)
        if notes := [*self._notes_about_job(archive, calls)]:
            return job._replace(bundle=replace(job.bundle, notes=(*job.bundle.notes, *notes)))
        return job

    def _notes_about_job(
        self, archive: VolunteerArchive, calls: Sequence[VolunteerCall]
    ) -> Iterator[Remark]:
        name = self.function.name
        may_need_note = self.function.has_initializer and not self._has_told_of_initializer
        if may_need_note and (changed := archive.changed_files()):
            self._has_told_of_initializer = True
            yield Remark(
                f"{min(changed)} has changed, and each job of {name}() "
                "runs the initializer again; if that needs the earlier content, pass it in initargs"
            )
        if archive.needs.sends_named_files or self._has_told_of_named_files:
            return
        program = self.function.program
        named = {program.recorded_name(path) for call in calls for path in call.files}
        if unsent := named - archive.files - archive.added_files - program.sources.keys():
            self._has_told_of_named_files = True
            yield Remark(
                f"{name}() does not get the files that its arguments name, such as {min(unsent)}, "
                "because no trial was seen to read one; if it needs them, use include=[...]"
            )

    def _prepare_trial(
        self, archive: VolunteerArchive, calls: Sequence[VolunteerCall]
    ) -> PreparedJob:
        job = self._prepare(archive, calls, None)
        self.store.archives.store_large_files(job.bundle)
        return job

    def _prepare(
        self, archive: VolunteerArchive, calls: Sequence[VolunteerCall], limit: float | None
    ) -> PreparedJob:
        existing = self._existing_directories.for_call(max(call.submitted_at for call in calls))
        directories = [path for path in existing if path not in self._written_by_trials]
        max_output = self.launcher.max_output
        return archive.prepare_job(calls, self.store.guard, max_output, limit, directories)

    @cached_property
    def _existing_directories(self) -> OutputDirectories:
        return OutputDirectories(packing.output_roots(self.function), self.settings.outputs)

    def time_sample(self, calls: Sequence[VolunteerCall]) -> None:
        """Run a sample of *calls* locally, only to measure how long a call takes."""
        self._run_locally(_sample(calls, len(calls)))

    def _candidate_needs(
        self, first_call: VolunteerCall, local: Trial, other_calls: Sequence[VolunteerCall]
    ) -> Iterator[Needs]:
        """Yield growing guesses at what the archive must contain.

        The first guess is what the *local* trial was observed to read.  Each further guess adds
        something that the call may have used without being observed.
        """
        reads = inputs_to_send(local.output.records[0].reads) if local.output.records else {}
        use_counts = self.function.encoder.use_counts
        named_files = {self.function.program.recorded_name(path): path for path in first_call.files}
        # A file that only this call names is sent with the call, not in the archive.
        files_of_this_call = {name for name, path in named_files.items() if use_counts[path] == 1}
        outputs = list(self.settings.outputs)
        roots = packing.output_roots(self.function)
        for name in trial_files.overwritten_unread(self.function, local.output):
            if matches_outputs(self.function.program.path_of(name), roots, outputs):
                reads.pop(name, None)
        named_reads = (path for name, path in named_files.items() if name in reads)
        needs = Needs(
            outputs=outputs,
            reads_outputs=any(matches_outputs(path, roots, outputs) for path in named_reads),
            reads={name: state for name, state in reads.items() if name not in files_of_this_call},
            output_folders=self._output_directories(local),
            # A program that consumes a file, as gzip does, is not seen to read it.
            sends_named_files=bool(outputs) or not named_files.keys().isdisjoint(reads),
            sends_arguments=ARGUMENTS in reads,
        )
        # The first call's file may be missing, or that call may have skipped it.
        with_files = (call for call in reversed(other_calls) if call.files)
        if not needs.sends_named_files and (last := next(with_files, first_call)) is not first_call:
            needs = replace(needs, sends_named_files=self._reads_named_file(last))
        yield needs
        if named_files and not needs.sends_named_files:  # a C library may have read them
            needs = replace(needs, sends_named_files=True)
            yield needs
        if not all(needs.sends_named_file(path, roots) for path in named_files.values()):
            needs = replace(needs, reads_outputs=True)
            yield needs
        # A host imports the script, which may define other functions or classes if it does not get
        # the same command line.
        if program_arguments() and not needs.sends_arguments:
            needs = replace(needs, sends_arguments=True)
            yield needs
        # A variable that cannot be pickled, such as a database connection, is created again on the
        # volunteer's computer.  The file that it has open must then exist there.
        if self.function.unsent_variables and (opened := self._open_files()):
            yield replace(needs, reads=dict.fromkeys(opened, "") | needs.reads)

    def _reads_named_file(self, call: VolunteerCall) -> bool:
        names = set(map(self.function.program.recorded_name, call.files))
        records = self._run_locally([call]).output.records
        return any(names.intersection(inputs_to_send(record.reads)) for record in records)

    def _combined(self, needs: Needs, inherited: Needs) -> Needs:
        """Add to *needs* the *inherited* ones that still exist."""
        reads = {
            name: state
            for name, state in inherited.reads.items()
            if dependency_of(name).kind is DependencyKind.VARIABLE
            or os.path.isfile(self.function.program.path_of(name))
        }
        folders = {
            name
            for name in inherited.output_folders
            if os.path.isdir(self.function.program.path_of(name))
        }
        return replace(
            needs,
            reads=reads | needs.reads,
            output_folders=sorted(folders.union(needs.output_folders)),
            sends_named_files=needs.sends_named_files or inherited.sends_named_files,
            sends_arguments=needs.sends_arguments or inherited.sends_arguments,
            reads_outputs=needs.reads_outputs or inherited.reads_outputs,
        )

    def _open_files(self) -> list[str]:
        paths = {file.path for file in list_open_files(os.O_RDONLY, os.O_RDWR)}
        return sorted(map(self.function.program.recorded_name, filter(may_be_data, paths)))

    def _output_directories(self, local: Trial) -> list[str]:
        """Return the directories that the trial wrote to, except those that it created."""
        roots = self.function.live.runner.writable_directories
        kinds = {
            os.path.join(roots[change.root], change.name): change.kind
            for change in local.output.file_changes
        }
        # Without private files, the trial has written to the real ones.
        job_directory = self.function.program.job_directory
        prefixes = tuple(os.path.join(root, "") for root in roots)
        for record in local.output.records:
            for name, state in split_writes(record.reads)[1].items():
                path = os.path.join(job_directory, dependency_of(name).subject)
                if path.startswith(prefixes):
                    kinds.setdefault(path, "folder" if state == EXISTS else "file")
        created = {path for path, kind in kinds.items() if kind == "folder"}
        existing = {os.path.dirname(path) for path in kinds} - created
        return sorted(relative_name(path, job_directory) for path in existing)

    def _included_files(self, needs: Needs) -> list[str]:
        late = self.function.late_files(needs.reads) if self._is_for_lab else []
        return [
            *self._included.search_without_cache(),
            *map(self.function.program.recorded_name, map(str, late)),
        ]

    def _named_variables(self) -> list[str]:
        return packing.variables_matching(self.settings.send_env)

    def _pack(self, needs: Needs, shared_values: Mapping[str, bytes]) -> VolunteerArchive:
        """Pack an archive with the current contents of the needed files.

        This also allows volunteers to return instances of the classes that the function uses.
        """
        # The revision counts the functions and classes that calls refer to, and the program's
        # thread may add more during the packing.  Read it first, so that the archive has at least
        # these.
        revision = self.function.definitions_revision
        moment = next_moment()
        included = self._included_files(needs)
        variables = self._named_variables()
        names = [*needs.reads, *included, *map(DependencyKind.VARIABLE.name_of, variables)]
        current = {name: state_of(name, self.function.program.job_directory) for name in names}
        self.store.classes.add_installed(self.function.classes())
        needs = replace(needs, reads=current, included_files=included, named_variables=variables)
        self.store.guard.check(packing.find_credentials(self.function, needs))
        bundle = packing.pack_bundle(self.function, needs, shared_values, self._destination)
        return VolunteerArchive(self.function, revision, needs, bundle, checked_at=moment)

    def _run_locally(self, calls: Sequence[VolunteerCall]) -> Trial:
        trial = self.launcher.run_in_fork([call.local_call for call in calls])
        for path in map(self.function.program.path_of, trial_files.real_writes(trial.output)):
            self._written_by_trials.add(path)
            if self.settings.outputs:
                self.writers.set(path, self.function.name)
        if self.settings.backend != "simulated":  # a simulation must not depend on real time
            self.call_time.record(max(1, len(trial.output.results)), trial.seconds)
        return trial

    def _compare(
        self, archive: VolunteerArchive, local: Trial, calls: Sequence[VolunteerCall]
    ) -> tuple[TrialPair, str | None]:
        """Run *calls* in the sandbox; return both trials, and a description of any problem."""
        job = self._prepare_trial(archive, calls)
        marker = _passed_trial_marker(archive.needs, job)
        if marker is not None and marker.exists():
            return TrialPair(self.function.name, local, local._replace(stderr="")), None
        sandboxed = self.launcher.run_in_sandbox(*job)
        trials = TrialPair(self.function.name, local, sandboxed)
        problem = trials.describe_difference()
        if problem:
            if repeat := self._find_differing_repeat(trials, calls):
                # The results differ even between local runs, for example because they contain the
                # time.  So only report calls that raise in the sandbox but not locally.
                raise_locally = local.output.exceptions.keys() | repeat.output.exceptions.keys()
                problem = trials.describe_difference(
                    only_at=sandboxed.output.exceptions.keys() - raise_locally
                )
            elif self._varies_between_interpreters(archive, calls, trials):
                problem += (
                    "; a third interpreter gives yet another result, so it depends on hash() of a "
                    "string or on the order of a set: sort the set, or use hashlib. The dates and "
                    "absolute paths of its files vary too: pass those as arguments"
                )
        problem = problem or self._compare_files(archive, trials, calls)
        if marker is not None and not problem:
            # The marker is a directory, because the simulator would count a new file as one that
            # the user's program has written.
            marker.mkdir(parents=True, exist_ok=True)
        return trials, problem

    def _find_differing_repeat(
        self, trials: TrialPair, calls: Sequence[VolunteerCall]
    ) -> Trial | None:
        """Run *calls* locally again; return the first trial that differs from the original, if any.

        Several attempts are made, because a random result may be the same twice by chance.
        """
        repeats_within_budget = int(_SAMPLE_SECONDS / max(trials.local.seconds, 0.01))
        # An exception in the sandbox is seldom caused by randomness, so one repeat is enough.
        has_raised = bool(trials.remote.output.exceptions)
        for _ in range(1 if has_raised else max(1, min(repeats_within_budget, _MAX_REPEATS))):
            repeat = self._run_locally(calls)
            if trials._replace(remote=repeat).describe_difference():
                return repeat
        return None

    def _varies_between_interpreters(
        self, archive: VolunteerArchive, calls: Sequence[VolunteerCall], trials: TrialPair
    ) -> bool:
        """Whether a second sandboxed trial differs from the first, as if it depended on hash()."""
        if trials.remote.output.exceptions:
            return False
        again = self.launcher.run_in_sandbox(*self._prepare_trial(archive, calls))
        return trials._replace(local=again).describe_difference() is not None

    def _notes(self, trials: TrialPair) -> Iterator[str]:
        """Yield the warnings and remarks for the user that follow from the *trials*."""
        name, local, sandboxed = trials
        yield from self.function.late_file_notes
        for pattern in self.settings.send_env:
            if not packing.variables_matching([pattern]):
                yield f"send_env names {pattern}, but no such environment variable is set"
        for record in local.output.records[-1:]:
            yield from (f"calls of {name}() {warning}" for warning in record.warnings)
        if local.was_cut_short or not sandboxed.output.results:
            yield Remark(f"a call of {name}() takes long, so only its beginning was tried here")
        if any(record.printed != ("", "") for record in local.output.records):
            yield Remark(f"what {name}() prints on other computers is shown by: pyboinc output JOB")
        if unsent := sorted(variable for _, variable in self.function.unsent_variables):
            yield (
                f"{shorten_list(unsent, _MAX_NAMES_SHOWN)} cannot be sent: each job creates its "
                f"own, and what {name}() changes in it is lost"
            )
        if explanation := explain_shared_object(self.function.unsent_values()):
            yield explanation


def _explain_replaced(name: str) -> str:
    return (
        f"the program has replaced {name}, but hosts get what an import defines, so results may be "
        "wrong; change it outside the `if __name__` block, and then run once with PYBOINC_FRESH=1"
    )


def _passed_trial_marker(needs: Needs, job: PreparedJob) -> Path | None:
    """Return the path that is created when this trial passes; None outside a simulation.

    A simulation starts the same program many times, and the trial takes most of each start.  The
    marker lets later starts skip it.
    """
    if simulation_hooks.passed_trials is None:
        return None
    # Leave out the manifest and the version file, which differ in each run: they contain the names
    # of temporary files and the state of the environment.  The archive's needs are hashed instead
    # of the manifest.
    with ZipFile(BytesIO(job.bundle.data)) as members:
        checksums = {member.filename: member.CRC for member in members.infolist()}
    del checksums[MANIFEST_FILE], checksums[FUNCTION_VERSION_FILE]
    reads = {name: "" for name, state in needs.reads.items() if state != MISSING}
    contents = checksums, replace(needs, reads=reads), job.input
    return simulation_hooks.passed_trials / sha256(repr(contents).encode()).hexdigest()


def _sample(calls: Sequence[VolunteerCall], count: int) -> list[VolunteerCall]:
    """Return up to *count* evenly spaced *calls*, starting with the last."""
    count = min(count, len(calls), _MAX_SAMPLE_SIZE)
    return [calls[-1 - len(calls) * step // count] for step in range(count)]
