"""Decides which input files to send to every host, from the files that a few tried calls needed.

For example, two tried calls both read ``grid.txt``, and one each ``in/1.csv`` and ``in/8.csv``.
Private hosts then get these three files, and can request a further match of ``in/[0-9]*.csv``.
Where hosts cannot, the user is asked to name those files with ``include``.

The argument *tried* holds the first call, and then a sample of the others.  Each has run locally,
and in a sandbox that was *supplied* with the files that it missed.
"""

from __future__ import annotations

import glob
import os
import posixpath
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import zip_longest

from pyboinc.executor.call_reads import of_kind
from pyboinc.executor.remote.needs import MAX_BYTES_FOR_EACH_HOST
from pyboinc.executor.remote.observation import Observation, merge
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.job_inputs import JobInputs
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.patterns.file_patterns import with_any_stem, with_any_words
from pyboinc.executor.remote.program.remote_function import RemoteFunction
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.comparison import TriedCalls
from pyboinc.reuse.record import ReadKind
from pyboinc.slave.calls.files.output_patterns import covers
from pyboinc.utils.messages.formatting import shorten_list

_UNOBSERVED = "hosts cannot request these for C code or a subprocess"


def observe_inputs(archive: FunctionArchive, tried: Sequence[TriedCalls]) -> Observation:
    """Return which files the *tried* calls have used, with patterns for those of the others.

    Files missing for the first call are assumed to be common to all calls.  Files missing only for
    later calls are assumed to be per-call inputs, and are generalized into patterns.
    """
    needs = archive.needs
    is_file = _file_predicate(archive.function)
    seen = Observation()
    for calls, comparison in tried:
        for position, (_, missed) in enumerate(zip_longest(calls, comparison.supplied.by_call)):
            read = trial_files.data_files_read(needs, comparison.trials.local, position)
            seen = merge(seen, Observation.of_inputs(read.union(filter(is_file, missed or ()))))
    patterns = merge(needs.known, seen).patterns_for(filter(is_file, _missed_by_others(tried)))
    return replace(seen, input_patterns=set(_widened_where_unobserved(archive, tried, patterns)))


def _missed_by_others(tried: Sequence[TriedCalls]) -> set[str]:
    """Return the files that the sandbox has missed for the calls after the first."""
    return {name for _, comparison in tried[1:] for name in comparison.supplied.names}


def with_common_inputs(archive: FunctionArchive, tried: Sequence[TriedCalls]) -> Requirements:
    """Return the archive's requirements, plus the derived patterns and the common inputs."""
    needs = archive.needs
    program = archive.program
    common = {name for name in tried[0].comparison.supplied.names if not needs.outputs.covers(name)}
    of_others = _missed_by_others(tried)
    if not (needs.rules.grants_requests and needs.size_of(of_others) > MAX_BYTES_FOR_EACH_HOST):
        common |= of_others
    files = set(filter(_file_predicate(archive.function), common))
    # Packing computes the hashes that are left empty here.
    reads = {program.recorded_name(program.path_for(name)): "" for name in sorted(files)}
    requirements = _with_reads_of_outputs(archive, tried[0])
    unobserved = (
        trial_files.unobserved_inputs(archive, calls[0], comparison.trials.local)
        for calls, comparison in tried
    )
    return replace(
        requirements.with_files(reads | requirements.paths),
        output_folders=sorted({*requirements.output_folders, *(common - files)}),
        input_patterns=sorted(needs.known.input_patterns),
        reads_in_c_code=requirements.reads_in_c_code or any(unobserved),
    )


def _widened_where_unobserved(
    archive: FunctionArchive, tried: Sequence[TriedCalls], patterns: Sequence[str]
) -> list[str]:
    """Widen the *patterns* of files read by C code or a subprocess.

    Not every host can report such a file as missing, so it is safer to expect many.  Numbers become
    ``*``, so that ``chr22`` also covers ``chrX``.  Suffixes that differ between calls do too:
    ``train.de`` and ``train.en`` give ``train.*``.
    """
    unobserved = {
        name
        for calls, comparison in tried[1:]
        for name in trial_files.unobserved_inputs(archive, calls[0], comparison.trials.local)
    }
    first_run = tried[0].comparison.trials.local
    read_by_first = trial_files.data_files_read(archive.needs, first_run, position=0)
    first_stems = {posixpath.splitext(name)[0] for name in read_by_first - unobserved}
    stems = {posixpath.splitext(name)[0] for name in unobserved - read_by_first} & first_stems
    widened = [
        with_any_words(pattern) if any(covers(pattern, name) for name in unobserved) else pattern
        for pattern in patterns
    ]
    if patterns:
        widened += [f"{glob.escape(stem)}.*" for stem in sorted(stems)]
    return widened


def _file_predicate(function: RemoteFunction) -> Callable[[str], bool]:
    return lambda name: os.path.isfile(function.program.path_for(name))


def _with_reads_of_outputs(archive: FunctionArchive, first: TriedCalls) -> Requirements:
    """Set ``reads_outputs`` if the first call read a file argument that looks like an output."""
    function = archive.function
    requirements = archive.requirements
    local = first.comparison.trials.local
    read = of_kind(trial_files.without_own_outputs(function, requirements, local), ReadKind.PATH)
    named = (path for path in first.calls[0].files if function.program.recorded_name(path) in read)
    if any(requirements.is_output(path, function.program.output_roots) for path in named):
        return replace(requirements, reads_outputs=True)
    return requirements


def describe_unobserved_inputs(
    archive: FunctionArchive,
    tried: Sequence[TriedCalls],
    requirements: Requirements,
    jobs: JobInputs,
) -> str | None:
    """Return an error text if C code or a subprocess may miss files, and no host would notice.

    *requirements* are the result of :func:`with_common_inputs`.
    """
    needs = archive.needs
    program = archive.program
    if not needs.rules.grants_requests:
        return None  # `public_hosts.py` asks for all that they lack
    unobserved = {
        name
        for calls, comparison in tried[1:]
        for name in trial_files.unobserved_inputs(archive, calls[0], comparison.trials.local)
    }
    patterns = [
        pattern
        for pattern in requirements.input_patterns
        if any(covers(pattern, name) for name in unobserved)
    ]
    unsent = {
        name
        for name, path in needs.select_matches(patterns).sent.items()
        if program.recorded_name(str(path)) not in requirements.paths
        and str(path) not in archive.function.encoder.use_counts
    }
    if unwatched := unsent and unsent - jobs.names_with_placeholders(requirements):
        return _ask_for_include(archive.function, unwatched, patterns)
    return None


def _ask_for_include(function: RemoteFunction, unread: set[str], used: Sequence[str]) -> str:
    """Return a message that lists the *unread* files and suggests an ``include`` setting.

    The suggested patterns are wider than the *used* ones, because the hosts cannot request a
    missing file later.
    """
    program = function.program

    def widened(name: str) -> str:
        if not (glob.has_magic(name) or os.path.isfile(program.path_for(name))):
            return name  # a directory
        directory, file = posixpath.split(name)
        return posixpath.join(directory, with_any_stem(file))

    patterns = sorted({program.name_for_include(widened(name)) for name in used})
    shown = shorten_list(sorted(map(program.display_name, unread)))
    return (
        f"calls of {function.name}() may need {shown}, but {_UNOBSERVED}; give the pool "
        f"include={patterns!r}"
    )
