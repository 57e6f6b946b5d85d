"""Prepares the directory in which a host runs a job, for the recorder and the tests alike.

    python slots.py JOB_DIRECTORY PRIVATE_KEY SLOT

The Python that runs it decides which version of PyBOINC reads the job and signs its archive.
"""

from __future__ import annotations

import shutil
import sys
from contextlib import closing
from pathlib import Path

from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.shipping.archive import signing


def fill_slot(job_directory: Path, private_key: Path, slot: Path) -> None:
    """Create *slot* with the signed archive, the input and the large files of the last job."""
    slot.mkdir(parents=True)
    with closing(JobDirectory(job_directory, read_only=True)) as directory:
        directory.load()
        call = directory.spool.call(len(directory.spool) - 1)  # a pool's first job runs locally
        archive = directory.bundle_path(call.bundle).read_bytes()
        signed = signing.sign_archive(archive, "", signing.load(private_key))
        (slot / "slave.zip").write_bytes(signed)
        (slot / "in").write_bytes(directory.spool.data(call))
        for file in directory.archives.listed_files(call.bundle).large:
            shutil.copyfile(directory.large_files.path_of(file.digest), slot / file.stored_name)


if __name__ == "__main__":
    fill_slot(*map(Path, sys.argv[1:]))
