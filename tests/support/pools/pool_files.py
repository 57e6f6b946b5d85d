"""Has a script for a pool whose calls use files, and the receiving end of its jobs' files."""

from __future__ import annotations

import math
import os
from dataclasses import replace
from types import SimpleNamespace

from runs.masters import Workdir

from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.pools.job_output import unpack_output
from pyboinc.pools.newer_files import NewerFiles
from pyboinc.pools.remote.needs import Needs
from pyboinc.pools.remote.observation import Observation
from pyboinc.pools.remote.packing.requirements import Requirements
from pyboinc.pools.remote.results.received_file import ReceivedFile
from pyboinc.pools.remote.results.returned_files import ReturnedFiles
from pyboinc.pools.remote.results.sent_jobs import SentJob
from pyboinc.pools.remote.results.trial_records import TrialRecord
from pyboinc.pools.returned_paths import RETURNED_PATHS
from pyboinc.reuse.runs.history import RunHistory
from pyboinc.shipping.analysis.send_policy import SendRules
from pyboinc.slave.calls.job_options import JobOptions
from pyboinc.slave.calls.results.call_report import CallReport

NO_TRIAL = TrialRecord()

SCRIPT = """
import os
from pathlib import Path
from pyboinc import Executor, pyboinc_cores

def call(argument):
    {body}

if __name__ == "__main__":
    with Executor({settings}) as pool:
        print(list(pool.map(call, {arguments})))
"""


def script(path, body, settings="", arguments="range(3)"):
    return Workdir(
        path, {"fit.py": SCRIPT.format(body=body, settings=settings, arguments=arguments)}
    )


def needs_of(path, is_private, in_arguments=(), **known):
    """Return the needs of a function in the job directory *path*, of which this is *known*."""
    program = SimpleNamespace(
        job_directory=str(path),
        include_root=str(path),
        working_directory=str(path),
        path_for=lambda name: os.path.normpath(os.path.join(path, name)),
        name_of=lambda other: os.path.relpath(other, path),
        sources={},
    )
    function = SimpleNamespace(
        program=program,
        encoder=SimpleNamespace(use_counts=in_arguments),
        state_directory=os.path.join(path, ".pyboinc"),
        version="1",
    )
    needs = Needs(function, SendRules.of(is_private))
    needs.add(Observation(**known))
    return needs


class Landing:
    """The files of a job whose call has read ``input.txt``, for a script in *path*.

    Its run *began_at* that time.  By default, none of the user's files is newer.
    """

    def __init__(self, path, outputs=("*", "linked/"), began_at=math.inf):
        (path / ".pyboinc").mkdir(exist_ok=True)
        self.path = path
        self.outputs = []
        self.warnings = []
        RETURNED_PATHS.clear()  # as in a new run
        directory = JobDirectory(path)
        directory.record = SimpleNamespace(max_output=1000, token="token")
        history = RunHistory(directory.state)
        history.maker_of = lambda job: SimpleNamespace(number=1, started_at=began_at)
        run = SimpleNamespace(directory=directory, root=path, history=history)
        newer_files = NewerFiles(run, self.warnings.append)
        self.files = ReturnedFiles(directory, newer_files, self.warnings.append)
        self.sent_with(Requirements(outputs=list(outputs)).with_files({"input.txt": ""}))
        self.function = SimpleNamespace(
            name="call",
            working_directory=str(path),
            is_named_by_calls=lambda path: False,
        )

    def sent_with(self, requirements, trial=NO_TRIAL, hidden_names=(), **options):
        attachments = JobOptions(**options).as_attachments()
        self.job = SentJob(
            0, str(self.path), "archive", requirements, "", lambda: attachments, hidden_names, trial
        )

    def receive(self, name, content=b"from a host", kind=0, sequence=0, is_new=False, **report):
        """Return why any undeclared files are left out."""
        output = unpack_output(None, None, ([None], {}, {0: [(kind, name, content)]}))
        job = replace(self.job, sequence=sequence)
        self.files.check(job, self.function, output)
        [returned] = output.returned_files[0]
        file = ReceivedFile(returned, job, self.function, CallReport(**report), self.outputs)
        return self.files.put_in_place([file], 0, is_new)
