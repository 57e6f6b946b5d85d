"""Finds the absolute paths that a call uses, and that hosts do not get.

A sandbox first runs with a *host's view*: the kernel hides the user's unsent files.  Hosts may
share the user's disk, though, so calls that fail in that view are retried without it.  Python code
may then read the user's paths, but never write there: on a host with another directory of the same
name, that result would be lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from pyboinc.errors import ConfigurationError
from pyboinc.executor.named_directories import own_directories_of
from pyboinc.executor.remote.observation import Observation
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.shared_paths import digest_of_stamps
from pyboinc.executor.remote.trials.causes import blocked_paths
from pyboinc.executor.remote.trials.comparison import CallComparer, CallComparison
from pyboinc.executor.remote.trials.launcher import Trial
from pyboinc.slave.calls.observers.shared_directories import PATH_ADVICE
from pyboinc.slave.files_left import is_hidden
from pyboinc.utils.messages.formatting import Alert, Detail, printable_line, shorten_list
from pyboinc.worker.host_view import suspects_in, visible_part

Attempt = Callable[[], tuple[FunctionArchive, CallComparison]]
"""Runs calls in the sandbox, and returns the archive that it had and the comparison's outcome."""


@dataclass
class UnsentPaths:
    """Runs the comparisons of one trial, and collects ``notes`` about unsent paths."""

    comparer: CallComparer
    notes: list[str] = field(default_factory=list, init=False)
    _has_failed: bool = field(default=False, init=False)  # with a host's view

    def compare(
        self, calls: Sequence[RemoteCall], attempt: Attempt
    ) -> tuple[FunctionArchive, CallComparison]:
        """Run *attempt* with a host's view; if *calls* fail there, repeat it without."""
        # A simulation has a check of its own for this.
        if self._has_failed or self.comparer.context.hosts.are_simulated:
            return attempt()
        try:
            with self._hosts_view():
                archive, comparison = attempt()
            if not (comparison.problem and comparison.trials.remote.had_hosts_view):
                return archive, comparison
            evidence = [comparison.problem, *_messages_of(comparison.trials.remote)]
        except ConfigurationError as error:  # the whole job has failed, as in the initializer
            evidence = [str(error)]

        self._has_failed = True
        archive, comparison = attempt()
        # The paths in commands are listed and checked in any case.
        if not (comparison.problem or own_directories_of(comparison.trials.remote.command_paths)):
            self._explain(archive, comparison.trials.local, calls, evidence)
        return archive, comparison

    def retry_with_shared_disk(
        self, archive: FunctionArchive, comparison: CallComparison, attempt: Attempt
    ) -> tuple[FunctionArchive, CallComparison]:
        """Retry with read access to the blocked paths; if that helps, require them of hosts.

        This rules out all hosts without the user's disk, so it is a trial's last resort.
        """
        needs = self.comparer.needs
        confirmed = needs.shared_paths
        last_archive, last = archive, comparison
        try:
            while last.problem:
                blocked = blocked_paths(archive.function, last.trials)
                if blocked <= needs.shared_paths.keys():
                    return archive, comparison
                digests = {path: digest_of_stamps(path) for path in blocked}
                self._share({**needs.shared_paths, **digests})
                last_archive, last = attempt()
            added = sorted(needs.shared_paths.keys() - confirmed.keys())
            confirmed = needs.shared_paths
        finally:
            self._share(confirmed)  # undoes the sharing unless the calls have passed
        if added and not self.comparer.context.hosts.are_simulated:
            self.notes.append(_uses_paths(archive.function.name, added))
            required = DerivedOutputs(required_paths=self.comparer.launcher.readable_paths)
            needs.add(Observation(outputs=required))
        return last_archive, last

    def _share(self, paths: Mapping[str, str]) -> None:
        """Let sandboxes and hosts read these *paths*, each of which has a digest of its files."""
        self.comparer.needs.shared_paths = paths
        self.comparer.launcher.readable_paths = set(filter(None, map(visible_part, paths)))

    @contextmanager
    def _hosts_view(self, visible: Sequence[str] = ()) -> Iterator[None]:
        """Hide the user's files, except the *visible* ones, from the sandboxes in the block."""
        launcher = self.comparer.launcher
        launcher.visible_paths = visible
        try:
            yield
        finally:
            launcher.visible_paths = None

    def _explain(
        self, archive: FunctionArchive, local: Trial, calls: Sequence[RemoteCall], texts: list[str]
    ) -> None:
        """Find out which hidden paths the calls need, and add a note about them.

        The suspects are the paths in the failed run's *texts*, and then those in the source code.
        """
        function = archive.function
        sources = function.program.sources.values()
        spelled_out = suspects_in(source.decode(errors="replace") for source in sources)
        for suspects in filter(None, [suspects_in(texts), spelled_out]):
            if self._passes_with(sorted(set(suspects.values())), archive, local, calls):
                self.notes.append(_uses_paths(function.name, list(suspects)))
                self.comparer.unsent_directories |= own_directories_of(suspects.values())
                if not archive.requirements.starts_program:  # a host's own copy may have its data
                    self._require(set(suspects.values()), set(spelled_out.values()))
                return
        self.notes.append(
            Detail(f"{function.name}() may use a file that is not sent, but no trial shows which")
        )

    def _passes_with(
        self,
        visible: list[str],
        archive: FunctionArchive,
        local: Trial,
        calls: Sequence[RemoteCall],
    ) -> bool:
        with suppress(ConfigurationError), self._hosts_view(visible):
            return not self.comparer.compare(archive, local, calls).problem
        return False

    def _require(self, paths: set[str], spelled_out: set[str]) -> None:
        """Make hosts check for a path, if the trials have shown that exactly this one is needed."""
        if len(paths) == 1 and paths <= spelled_out and not is_hidden(min(paths)):
            self.comparer.needs.add(Observation(outputs=DerivedOutputs(required_paths=paths)))


def _messages_of(sandbox: Trial) -> Iterator[str]:
    yield sandbox.stderr
    for report in sandbox.output.reports.values():
        yield report.stderr
        yield report.stdout
        yield from (str(record.get("msg")) for record in report.records)
    yield from (str(error.__cause__) for error in sandbox.output.exceptions.values())


def _uses_paths(function: str, paths: Sequence[str]) -> Alert:
    noun = "path" if len(paths) == 1 else "paths"
    text = (
        f"{function}() uses the {noun} {shorten_list(paths)}, which hosts have only if they share "
        f"your disk; otherwise {PATH_ADVICE}"
    )
    return Alert(printable_line(text))
