"""Finds out by experiment what a function needs on volunteers' computers, and builds its archive.

The source of a function does not show which files or environment variables it needs.  So its first
call runs twice on this computer, as a *trial*.  The *local* trial runs in a fork of the program,
and shows what the call reads and writes.  The *sandboxed* trial has only the archive, like a
volunteer's computer.  A ``TrialPair`` holds both, and calls the sandboxed one ``remote``.

As long as the two results differ, more is added to the archive.  Then a sample of the other calls
is compared in the same way, and shows which files the rest will use.  Nothing is sent unless all
results agree.

An archive's ``Needs`` list what it contains besides code and variables.  Their ``reads`` map each
file or environment variable that the call read to its *state*, such as a hash of its content.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from pyboinc.analysis.job_files import ArchiveTooLarge
from pyboinc.analysis.send_policy import RequestedBy
from pyboinc.archive.bundle import Bundle
from pyboinc.backends import Hosts
from pyboinc.config import Settings
from pyboinc.errors import ConfigurationError
from pyboinc.executor.cache.stored_jobs import StoredArchive
from pyboinc.executor.call_reads import ARGUMENTS, Dependency, first_change, state_of
from pyboinc.executor.inherited_files import list_open_files
from pyboinc.executor.job_sizes import CallTime
from pyboinc.executor.paths_in_text import home_directory
from pyboinc.executor.remote.archive_updates import ArchiveUpdates
from pyboinc.executor.remote.packing.archive_for_volunteers import (
    Needs,
    PreparedJob,
    VolunteerArchive,
    find_credentials,
    load_bundle,
    names_in_archive,
    pack_bundle,
    variables_matching,
)
from pyboinc.executor.remote.packing.include_matches import IncludeMatches
from pyboinc.executor.remote.packing.job_inputs import JobInputs
from pyboinc.executor.remote.patterns.derived_outputs import extend
from pyboinc.executor.remote.patterns.output_directories import next_moment
from pyboinc.executor.remote.patterns.output_settings import declared_outputs, returns_any_file
from pyboinc.executor.remote.program.function_for_volunteers import (
    FunctionForVolunteers,
    VolunteerCall,
)
from pyboinc.executor.remote.program.replaced_functions import find_replaced
from pyboinc.executor.remote.program.unsendable_objects import (
    explain_shared_object,
)
from pyboinc.executor.remote.results.host_reports import HostReports
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.causes import explain_problem, missing_programs
from pyboinc.executor.remote.trials.comparison import CallComparer, CallComparison, TriedCalls
from pyboinc.executor.remote.trials.early_sandbox import EarlySandbox
from pyboinc.executor.remote.trials.input_trials import add_derived_inputs, send_on_demand
from pyboinc.executor.remote.trials.launcher import SAMPLE_SECONDS, Trial, TrialLauncher, TrialPair
from pyboinc.executor.remote.trials.output_trials import OutputTrials
from pyboinc.executor.remote.trials.trial_files import LackedFiles
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.filesystem import disk
from pyboinc.jobdir.paths import JobPaths
from pyboinc.jobdir.text_log import TextLog
from pyboinc.master.caller import program_arguments
from pyboinc.master.calls import CallRegistrar
from pyboinc.messages.formatting import Alert, Remark, shorten_list
from pyboinc.reuse.os_hooks import ALL_VARIABLES
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.recorder import may_be_data
from pyboinc.slave.calls.shared_directories import PATH_ADVICE

_MAX_SAMPLE_SIZE = 32
_MAX_PATTERNS_SHOWN = 8


class ArchiveBuilder:
    """Builds and tests the archives for one *function*.

    *store* keeps the archives, refuses credentials, and knows which classes outputs may contain.
    *launcher* runs the trials, and the real files that they write are recorded in *writers*.
    """

    def __init__(
        self,
        function: FunctionForVolunteers,
        settings: Settings,
        hosts: Hosts,
        store: CallRegistrar,
        launcher: TrialLauncher,
        writers: TextLog,
    ) -> None:
        self.function = function
        self.settings = settings
        self.hosts = hosts
        function.outgoing.are_hosts_private = hosts.are_private
        self.store = store
        self.call_time = CallTime()
        self.reports = reports = HostReports(function, writers)
        self._jobs = jobs = JobInputs(function, settings, hosts, store.guard, launcher.max_output)
        self._included = included = IncludeMatches(function, settings)
        self._outputs = declared_outputs(settings, function.program.job_directory)
        self.updates = ArchiveUpdates(function, settings, included, reports, jobs.written_by_trials)
        self.comparer = CallComparer(
            function, settings, launcher, jobs, store.archives, reports, writers, self.call_time
        )
        self.output_trials = OutputTrials(self.comparer)
        self._has_told_of_initializer = False
        self._has_told_of_named_files = False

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
            if not (self.hosts.are_managed and self._change_contents(error)):
                raise
        return self.build(shared_values, first_call, other_calls, inherited)

    def _change_contents(self, error: ConfigurationError) -> bool:
        """Change what a lab gets, after *error*; return whether another attempt may succeed."""
        if isinstance(error, ArchiveTooLarge):
            return self.function.late_files.leave_out()
        return self.function.late_files.add_compiled_files()

    def _build(
        self,
        shared_values: Mapping[str, bytes],
        first_call: VolunteerCall,
        other_calls: Sequence[VolunteerCall],
        inherited: Needs | None = None,
    ) -> VolunteerArchive:
        # The program may submit further functions meanwhile, which this archive need not have.
        imported_values = self.function.definitions.imported_values
        guess = partial(self._pack, inherited or self._least_needs(), shared_values)
        with self.comparer.early_sandbox([first_call], guess) as early:
            local = self.comparer.run_locally([first_call], beside=early)
            if local.output.results:  # empty if the call was killed
                self.function.definitions.allow_classes_in(local.output.results[0])
            candidates = self._candidate_needs(first_call, local, other_calls)
            if inherited:
                candidates = (self._combined(needs, inherited) for needs in candidates)
            archive, first = self._try_first_call(
                shared_values, first_call, local, candidates, early
            )
        tried = [TriedCalls([first_call], first)]
        if not first.problem and (sample := self._try_sample(archive, tried[0], other_calls)):
            tried.append(sample)
        replaced = find_replaced(imported_values, first.trials.remote.imports)
        about_dates = self._notes_about_dates(archive, first.trials.local)
        if tried[-1].comparison.problem:
            causes = [*about_dates, *map(_explain_replaced, replaced)]
            raise self._refusal(explain_problem(archive, tried[-1], self.reports, causes))
        archive = self._generalise(archive, tried, shared_values)
        # A simulation's hosts are like this computer, and its later runs skip the sandbox.
        imported = list(first.trials.remote.imported_variables)
        if imported and not self.hosts.are_simulated:
            needs = replace(archive.needs, imported_variables=imported)
            archive = self._repack(archive, needs, shared_values)

        path = self._path_of_replaced_names(archive.bundle)
        if replaced or path.exists():  # a later run that reuses the archive makes no trial
            disk.make_directory(path.parent)
            disk.publish(path, "\n".join(replaced).encode())
        notes = list(self._notes(first.trials))
        notes += [*self._notes_about_files(archive, tried), *about_dates]
        notes += map(_explain_replaced, replaced)
        has_untried_calls = len(other_calls) > sum(len(each.calls) for each in tried)
        if archive.needs.outputs and archive.needs.starts_program and has_untried_calls:
            notes.append(
                Remark(
                    f"{self.function.name}() starts a program, whose files cannot be observed on "
                    "hosts: pass each call the paths of its files, or name them with include=[...]"
                )
            )
        archive.add_notes(notes)
        return archive

    def _try_first_call(
        self,
        shared_values: Mapping[str, bytes],
        call: VolunteerCall,
        local: Trial,
        candidates: Iterable[Needs],
        early: EarlySandbox,
    ) -> tuple[VolunteerArchive, CallComparison]:
        """Add to an archive until *call* does the same with it as here, if anything helps."""
        supplied = LackedFiles.none()

        def attempt(needs: Needs) -> tuple[VolunteerArchive, CallComparison]:
            nonlocal supplied
            archive = self._pack(needs, shared_values)
            comparison = self.comparer.compare(archive, local, [call], early)
            supplied = supplied.joined(comparison.supplied)
            return archive, comparison._replace(supplied=supplied)

        for needs in candidates:
            archive, comparison = attempt(needs)
            if not comparison.problem:
                break
        # The program may have changed *package settings*: variables of installed packages.  Send
        # those whose values differ in the sandbox.
        while comparison.problem and self.function.definitions.add_package_settings(
            comparison.trials.differing_package_settings()
        ):
            archive, comparison = attempt(needs)
        return archive, comparison

    def _try_sample(
        self, archive: VolunteerArchive, first: TriedCalls, other_calls: Sequence[VolunteerCall]
    ) -> TriedCalls | None:
        """Try the other calls that there is time for; if files are used, at least the last one."""
        local = first.comparison.trials.local
        calls = []
        if not self.hosts.are_simulated:  # a simulation must not depend on real time
            calls = _sample(other_calls, int(SAMPLE_SECONDS / max(local.seconds, 0.01)))
        is_only_for_files = not calls
        if is_only_for_files and (self._outputs or trial_files.uses_files(self.function, local)):
            calls = _sample(other_calls, 1)
        calls = [call for call in calls if call not in first.calls]
        if not calls:
            return None
        with self.comparer.early_sandbox(calls, lambda: archive) as early:
            early.calls[0].add_paths(first.calls[0].extra_paths)
            local = self.comparer.run_locally(calls, beside=early)
            read = trial_files.data_files_read(self.function, local, 0)
            written = trial_files.paths_written(self.function, local)
            has_news = read - archive.names_sent(calls) or self._outputs or written
            if is_only_for_files and not has_news:
                trials = TrialPair(self.function.name, local, local._replace(stderr=""))
                return TriedCalls(calls, CallComparison(trials, None, LackedFiles.none()))
            # What the first call was given goes into the archive in the end, so these have it too.
            calls[0].add_paths(first.calls[0].extra_paths)
            return TriedCalls(calls, self.comparer.compare(archive, local, calls, early))

    def _generalise(
        self,
        archive: VolunteerArchive,
        tried: Sequence[TriedCalls],
        shared_values: Mapping[str, bytes],
    ) -> VolunteerArchive:
        """Derive patterns from the *tried* calls; return an archive with all calls' inputs."""
        if problem := self.output_trials.learn_from(archive, tried):
            raise self._refusal(problem)
        needs, problem = add_derived_inputs(archive, tried)
        if problem:
            raise self._refusal(problem)
        if (
            needs.reads == archive.needs.reads
            and needs.input_patterns == archive.needs.input_patterns
        ):
            archive.needs = needs
            return archive
        try:
            return self._repack(archive, needs, shared_values)
        except ConfigurationError:  # the matches are too many, or one of them has a credential
            if not self.function.derived_inputs.files():
                raise
        if problem := send_on_demand(archive, tried):
            raise self._refusal(problem)
        return self._repack(archive, needs, shared_values)

    def _repack(
        self, archive: VolunteerArchive, needs: Needs, shared_values: Mapping[str, bytes]
    ) -> VolunteerArchive:
        new = self._pack(needs, shared_values)
        self.reports.carry_over(archive.bundle.digest, new.bundle.digest)
        new.add_notes(note for note in archive.bundle.notes if isinstance(note, Alert))
        return new

    def _notes_about_files(
        self, archive: VolunteerArchive, tried: Sequence[TriedCalls]
    ) -> list[str]:
        function = self.function
        digest = archive.bundle.digest
        first_call = tried[0].calls[0]
        first = tried[0].comparison
        removed = trial_files.removed_locally(function, first.trials.local)
        notes = self.reports.of_trial(digest, first.trials.remote.stderr, removed)
        unobserved = trial_files.unobserved_inputs(archive, first_call, first.trials.local)
        for calls, comparison in tried[1:]:  # what both calls read is a common input
            unobserved -= trial_files.unobserved_inputs(archive, calls[0], comparison.trials.local)
        if unobserved and not self.hosts.are_simulated:
            notes += self.reports.of_unobserved_reads(digest, archive.needs, unobserved)
        in_commands = (path for _, each in tried for path in each.trials.remote.command_paths)
        paths = function.named_directories.untranslated_paths(
            archive.needs.named_variables, in_commands
        )
        if paths and archive.needs.starts_program:
            noun = "path" if len(paths) == 1 else "paths"
            notes.append(
                Alert(
                    f"{function.name}() may give a program the {noun} "
                    f"{shorten_list(paths, _MAX_PATTERNS_SHOWN)}, which hosts have only if they "
                    f"share your disk; otherwise {PATH_ADVICE}"
                )
            )
        notes += map(Alert, missing_programs(archive, first.trials.local))
        if archive.needs.returns_any_file and (patterns := function.derived_outputs.patterns):
            shown = shorten_list(
                [*map(function.program.display_name, patterns)], _MAX_PATTERNS_SHOWN
            )
            notes.append(Remark(f"{function.name}() brings back {shown}"))
        return notes

    def _notes_about_dates(self, archive: VolunteerArchive, local: Trial) -> list[Remark]:
        """Return a note if the first call examines what its function wrote in an earlier run.

        Such a call often compares dates, as ``make`` does, which cannot be observed.
        """
        for name in sorted(trial_files.names_read(local) & archive.files):
            path = self.function.program.path_for(name)
            is_of_this_run = path in RETURNED_PATHS or path in self._jobs.written_by_trials
            if self.comparer.writers.get(path) == self.function.name and not is_of_this_run:
                note = (
                    f"{self.function.name}() uses {name} of an earlier run, but files lose their "
                    "dates on hosts; if it skips outputs that seem up to date, they may be stale, "
                    "so decide that in the main program"
                )
                return [Remark(note)]
        return []

    def _path_of_replaced_names(self, bundle: Bundle) -> Path:
        return Path(self.function.state_directory, "parts", f"replaced-{bundle.digest}")

    def _refusal(self, problem: str) -> ConfigurationError:
        return ConfigurationError(f"nothing was sent to {self.hosts.destination}: {problem}")

    def reload(self, stored: StoredArchive) -> VolunteerArchive | None:
        """Return the archive of an earlier run, unless it is out of date."""
        # The code in an archive of an earlier release returns no messages, nor undeclared files.
        if stored.manifest["needs"].get("returns_any_file") != returns_any_file(self.settings):
            return None
        needs = Needs.from_stored(stored.manifest["needs"], self.function.derived_outputs)
        if (needs.imported_variables is not None) != bool(self.settings.gpus):
            return None
        inputs = self.function.derived_inputs
        if needs.are_hosts_private != self.hosts.are_private:
            return None
        extend(inputs.patterns, needs.input_patterns)
        has_changed = first_change(needs.reads, self.function.program.job_directory, {})
        if has_changed or self._included_files(needs) != needs.included_files:
            return None
        has_large_files = self.store.archives.has_large_files(stored.path.stem)
        if needs.outputs != self._outputs or not has_large_files:
            return None
        # The archive lists the user's files, so that hosts notice when a call looks for one.
        returned = JobPaths(Path(self.function.program.job_directory)).returned_files
        if returned.exists() and returned.stat().st_mtime > stored.path.stat().st_mtime:
            return None
        # Old releases packed the whole environment for a call that started a subprocess.  Such an
        # archive must not be sent again.
        has_whole_environment = Dependency(ReadKind.ENVIRONMENT, ALL_VARIABLES) in needs.reads
        variables = variables_matching(self.settings.send_env)
        if has_whole_environment or variables != needs.named_variables:
            return None
        # The stored archive's pickles include the package settings that its trials found.  Add them
        # here too, or the comparison with the current pickles would fail.
        self.function.definitions.add_package_settings(stored.manifest["package_settings"])
        if self.function.program.compiled_modules.keys() & stored.manifest["modules"].keys():
            if not self.hosts.are_managed:
                return None
            self.function.program.add_compiled_modules()
        # A file that changes during this run is sent again, if the earlier run has sent it.
        self.function.outgoing.request(
            names_in_archive(self.function, needs, stored.path), RequestedBy.CALL
        )
        self.store.guard.check(find_credentials(self.function, needs))
        revision = self.function.definitions.revision
        bundle = load_bundle(self.function, needs, stored.path)
        if bundle is None:
            return None
        with suppress(FileNotFoundError):
            replaced = self._path_of_replaced_names(bundle).read_text("utf-8").splitlines()
            bundle = replace(bundle, notes=tuple(map(_explain_replaced, replaced)))
        return VolunteerArchive(self.function, revision, needs, bundle)

    def prepare_job(self, archive: VolunteerArchive, calls: Sequence[VolunteerCall]) -> PreparedJob:
        """Return the stored archive and the input of a job.  Unlike a trial, it may stop early."""
        job = self._jobs.for_hosts(archive, calls, self.call_time.seconds)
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

    def time_sample(self, calls: Sequence[VolunteerCall]) -> None:
        """Run a sample of *calls* locally, only to measure how long a call takes."""
        self.comparer.run_locally(_sample(calls, len(calls)))

    def _least_needs(self) -> Needs:
        """Return what is known before a call has run."""
        return Needs(
            outputs=self._outputs,
            returns_any_file=returns_any_file(self.settings),
            input_patterns=list(self.function.derived_inputs.patterns),
            imported_variables=[] if self.settings.gpus else None,
            are_hosts_private=self.hosts.are_private,
            home=self._name_of_home(),
            derived=self.function.derived_outputs,
        )

    def _name_of_home(self, paths_used: Iterable[str] = ()) -> str:
        """Return where ``~`` leads on hosts; "" to keep the user's name from public ones."""
        home = home_directory()
        visible = (path for path in paths_used if path != home and not path.startswith(f"{home}/."))
        paths = self.function.program.job_directory, *visible
        is_used = any(Path(path).is_relative_to(home) for path in paths)
        return self.function.program.name_of(home) if is_used or self.hosts.are_private else ""

    def _candidate_needs(
        self, first_call: VolunteerCall, local: Trial, other_calls: Sequence[VolunteerCall]
    ) -> Iterator[Needs]:
        """Yield growing guesses at what the archive must contain.

        The first guess is what the *local* trial was observed to read.  Each further guess adds
        something that the call may have used without being observed.
        """
        needs = self._least_needs()
        reads = trial_files.without_own_outputs(self.function, needs, local)
        use_counts = self.function.encoder.use_counts
        named_files = {
            Dependency(ReadKind.PATH, self.function.program.recorded_name(path)): path
            for path in first_call.files
        }
        # A file that only this call names is sent with the call, not in the archive.
        files_of_this_call = {name for name, path in named_files.items() if use_counts[path] == 1}
        roots = self.function.program.output_roots
        folders = trial_files.directories_written_to(self.function, local)
        named_reads = (path for name, path in named_files.items() if name in reads)
        needs = replace(
            needs,
            reads_outputs=any(needs.is_output(path, roots) for path in named_reads),
            reads={name: state for name, state in reads.items() if name not in files_of_this_call},
            output_folders=sorted(map(self.function.program.name_of, folders)),
            # A program that consumes a file, as gzip does, is not seen to read it.
            sends_named_files=bool(needs.outputs) or not named_files.keys().isdisjoint(reads),
            sends_arguments=ARGUMENTS in reads,
            home=self._name_of_home(trial_files.paths_used(self.function, local)),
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
            yield needs.with_files(dict.fromkeys(opened, "") | needs.paths)

    def _reads_named_file(self, call: VolunteerCall) -> bool:
        names = set(map(self.function.program.recorded_name, call.files))
        return not names.isdisjoint(trial_files.names_read(self.comparer.run_locally([call])))

    def _combined(self, needs: Needs, inherited: Needs) -> Needs:
        """Add to *needs* the *inherited* ones that still exist."""
        path_for = self.function.program.path_for
        reads = {
            read: state
            for read, state in inherited.reads.items()
            if read.kind is ReadKind.ENVIRONMENT
            or (read.kind is ReadKind.PATH and os.path.isfile(path_for(read.name)))
        }
        folders = {name for name in inherited.output_folders if os.path.isdir(path_for(name))}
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

    def _included_files(self, needs: Needs) -> list[str]:
        late = self.function.find_late_files(needs.paths) if self.hosts.are_managed else []
        return [
            *self._included.search_without_cache(),
            *map(self.function.program.recorded_name, map(str, late)),
        ]

    def _pack(self, needs: Needs, shared_values: Mapping[str, bytes]) -> VolunteerArchive:
        """Pack an archive with the current contents of the needed files.

        This also allows volunteers to return instances of the classes that the function uses.
        """
        # The revision counts the functions and classes that calls refer to, and the program's
        # thread may add more during the packing.  Read it first, so that the archive has at least
        # these.
        revision = self.function.definitions.revision
        moment = next_moment()
        included = self._included_files(needs)
        variables = variables_matching(self.settings.send_env)
        reads = [*needs.reads, *(Dependency(ReadKind.PATH, name) for name in included)]
        reads += (Dependency(ReadKind.ENVIRONMENT, name) for name in variables)
        current = {read: state_of(read, self.function.program.job_directory) for read in reads}
        self.store.classes.add_installed(self.function.definitions.classes())
        needs = replace(needs, reads=current, included_files=included, named_variables=variables)
        self.store.guard.check(find_credentials(self.function, needs))
        bundle = pack_bundle(self.function, needs, shared_values, self.hosts.destination)
        return VolunteerArchive(self.function, revision, needs, bundle, checked_at=moment)

    def _notes(self, trials: TrialPair) -> Iterator[str]:
        """Yield the warnings and remarks for the user that follow from the *trials*."""
        name, local, sandboxed = trials
        yield from self.function.late_files.notes
        for pattern in self.settings.send_env:
            if not variables_matching([pattern]):
                yield f"send_env names {pattern}, but no such environment variable is set"
        for record in local.output.records[-1:]:
            yield from (f"calls of {name}() {warning}" for warning in record.warnings)
        lacks_gpu = self.comparer.launcher.lacks_gpu
        if lacks_gpu:
            yield from _explain_trial_without_gpu(self.function, sandboxed)
        if local.was_cut_short or not (sandboxed.output.results or lacks_gpu):
            yield Remark(f"a call of {name}() takes long, so only its beginning was tried here")
        has_messages = any(any(each.printed) or each.logged for each in local.output.records)
        if not self._jobs.returns_messages and (has_messages or self.function.loggers):
            yield Remark(f"what {name}() prints on other computers is shown by: pyboinc output JOB")
        if unsent := sorted(variable for _, variable in self.function.unsent_variables):
            yield (
                f"{shorten_list(unsent)} cannot be sent: each job creates its "
                f"own, and what {name}() changes in it is lost"
            )
        if explanation := explain_shared_object(self.function.unsent_values()):
            yield explanation


def _explain_trial_without_gpu(function: FunctionForVolunteers, trial: Trial) -> Iterator[Remark]:
    name = function.name
    if trial.first_error:
        yield Remark(
            f"{name}() fails here, perhaps for lack of a GPU ({trial.first_error}), and is sent "
            "without a check of its results and files; name those with include and outputs"
        )
    else:
        yield Remark(f"{name}() was tried here without a GPU, so its use of one is not checked")
    sent = [
        each[1]
        for each in function.sent_variables()
        if ".".join(each) not in trial.imported_variables
    ]
    if sent:
        yield Remark(
            f"hosts get this computer's {shorten_list(sent)}, so a device in these is the CPU; "
            f"choose the device, and move models to it, inside {name}()"
        )


def _explain_replaced(name: str) -> str:
    return (
        f"the program has replaced {name}, but hosts get what an import defines, so results may be "
        "wrong; change it outside the `if __name__` block, and then run once with PYBOINC_FRESH=1"
    )


def _sample(calls: Sequence[VolunteerCall], count: int) -> list[VolunteerCall]:
    """Return up to *count* evenly spaced *calls*, starting with the last."""
    count = min(count, len(calls), _MAX_SAMPLE_SIZE)
    return [calls[-1 - len(calls) * step // count] for step in range(count)]
