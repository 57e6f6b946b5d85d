"""Runs Debian's Slurm with one node, on loopback, in a bubblewrap sandbox that ends it all."""

from __future__ import annotations

import getpass
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest
from servers.served_site import free_port

from job_hosts.clients import until

_SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin"
_PROGRAMS = "bwrap", "boinc", "munged", "slurmctld", "slurmd", "sbatch"

SLURM = pytest.mark.skipif(
    not all(shutil.which(name, path=_SEARCH_PATH) for name in _PROGRAMS),
    reason="needs slurmctld, slurmd, slurm-client, munge, boinc-client and bubblewrap (apt)",
)

_CONFIGURATION = """\
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort={controller_port}
SlurmdPort={node_port}
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
SlurmUser={user}
SlurmdUser={user}
AuthInfo=socket={directory}/munge.socket
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/slurmd.pid
SlurmctldLogFile={directory}/slurmctld.log
SlurmdLogFile={directory}/slurmd.log
MailProg=/bin/true
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=1000
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
ReturnToService=2
NodeName=localhost NodeAddr=127.0.0.1 CPUs={cores} RealMemory={megabytes}
PartitionName=short Nodes=localhost Default=YES MaxTime=60
"""

_DAEMONS = """\
munged -F -f --key-file=munge.key --socket="$PWD/munge.socket" --pid-file=munge.pid \\
    --seed-file=munge.seed > munged.log 2>&1 &
until [ -S munge.socket ]; do sleep 0.1; done
slurmctld -D > /dev/null 2>&1 &
slurmd -D > /dev/null 2>&1
"""


class SlurmCluster:
    """A cluster whose files are in the new *directory*, which needs a short path."""

    def __init__(self, directory: Path, cores: int = 2) -> None:
        self._directory = directory
        for name in "state", "spool":
            (directory / name).mkdir(parents=True)
        (directory / "munge.key").write_bytes(os.urandom(128))
        (directory / "munge.key").chmod(0o600)
        text = _CONFIGURATION.format(
            directory=directory,
            user=getpass.getuser(),
            controller_port=free_port(),
            node_port=free_port(),
            cores=cores,
            megabytes=2000 * cores,
        )
        (directory / "slurm.conf").write_text(text)
        self.environ = {"SLURM_CONF": str(directory / "slurm.conf")}

    def run(self, *command: str) -> str:
        environ = os.environ | self.environ
        return subprocess.run(command, env=environ, capture_output=True, text=True).stdout

    def queue(self, states: str = "pending,running,completing") -> list[str]:
        return self.run("squeue", "-h", "-r", "-t", states, "-o", "%i").split()

    @contextmanager
    def running(self, hidden: Sequence[Path] = ()) -> Iterator[SlurmCluster]:
        """The node lacks the *hidden* directories."""
        options = ["--dev-bind", "/", "/", "--unshare-pid", "--proc", "/proc", "--die-with-parent"]
        options += ["--unshare-uts", "--hostname", "localhost"]
        for directory in hidden:
            options += ["--tmpfs", str(directory)]
        environ = os.environ | self.environ | {"PATH": _SEARCH_PATH}
        command = ["bwrap", *options, "sh", "-c", _DAEMONS]
        with subprocess.Popen(
            command, cwd=self._directory, env=environ, start_new_session=True
        ) as daemons:
            try:
                until(lambda: "idle" in self.run("sinfo", "-h", "-o", "%t").split())
                yield self
            finally:
                os.killpg(daemons.pid, signal.SIGKILL)
