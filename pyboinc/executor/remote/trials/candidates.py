"""Proposes what a function's archive must contain, from a local run of its first call.

Each proposal is a set of *requirements*: the files, variables and arguments to pack.  The caller
tests one after another in a sandbox, until the call gives the same result there.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace

from pyboinc.executor.call_reads import ARGUMENTS, Dependency
from pyboinc.executor.inherited_files import list_open_files
from pyboinc.executor.remote.function_context import FunctionContext
from pyboinc.executor.remote.packing.requirements import Requirements
from pyboinc.executor.remote.program.remote_function import RemoteCall, RemoteFunction
from pyboinc.executor.remote.trials import trial_files
from pyboinc.executor.remote.trials.launcher import Trial
from pyboinc.master.caller import program_arguments
from pyboinc.reuse.record import ReadKind
from pyboinc.reuse.recorder import may_be_data

_INHERITED_KINDS = ReadKind.ENVIRONMENT, ReadKind.INHERITED_VARIABLE, ReadKind.ARGUMENTS


def candidate_requirements(
    context: FunctionContext, call: RemoteCall, local: Trial
) -> Iterator[Requirements]:
    """Yield growing guesses at what the archive must contain.

    The first guess is what the *local* run of *call* was observed to read.  Each further guess adds
    something that the call may have used without being observed.
    """
    function = context.function
    requirements = _observed_requirements(context, call, local)
    yield requirements
    if call.files and not requirements.sends_named_files:  # a C library may have read them
        requirements = replace(requirements, sends_named_files=True)
        yield requirements
    # An argument may name a file that looks like an output, although the call reads it.
    roots = function.program.output_roots
    if not all(requirements.sends_named_file(path, roots) for path in call.files):
        requirements = replace(requirements, reads_outputs=True)
        yield requirements
    # A host imports the script, which may define other functions or classes if it does not get the
    # same command line.
    if program_arguments() and not requirements.sends_arguments:
        requirements = replace(requirements, sends_arguments=True)
        yield requirements
    # A variable that cannot be pickled, such as a database connection, is created again on the
    # host.  The file that it has open must then exist there.
    if function.unsent_variables and (opened := _open_files(function)):
        # Packing computes the hashes that are left empty here.
        yield requirements.with_files(dict.fromkeys(opened, "") | requirements.paths)


def _observed_requirements(
    context: FunctionContext, call: RemoteCall, local: Trial
) -> Requirements:
    function = context.function
    program = function.program
    requirements = context.minimal_requirements()
    reads = trial_files.without_own_outputs(function, requirements, local)

    arguments_read = []
    for path in call.files:
        dependency = Dependency(ReadKind.PATH, program.recorded_name(path))
        if dependency in reads:
            arguments_read.append(path)
            if function.encoder.use_counts[path] == 1:  # it goes with this call, not in the archive
                del reads[dependency]

    directories = trial_files.directories_written_to(function, local)
    roots = program.output_roots
    return replace(
        requirements,
        reads=reads,
        reads_outputs=any(requirements.is_output(path, roots) for path in arguments_read),
        output_folders=sorted(map(program.name_of, directories)),
        # A program that consumes a file, as gzip does, is not seen to read it.
        sends_named_files=bool(requirements.outputs or arguments_read),
        sends_arguments=ARGUMENTS in reads,
        home=context.name_of_home(trial_files.paths_used(function, local)),
    )


def _open_files(function: RemoteFunction) -> list[str]:
    paths = {file.path for file in list_open_files(os.O_RDONLY, os.O_RDWR)}
    return sorted(map(function.program.recorded_name, filter(may_be_data, paths)))


def with_inherited(
    function: RemoteFunction, requirements: Requirements, inherited: Requirements
) -> Requirements:
    """Return *requirements* plus those of an earlier archive, *inherited*, that still apply."""
    path_for = function.program.path_for
    reads = {
        read: state
        for read, state in inherited.reads.items()
        if read.kind in _INHERITED_KINDS
        or (read.kind is ReadKind.PATH and os.path.isfile(path_for(read.name)))
    }
    directories = {name for name in inherited.output_folders if os.path.isdir(path_for(name))}
    shares_home = requirements.shares_home or inherited.shares_home
    return replace(
        requirements,
        reads=reads | requirements.reads,
        output_folders=sorted(directories.union(requirements.output_folders)),
        sends_named_files=requirements.sends_named_files or inherited.sends_named_files,
        sends_arguments=requirements.sends_arguments or inherited.sends_arguments,
        reads_outputs=requirements.reads_outputs or inherited.reads_outputs,
        reads_in_c_code=inherited.reads_in_c_code,
        home="" if shares_home else requirements.home or inherited.home,
        shares_home=shares_home,
    )
