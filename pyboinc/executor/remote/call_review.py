"""Decides what becomes of a call that has come back from a host.

Nothing here runs a call.  The first row that applies gives the :class:`CallVerdict`:

=====================================================================  =========
The call                                                               Verdict
=====================================================================  =========
has appended to a file, and another call may show that it is shared    hold
has missed a file or a variable that its host may get                  resend
has succeeded without a program that takes no input                    follow up
has missed a program that this computer has                            resend
has run before its function's trial has ended                          hold
has started a program, but has left none of its usual files            an error
needs a file or a pattern that only a run on this computer can show    follow up
any other                                                              accept
=====================================================================  =========
"""

from __future__ import annotations

import glob
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import cached_property

from pyboinc.analysis.missed_files import with_directories
from pyboinc.errors import SlaveError
from pyboinc.executor.job_output import JobOutput
from pyboinc.executor.remote import notes
from pyboinc.executor.remote.file_requests import FileRequests
from pyboinc.executor.remote.function_programs import (
    FunctionPrograms,
    ProgramNeed,
    programs_of,
)
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.program.remote_function import (
    RemoteCall,
    RemoteFunction,
)
from pyboinc.executor.remote.results.host_reports import HostReports
from pyboinc.executor.remote.results.placement_policy import reason_to_need_pattern
from pyboinc.executor.remote.shared_appends import SharedAppends
from pyboinc.executor.remote.variable_requests import VariableRequests
from pyboinc.executor.remote.work_directories import name_below
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.messages.shell_errors import not_found_by_shell
from pyboinc.reuse.os_hooks import variable_names
from pyboinc.slave.call_format import BEGUN
from pyboinc.slave.calls.call_report import CallReport
from pyboinc.slave.calls.output_patterns import matches_outputs
from pyboinc.slave.files_left import may_be_result

_MAX_NAMES = 200  # of one call; each costs a search


class CallVerdict(Enum):
    ACCEPT = auto()
    RESEND = auto()
    HOLD = auto()
    FOLLOW_UP = auto()


@dataclass
class ReturnedCall:
    """The *call* at *position* in the *output* of a job that was sent with *requirements*."""

    call: RemoteCall
    requirements: Requirements
    output: JobOutput
    position: int

    @property
    def report(self) -> CallReport:
        return self.output.report(self.position)

    @property
    def error(self) -> BaseException | None:
        return self.output.exceptions.get(self.position)

    @cached_property
    def files(self) -> dict[str, bytes]:
        returned = self.output.returned_files.get(self.position, ())
        return {name: content for _, name, content in returned}

    @cached_property
    def programs_not_found(self) -> set[str]:
        names = set(self.report.not_found[:_MAX_NAMES])
        if self.requirements.starts_program or self.report.programs:
            stderr = self.report.stderr.encode(errors="replace")
            names |= not_found_by_shell([stderr, *self.files.values()]) - {*self.report.absent}
        return names

    @property
    def has_file_error(self) -> bool:
        """C code does not tell which file it has missed, but its library raises an OSError."""
        return type(self.error) in (FileNotFoundError, OSError)

    @property
    def has_written_nothing(self) -> bool:
        return not (self.files or self.report.optional or self.error)


