"""In a real run, a job that waits for a GPU holds up no other job.

The quick tests are in ``test_instances_gpus.py``.
"""

from __future__ import annotations

from job_hosts.fake_cuda import fake_gpus
from runs.masters import Workdir

MASTER = """\
import os
from pyboinc import pyboinc_call, pyboinc_master
def make_calls():
    meeting = os.path.abspath("meeting")
    pyboinc_call("app_slave.py", (meeting, "r"), gpus=1)
    pyboinc_call("app_slave.py", (os.devnull, "r"), gpus=1)
    pyboinc_call("app_slave.py", (meeting, "w"))
seen = {}
pyboinc_master(make_calls, lambda output, job: seen.update({job.index: output}))
print([seen[index] for index in range(3)])
"""

SLAVE = """\
import os
from pyboinc import pyboinc_get_input, pyboinc_return_output
open(*pyboinc_get_input()).close()
pyboinc_return_output(os.environ["CUDA_VISIBLE_DEVICES"])
"""


def test_cpu_job_overtakes_a_job_that_waits_for_the_gpu(tmp_path):
    workdir = Workdir(tmp_path / "app", {"app_master.py": MASTER, "app_slave.py": SLAVE})
    workdir.mkfifo("meeting")
    run = workdir.run("--workers=2", environ=fake_gpus(tmp_path / "driver", devices=1))
    assert run.stdout == "['0', '0', '']\n", run.stderr
