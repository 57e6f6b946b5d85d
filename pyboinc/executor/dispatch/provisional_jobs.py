"""Checks whether a job that was sent during its function's trial had all that it needed.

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
    """Return what *job* lacks, compared with a job for its *calls* from the *tested* archive.

    Each item is a phrase for a message, such as "grid.txt", "$SEED" or "to return *.png".
    """
    wanted = attachments_in(jobs.for_hosts(tested, calls, seconds_per_call=None).input)
    missing = _contents(tested.needs, tested.packed.digest, wanted)
    missing -= _contents(tested.needs, job.archive, job.attachments)
    missing |= _missing_directories(tested, calls, job)
    # `only` has the patterns of the files to return.  Without it, the job returns every file.
    if job.options.only is None:
        return missing | {f"to leave {name} on hosts" for name in tested.needs.outputs.varying}
    patterns = set(JobOptions.of(wanted).only or ()).difference(job.options.only)
    return missing | {f"to return {pattern}" for pattern in patterns}


def _contents(needs: Needs, archive: str, attachments: Mapping[str, bytes]) -> set[str]:
    """Return a phrase for each item in a job that a trial may have added."""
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
    """Return the directories that the *calls* expect to exist, but that *job* did not create."""
    program = tested.program
    wanted = filter(os.path.isdir, map(program.path_for, tested.names_sent(calls)))
    sent = *job.requirements.output_folders, *attached_directories(job.attachments)
    paths = map(program.path_for, (*sent, *program.sources))
    on_host = with_directories([program.working_directory, *paths])
    return {f"{program.display_name(path)}/" for path in wanted if path not in on_host}