@dataclass
class CallReview:
    """Reviews the calls of *function*.  *outputs* is that setting, and *warn* shows a message."""

    function: RemoteFunction
    requests: FileRequests
    reports: HostReports
    programs: FunctionPrograms
    variables: VariableRequests
    outputs: Sequence[str]
    warn: Callable[[str], None]
    shared_appends: SharedAppends = field(default_factory=SharedAppends, init=False)
    _announced_programs: set[str] = field(default_factory=set, init=False)

    def decide(self, returned: ReturnedCall, awaits_trial: bool) -> CallVerdict:
        """Return the verdict; raise ``SlaveError`` if the call's host lacks a program."""
        unclear_files = list(self._begun_without_users_copy(returned))
        if unclear_files and (awaits_trial or self.shared_appends.start_waiting(returned.call)):
            return CallVerdict.HOLD
        if self.grant_missed_files(returned) | self.grant_missed_variables(returned):
            return CallVerdict.RESEND
        if self.programs_in_doubt(returned):
            return CallVerdict.FOLLOW_UP
        if self.require_missed_programs(returned):
            return CallVerdict.RESEND
        if awaits_trial:
            return CallVerdict.HOLD
        if returned.error is None:
            self._check_for_output(returned)
        needs_follow_up = (
            self.may_lack_file(returned)
            or self.needs_pattern(returned)
            or self.lacks_expected_files(returned)
        )
        return CallVerdict.FOLLOW_UP if needs_follow_up else CallVerdict.ACCEPT

    def warn_of_doubts(self, returned: ReturnedCall, archive: str) -> None:
        """Say what is uncertain about an accepted call, whose job has used *archive*."""
        report = returned.report
        doubts = {}
        if names := self._named_by_host(returned):
            doubts["lacked"] = notes.refused_request(self.function, names)
        elif directories := self._unsent_directories(returned):
            doubts["lacked"] = notes.unsent_directories(self.function, directories)
        if report.programs and not returned.requirements.starts_program:
            doubts["unobserved"] = notes.unobserved_program(report.programs[0])
        if report.programs and _has_left_nothing(returned):
            doubts["missing"] = notes.no_result(report.programs[0])
        if report.unset and (variables := set(variable_names()).intersection(report.unset)):
            doubts["unset"] = notes.unset_variables(sorted(variables))
        if programs := self._absent_programs(returned):
            doubts["programs"] = notes.absent_programs(programs)
        for warning in self.reports.store(archive, doubts):
            self.warn(warning)

    def _unsent_directories(self, returned: ReturnedCall) -> list[str]:
        """Return those in the call's commands that have files here, but had none on its host."""
        program = self.function.program
        sent = filter(os.path.isfile, map(program.path_for, returned.requirements.paths))
        named = [*filter(os.path.isdir, map(program.path_for, returned.report.missed[:_MAX_NAMES]))]
        if not named:
            return []
        used = with_directories(
            [*sent, *map(program.path_for, [*returned.files, *program.sources])]
        )

        def is_input(entry: os.DirEntry[str]) -> bool:
            return (
                os.path.isfile(entry)
                and self.requests.writers.get(entry.path) != self.function.name
            )

        walk = self.requests.directories.walk
        return [path for path in named if path not in used and any(map(is_input, walk([path])))]

    # Programs.

    def programs_in_doubt(self, returned: ReturnedCall) -> set[str]:
        """Return the missed programs that the call may have started only to log their answer."""
        if returned.error or returned.requirements.is_trial_incomplete:
            return set()
        names = returned.programs_not_found.intersection(
            programs_of(returned.report.failed_queries)
        )
        return set(filter(self.programs.is_undecided, names))

    def require_missed_programs(self, returned: ReturnedCall, is_news: bool = True) -> bool:
        """Make later jobs check for the programs that the call lacked; return if there are any."""
        absent = returned.report.absent[:_MAX_NAMES]
        not_found = returned.programs_not_found
        if returned.error is None:
            not_found = not_found - self.programs.dispensable(returned.report.failed_queries)
        if absent and (self.lacks_expected_files(returned) or _has_left_nothing(returned)):
            not_found = not_found.union(absent)  # the call has not coped without them
        missed = self.programs.needed_among(not_found, absent)
        if not missed:
            return False
        unchecked = missed.difference(returned.requirements.needed_programs().required)
        if not unchecked:  # sending it again would not help
            return False
        if is_news and (new := sorted(unchecked - self._announced_programs)):
            self._announced_programs.update(new)
            self.warn(notes.missed_programs(self.function.name, new))
        self.programs.update(dict.fromkeys(unchecked, ProgramNeed.REQUIRED))
        return True

    def _absent_programs(self, returned: ReturnedCall) -> list[str]:
        names = {*returned.programs_not_found, *returned.report.absent[:_MAX_NAMES]}
        names -= self.programs.optional
        if self.programs.missing_here:  # any of them may belong to a declared package
            return sorted(names)
        return sorted(filter(self.programs.is_installed_here, names))

    # Inputs.

    def grant_missed_variables(self, returned: ReturnedCall, is_news: bool = True) -> bool:
        """Give later jobs the missed variables that hosts may get; return if there are any."""
        known = set(self.variables.granted)
        names = self.variables.grant(returned.report.missing_variables[:1], returned.requirements)
        if is_news and not known.issuperset(names):
            self.warn(notes.granted_variable(self.function.name, names[0]))
        return bool(names)

    def grant_missed_files(self, returned: ReturnedCall) -> bool:
        """Give the call the missed files that its host may get; return whether there are any."""
        patterns = returned.report.looked_for[:_MAX_NAMES]
        exact = [pattern for pattern in patterns if not glob.has_magic(pattern)]
        names = [
            *self._begun_without_users_copy(returned),
            *self._named_by_host(returned),
            *self._unsent_matches(returned, exact),
        ]
        listed = self._unsent_matches(returned, list(filter(glob.has_magic, patterns)))
        # A search matches files that the call may never open.  If a trial can show whether they
        # matter, they are not sent on a guess.
        if not returned.requirements.is_trial_incomplete or self.requests.are_too_many(listed):
            listed = list(filter(self.function.derived_inputs.allows_request, listed))
        return self.requests.grant(returned.call, [*names, *listed], returned.has_file_error)

    def _begun_without_users_copy(self, returned: ReturnedCall) -> Iterator[str]:
        """Yield the user's files that the call may have meant either to continue or to replace."""
        requirements = returned.requirements
        if not (requirements.is_trial_incomplete and requirements.are_hosts_private):
            return
        derived = self.function.derived_outputs
        for kind, name, _ in returned.output.returned_files.get(returned.position, ()):
            if kind != BEGUN or derived.is_appended(name) or derived.is_rewritten(name):
                continue
            path = self.function.program.path_for(name)
            self.shared_appends.record(returned.call, path)
            is_shared = path in self.shared_appends
            if not is_shared and os.path.isfile(path) and not self._was_sent(returned, path):
                yield name

    def _was_sent(self, returned: ReturnedCall, path: str) -> bool:
        name = self.function.program.recorded_name(path)
        return path in returned.call.extra_paths or name in returned.requirements.paths

    def _named_by_host(self, returned: ReturnedCall) -> list[str]:
        """Return the user's files that the call has stopped for, or has named in a command."""
        program = self.function.program
        call = returned.call

        def is_unsent_input(path: str) -> bool:
            if self._was_sent(returned, path):
                return False
            if path in RETURNED_PATHS:
                return RETURNED_PATHS.is_among_first(call.returned_before, path)
            return bool(returned.error) or not self.requests.is_old_output(
                path, returned.requirements
            )

        paths = filter(os.path.isfile, map(program.path_for, returned.report.missed[:_MAX_NAMES]))
        return [program.name_of(path) for path in paths if is_unsent_input(path)]

    def _unsent_matches(self, returned: ReturnedCall, patterns: list[str]) -> list[str]:
        return self.reports.find_missed_files(
            returned.requirements,
            [returned.call],
            patterns,
            returned=set(map(self.function.program.path_for, returned.files)),
            has_failed=returned.error is not None,
        )

    def may_lack_file(self, returned: ReturnedCall) -> bool:
        """Whether the call may have lacked a file that a run on this computer would reveal."""
        if returned.has_file_error or self._named_by_host(returned):
            return True
        outgoing = self.function.outgoing
        missed = self._unsent_matches(returned, [*returned.report.looked_for[:_MAX_NAMES]])
        return bool(missed if outgoing.are_hosts_private else outgoing.select(missed).sent)

    # Outputs.

    def needs_pattern(self, returned: ReturnedCall) -> bool:
        """Whether a run on this computer is needed to account for one of the call's files."""
        requirements = returned.requirements
        if not requirements.returns_any_file:
            return False
        derived = self.function.derived_outputs
        uncovered = [
            name
            for name in returned.files
            if not (
                requirements.derived.covers(name) or derived.covers(name) or name in derived.skipped
            )
            and not self._is_declared(name)
        ]
        if not requirements.are_hosts_private:
            return bool(uncovered)
        if (
            requirements.is_trial_incomplete
        ):  # the run would be interrupted before it shows anything
            return False
        # A program with unusual outputs may have unusual inputs too, which it misses unobserved.
        return any(
            requirements.starts_program or not self._is_placeable(name) for name in uncovered
        )

    def _is_declared(self, name: str) -> bool:
        program = self.function.program
        return matches_outputs(program.path_for(name), program.output_roots, self.outputs)

    def _is_placeable(self, name: str) -> bool:
        """An installation is not considered: no host's file should prompt a pattern for one."""
        path = self.function.program.path_for(name)
        return not reason_to_need_pattern(name_below(self.requests.directories.for_outputs(), path))

    def lacks_expected_files(self, returned: ReturnedCall) -> bool:
        """Whether the call has written nothing, unlike the calls that ran to their end here."""
        return not returned.requirements.is_trial_incomplete and bool(
            self._expected_files(returned)
        )

    def _expected_files(self, returned: ReturnedCall) -> list[str]:
        """A subprocess that lacks its program or its input often just writes nothing."""
        requirements = returned.requirements
        derived = self.function.derived_outputs
        expects_files = (
            requirements.returns_any_file and requirements.starts_program and not derived.varying
        )
        return derived.patterns if expects_files and returned.has_written_nothing else []

    def _check_for_output(self, returned: ReturnedCall) -> None:
        expected = list(filter(may_be_result, self._expected_files(returned)))
        if expected and returned.report.programs and _has_left_nothing(returned):
            raise SlaveError(notes.nothing_written(self.function, expected[0]))


def _has_left_nothing(returned: ReturnedCall) -> bool:
    result = returned.output.results[returned.position]
    return result is None and returned.has_written_nothing and not returned.report.stdout
