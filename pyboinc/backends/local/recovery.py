"""Brings the files of the emulated project in line with its database, after a kill or power cut.

A finished job's *outcome* is its output or a failure report.  It is first written to ``upload/``,
then recorded in the database, and last delivered to the user's program.  A kill between those steps
leaves files in ``upload/``, named ``1_17_0`` (the output of batch 1, job 17, instance 0) or
``1_17.error``.  A power cut may also undo a delivery, in which case the job runs again.
"""

from __future__ import annotations

import re

from pyboinc.backends.local.emulator import Emulator
from pyboinc.backends.local.reruns import reissue
from pyboinc.backends.local.uploads import outcome_name


def recover(emulator: Emulator) -> None:
    """Deliver the outcomes that a killed server left, and rerun jobs whose outcome is lost."""
    deliver_or_delete_uploads(emulator)
    present = emulator.uploads.outcome_names()
    lost_sequences = [
        sequence
        for sequence, has_succeeded in emulator.store.delivered_jobs(emulator.batch)
        if outcome_name(f"{emulator.batch}_{sequence}", has_succeeded) not in present
    ]
    reissue(emulator, lost_sequences)


def deliver_or_delete_uploads(emulator: Emulator) -> None:
    """Deliver the uploads that are outcomes, keep those still needed, and delete the rest."""
    uploads = emulator.uploads
    for name in uploads.upload_names():
        is_failure_report = name.endswith(".error")
        job_name, _, instance = name.rpartition("." if is_failure_report else "_")
        is_of_batch = re.fullmatch(f"{emulator.batch}_[0-9]{{1,12}}", job_name)
        job = emulator.store.find_job(job_name) if is_of_batch else None
        if job is None:  # from an abandoned batch, or a stray file
            uploads.delete(name)
        elif not job.workunit.delivered:
            continue
        elif is_failure_report and not job.workunit.succeeded:
            uploads.due_deliveries[name] = name
        elif instance == str(job.workunit.canonical_instance):
            uploads.due_deliveries[name] = f"{job_name}.out"
        else:
            uploads.delete(name)
    uploads.deliver_and_delete()
