"""Defines what the submitting program tells a job about its calls' files and messages.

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
    #: if given, the patterns to which that is limited; a quorum needs files that never vary
    only: Sequence[str] | None = None
    #: the names of files that stay on the host all the same
    skipped: Sequence[str] = ()
    #: whether calls start programs, whose writes only a search after each call can attribute
    starts_program: bool = False
    #: for each file that all calls append to, the text with which the host's copy begins
    headers: Mapping[str, str] = {}
    #: the executable ones among the files in the job's input
    executable: Sequence[str] = ()
    #: whether calls report what they print, log and search for; that too may vary
    reports: bool = False
    #: the program's logging configuration, as ``log_records.describe_loggers`` returns it
    loggers: Mapping[str, Sequence[int]] = {}
    #: absolute paths that commands get untranslated, and that a host must therefore have
    shared_directories: Sequence[str] = ()
    #: absolute paths without which a call cannot begin, because it opens them where they are
    required_paths: Sequence[str] = ()
    #: the state of those that its Python code reads; a change there outdates the job's results
    shared_paths: Mapping[str, str] = {}
    #: for a private host, the directories in which its files need no pattern
    work_directories: Sequence[str] = ()
    #: the files in the job's input that may be an earlier run's outputs, rather than inputs
    possible_outputs: Sequence[str] = ()
    #: whether a call stops as soon as it misses a file that it can get
    stops_at_miss: bool = False
    #: patterns for the files that the tried calls have written, for which it does not stop
    known_outputs: Sequence[str] = ()
    #: whether no trial has seen such calls to their end, so that the host must observe more
    is_trial_incomplete: bool = False
    #: the programs without which a call that succeeds is taken to be right
    optional_programs: Sequence[str] = ()
    #: the positions of the calls that report their duration, because they were slow in a trial
    timed: Sequence[int] = ()
    has_quorum: bool = False
    is_trial: bool = False

    def as_attachments(self) -> dict[str, bytes]:
        defaults = self._field_defaults
        changed = {name: value for name, value in self._asdict().items() if value != defaults[name]}
        return {_ATTACHMENT: json.dumps(changed, sort_keys=True).encode()} if changed else {}

    @classmethod
    def of(cls, attachments: Mapping[str, bytes]) -> JobOptions:
        return cls(**json.loads(attachments.get(_ATTACHMENT, b"{}")))
