"""Tests GPU jobs in a lab with two real BOINC clients, of which one has two imitated GPUs."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from job_hosts.boinc_lab import BOINC, ServedRun
from job_hosts.fake_cuda import fake_gpus
from runs.masters import Workdir, finish
from servers.lab_site import LabSite, start_master
from servers.served_site import free_port

pytestmark = BOINC

CONFIGURATION = """<cc_config><options>
<allow_multiple_clients>1</allow_multiple_clients>
<dont_contact_ref_site>1</dont_contact_ref_site>
<no_info_fetch>1</no_info_fetch>
<skip_cpu_benchmarks>1</skip_cpu_benchmarks>
<suppress_net_info>1</suppress_net_info>
<no_priority_change>1</no_priority_change>
<ncpus>{cores}</ncpus>
</options></cc_config>
"""

MASTER = """
import os
from pyboinc import pyboinc_call, pyboinc_master

def make_calls():
    for name in ("cpu0", "cpu1", "gpu0", "gpu1", "gpu2"):
        pyboinc_call("app_slave.py", (os.environ["BOARD"], name), gpus=int("gpu" in name))

pyboinc_master(make_calls, print)
"""

SLAVE = """
import os
from pathlib import Path
from pyboinc import pyboinc_get_input, pyboinc_return_output
from pyboinc import pyboinc_load_checkpoint, pyboinc_save_checkpoint

board, name = pyboinc_get_input()
starts = (pyboinc_load_checkpoint() or 0) + 1
pyboinc_save_checkpoint(starts)
Path(board, f"{name} start={starts} device={os.environ.get('CUDA_VISIBLE_DEVICES')}").touch()
open(Path(board).with_name("gate")).close()  # a named pipe, which blocks until it has a writer
pyboinc_return_output(f"{name} {starts}")
"""


@contextmanager
def running_client(folder: Path, cores: int, gpus: int) -> Iterator[Path]:
    environ = {"PATH": os.defpath, "HOME": str(folder), **fake_gpus(folder / "driver", gpus)}
    port = str(free_port())
    (folder / "port").write_text(port)
    (folder / "cc_config.xml").write_text(CONFIGURATION.format(cores=cores))
    (folder / "gui_rpc_auth.cfg").write_text("word\n")
    command = [shutil.which("boinc"), "--dir", folder, "--gui_rpc_port", port, "--redirectio"]
    with subprocess.Popen(command, env=environ, cwd=folder, start_new_session=True) as client:
        try:
            yield folder
        finally:
            os.killpg(client.pid, signal.SIGTERM)


def test_each_gpu_job_has_its_own_device_and_resumes_after_a_suspension(tmp_path: Path) -> None:
    board = tmp_path / "board"
    board.mkdir()
    os.mkfifo(tmp_path / "gate")
    with ExitStack() as stack:
        with_gpus = stack.enter_context(running_client(tmp_path / "with", cores=3, gpus=2))
        without = stack.enter_context(running_client(tmp_path / "without", cores=1, gpus=0))
        lab = LabSite(tmp_path, "--while-in-use", makes_keys=True)
        stack.callback(lab.kill, signal.SIGTERM)
        workdir = Workdir(tmp_path / "job", {"app_master.py": MASTER, "app_slave.py": SLAVE})
        workdir.timeout = 180
        ann = lab.invite("ann") | {"BOARD": str(board)}
        run = ServedRun(workdir, start_master(workdir, ann))
        for client in (with_gpus, without):
            run.until("the client answers", partial(run.command, client, "--get_cc_status"))
            run.command(client, "--acct_mgr", "attach", lab.address.url, "office", lab.password)

        run.until("four jobs run", lambda: len(os.listdir(board)) >= 4)
        devices = dict(name.split(" start=1 device=") for name in os.listdir(board))
        assert {devices.pop("gpu0"), devices.pop("gpu1")} == {"0", "1"}
        assert devices == {"cpu0": "", "cpu1": ""}

        run.command(with_gpus, "--set_gpu_mode", "never")
        run.until(
            "the client has ended the GPU jobs",
            lambda: run.command(with_gpus, "--get_tasks").count("state: UNINITIALIZED") == 2,
        )
        assert len(os.listdir(board)) == 4, "the third GPU job still waits"
        run.command(with_gpus, "--set_gpu_mode", "auto")
        stack.callback(os.close, os.open(tmp_path / "gate", os.O_RDWR))
        ended = finish(run.process, 180)
        assert sorted(ended.stdout.splitlines()) == [
            "cpu0 1",
            "cpu1 1",
            "gpu0 2",
            "gpu1 2",
            "gpu2 1",
        ], ended
        logs = "".join((client / "stdoutdae.txt").read_text() for client in (with_gpus, without))
        assert set(re.findall(r"Starting task \S+_([234]_.)\n", logs)) == {"2_0", "3_0", "4_0"}
