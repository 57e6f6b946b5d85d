"""Defines the options with which the submitting program tells a job what to observe and return.

The options are sent in the job's input, not in its signed archive, so the program can change them
without a new signature.  They only say what a job is to return.  The program checks all of that
again when it arrives.
"""

from __future__ import annotations

import json
from typing import Mapping, NamedTuple, Sequence

_ATTACHMENT = "options"


class JobOptions(NamedTuple):
    """The options of one job.  Names and patterns are relative to the job directory."""

    #: whether calls return whatever they write, because the setting ``outputs`` is not given
    returns_any_file: bool = False
    #: if given, only files with these patterns are returned; a quorum needs files that never vary
    only: Sequence[str] | None = None
    #: the names of scratch files, which are never returned
    skipped: Sequence[str] = ()
    #: whether calls start programs, so that the files must be scanned after each call
    starts_program: bool = False
    #: for each file that all calls append to, the text with which the host's copy begins
    headers: Mapping[str, str] = {}
    #: the files in the job's input that are executable
    executable: Sequence[str] = ()
    #: whether calls report what they print, log and search for; a quorum could not agree on that
    reports: bool = False
    #: the program's logging configuration, as ``log_records.describe_loggers`` returns it
    loggers: Mapping[str, Sequence[int]] = {}
    #: absolute paths that commands get untranslated, and that a host must therefore have
    shared_directories: Sequence[str] = ()
    #: absolute paths without which a call cannot begin, because it opens them where they are
    required_paths: Sequence[str] = ()
    #: the state of each required path that Python code reads; a change outdates the job's results
    shared_paths: Mapping[str, str] = {}
    #: the directories in which a private host's files are accepted without a pattern
    work_directories: Sequence[str] = ()
    #: the files in the job's input that may be an earlier run's outputs, rather than inputs
    possible_outputs: Sequence[str] = ()
    #: whether a call stops as soon as it misses a file that it can get
    stops_at_miss: bool = False
    #: patterns for the files that a trial has written; a call is not stopped for missing one
    known_outputs: Sequence[str] = ()
    #: whether no trial has seen such calls to their end, so that the host must observe more
    is_trial_incomplete: bool = False
    #: the programs that a successful call may lack without being sent again
    optional_programs: Sequence[str] = ()
    #: the positions of the calls that report their duration, because they were slow in a trial
    timed: Sequence[int] = ()
    #: whether several hosts run the job, and must return the same output
    has_quorum: bool = False
    #: whether the job is a trial, in a sandbox on the user's computer
    is_trial: bool = False
    #: patterns for unsent files that calls are likely to miss unnoticed without placeholders
    must_watch: Sequence[str] = ()

    def as_attachments(self) -> dict[str, bytes]:
        """Encode the options that differ from their defaults, for a job's input."""
        defaults = self._field_defaults
        changed = {name: value for name, value in self._asdict().items() if value != defaults[name]}
        return {_ATTACHMENT: json.dumps(changed, sort_keys=True).encode()} if changed else {}

    @classmethod
    def of(cls, attachments: Mapping[str, bytes]) -> JobOptions:
        return cls(**json.loads(attachments.get(_ATTACHMENT, b"{}")))
