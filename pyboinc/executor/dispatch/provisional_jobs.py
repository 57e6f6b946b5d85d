"""Compares a job that hosts have started during its function's trial with what it would get now.

For example, the trial finds after a minute that calls also read ``grid.txt``.  The jobs that were
sent before lack that file, so they are rejected, and their calls are sent again.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from pyboinc.executor.cache.stored_jobs import attachments_in, digests_of_files, read_archive
from pyboinc.executor.remote.needs import Needs
from pyboinc.executor.remote.packing.function_archive import FunctionArchive
from pyboinc.executor.remote.packing.job_inputs import JobInputs
from pyboinc.executor.remote.program.remote_function import RemoteCall
from pyboinc.executor.remote.results.sent_jobs import SentJob
from pyboinc.jobs.jobdir.paths import ARCHIVES_DIRECTORY
from pyboinc.shipping.analysis.missed_files import with_directories
from pyboinc.slave.calls.files.call_files import attached_directories
from pyboinc.slave.calls.job_options import JobOptions


def find_missing(
    jobs: JobInputs, tested: FunctionArchive, job: SentJob, calls: Sequence[RemoteCall]
) -> set[str]:
    """Name all that the *calls* of *job* would get in addition with the *tested* archive."""
    wanted = attachments_in(jobs.for_hosts(tested, calls, None).input)
    missing = _contents(tested.needs, tested.packed.digest, wanted)
    missing -= _contents(tested.needs, job.archive, job.attachments)
    missing |= _missing_directories(tested, calls, job)
    if job.options.only is None:
        return missing | {f"to leave {each} on hosts" for each in tested.needs.outputs.varying}
    patterns = set(JobOptions.of(wanted).only or ()).difference(job.options.only)
    return missing | {f"to return {pattern}" for pattern in patterns}


def _contents(needs: Needs, archive: str, attachments: Mapping[str, bytes]) -> set[str]:
    """Name each thing in a job that a trial may have added, in the words of a message."""
    path = Path(needs.function.state_directory, ARCHIVES_DIRECTORY, f"{archive}.zip")
    manifest = read_archive(path).manifest
    options = JobOptions.of(attachments)
    name_of = needs.program.display_name
    files = *manifest["data_files"], *digests_of_files(attachments, needs.program.job_directory)
    contents = {
        *map(name_of, files),
        *manifest["modules"],
        *manifest["result_classes"],
        *(f"${name}" for name in manifest["environment"]),
        *(".".join(name) for name in manifest["package_settings"]),
        *(f"its own {name}" for name in manifest["imported_variables"] or ()),
        *options.shared_directories,
        *options.shared_paths,
    }
    appended = options.headers.keys() & needs.outputs.appended_unobserved
    contents |= {f"to append to {name_of(name)}" for name in appended}
    if manifest["arguments"]:
        contents.add("the command line")
    if manifest["needs"]["home"]:
        contents.add("~")
    return contents


def _missing_directories(
    tested: FunctionArchive, calls: Sequence[RemoteCall], job: SentJob
) -> set[str]:
    program = tested.program
    wanted = filter(os.path.isdir, map(program.path_for, tested.names_sent(calls)))
    had = *job.requirements.output_folders, *attached_directories(job.attachments), *program.sources
    on_host = with_directories([program.working_directory, *map(program.path_for, had)])
    return {f"{program.display_name(path)}/" for path in wanted if path not in on_host}
