"""Accumulates what a function's calls need on hosts, and selects the files that may be sent.

Trials and hosts' reports only produce observations, which are immutable.  :meth:`Needs.add` is the
one place where they take effect.  Every data file that is sent to a host goes through
:meth:`Needs.select`.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from pyboinc.executor.remote.observation import Observation, merge
from pyboinc.executor.remote.patterns.derived_outputs import DerivedOutputs
from pyboinc.executor.remote.patterns.file_patterns import find_matches, has_plain_numbers
from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.executor.returned_paths import RETURNED_PATHS
from pyboinc.shipping.analysis.send_policy import (
    TO_PRIVATE_HOSTS,
    RequestedBy,
    SendRules,
    Withheld,
    may_name_a_secret,
    reason_not_to_send,
)
from pyboinc.slave.calls.files.output_patterns import covers, matches_glob

MAX_BYTES_FOR_EACH_HOST = 1_000_000_000
"""The most data that every host gets because other calls have needed it."""

_ESCAPE_PATTERN = re.compile(r"\[([*?[])\]")  # what `glob.escape` makes of a special character


class Selection(NamedTuple):
    """The files to send and the files withheld, keyed by name relative to the job directory."""

    sent: dict[str, Path]
    withheld: dict[str, Withheld]


class Needs:
    """What the calls of *function* need, and the *rules* for sending files to their hosts.

    The methods take absolute paths, or names that are relative to the job directory.
    """

    def __init__(self, function: RemoteFunction, rules: SendRules) -> None:
        self.function = function
        self.program = function.program
        self.rules = rules
        self.shared_paths: Mapping[str, str] = {}
        """The digest of each path prefix that hosts read from a shared disk, without a copy."""
        self._in_arguments = function.encoder.use_counts
        stored = DerivedOutputs.load(function.state_directory, function.version)
        self._known = Observation(outputs=stored)

    @property
    def known(self) -> Observation:
        """All observations so far, except each call's own paths: see ``RemoteCall.extra_paths``."""
        return self._known

    @property
    def outputs(self) -> DerivedOutputs:
        return self._known.outputs

    def add(self, observation: Observation) -> None:
        # Per-call paths are stored on the calls, so that they are freed with them.
        for call, paths in observation.paths_by_call.items():
            call.extra_paths = call.extra_paths.union(paths)
        self._known = merge(self._known, replace(observation, paths_by_call={}))

    def save_outputs(self) -> None:
        self.outputs.save(self.function.state_directory, self.function.version)

    def select(
        self, names: Iterable[str], is_for_trial: bool = False, new_patterns: Iterable[str] = ()
    ) -> Selection:
        """Split the existing files among *names* into sent and withheld ones.

        If the files are for a trial, they stay on this computer, so the lenient rules for private
        hosts apply.  *new_patterns* count as if they were known to predict inputs.
        """
        patterns = {*self._known.input_patterns, *new_patterns}
        # A name like tokens_3.txt suggests a secret, but not if the known inputs are all like it.
        series = [pattern for pattern in patterns if may_name_a_secret(os.path.basename(pattern))]
        rules = TO_PRIVATE_HOSTS if is_for_trial else self.rules

        selection = Selection({}, {})
        for path in filter(os.path.isfile, map(self.program.path_for, names)):
            if path.startswith(tuple(self.shared_paths)) and path not in self._in_arguments:
                continue  # hosts read it from a shared disk
            name = self.program.name_of(path)
            reasons = self._known.file_reasons.get(path, RequestedBy(0))
            if path in self._in_arguments or RETURNED_PATHS.is_from_hosts(path):
                reasons |= RequestedBy.CALL
            if any(self._is_predicted_by(pattern, name) for pattern in series):
                reasons |= RequestedBy.RELATED
            reasons = reasons or RequestedBy.GUESS
            if withheld := reason_not_to_send(name, Path(path), reasons, rules=rules):
                selection.withheld[name] = withheld
            else:
                selection.sent[name] = Path(path)
        return selection

    def select_data(self, names: Iterable[str], is_for_trial: bool = False) -> Selection:
        """Like :meth:`select`, but without the program's modules, which are sent in any case."""
        program = self.program
        relative = map(program.name_of, map(program.path_for, names))
        return self.select((name for name in relative if name not in program.sources), is_for_trial)

    def select_matches(self, patterns: Iterable[str], is_for_trial: bool = False) -> Selection:
        """Like :meth:`select`, for the inputs that derived *patterns* predict."""
        patterns = set(patterns)
        names = {
            name
            for pattern in patterns
            for name in find_matches(self.program.job_directory, [pattern])
            if self._is_predicted_by(pattern, name)
        }
        return self.select(sorted(names), is_for_trial, patterns)

    def inputs_for_every_host(self) -> list[str]:
        """Return the files that calls are known to share, which the derived patterns spell out.

        A wildcard sends nothing, since it also matches files that no call will ever ask for.
        """
        patterns = self._known.input_patterns
        names = {_ESCAPE_PATTERN.sub(r"\1", pattern) for pattern in patterns}
        return list(self.select_matches(patterns & {*map(glob.escape, names)}).sent)

    def may_be_input(self, name: str) -> bool:
        """Whether a derived pattern lets a host have the file *name* on request."""
        is_covered = any(covers(pattern, name) for pattern in self._known.input_patterns)
        return is_covered and bool(self.select([name]).sent)

    def size_of(self, names: Iterable[str]) -> int:
        paths = map(self.program.path_for, names)
        return sum(map(os.path.getsize, filter(os.path.isfile, paths)))

    def _is_predicted_by(self, pattern: str, name: str) -> bool:
        """Whether *name* matches the input *pattern* closely, and is not one of the outputs."""
        is_match = matches_glob(pattern, name) and has_plain_numbers(pattern, name)
        return is_match and not self.outputs.covers(name)
