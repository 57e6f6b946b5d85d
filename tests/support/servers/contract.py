"""Test harnesses that let one test run on every backend.

A harness takes the place of the master.  It owns a job directory, a backend, and the project and
hosts behind that backend::

    harness.call(2, 3)              # writes two calls into the job directory
    harness.open()                  # opens harness.backend, as a new master process does
    harness.submit()
    harness.finish()                # lets the hosts work until each job has an outcome
    assert harness.outcomes() == {"0.out": 4, "1.out": 9}

Hosts work whenever the harness waits.  All of them run the real slave, :data:`SLAVE`.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from hashlib import md5
from pathlib import Path
from typing import Any
from urllib.parse import urljoin
from urllib.request import urlopen

from boinc_project.place import StandIn
from boinc_project.world import World, run_slave
from job_hosts.computers import ISOLATION
from job_hosts.fake_client import FakeClient, Report, Task
from pyboinc_simulator.campaign.simulated_project import SimulatedProject
from pyboinc_simulator.campaign.slaves import Slaves
from pyboinc_simulator.campaign.volunteers import OneFastComputer
from runs.masters import TIMEOUT

from pyboinc import codec, config
from pyboinc.backends import Backend, Failure, failure_from_bytes
from pyboinc.backends.finding import find_backend
from pyboinc.backends.simulated import SOCKET_VARIABLE
from pyboinc.config.faults import FaultKind, FaultPlan
from pyboinc.config.faults.draws import uniforms
from pyboinc.jobs.jobdir import JobDirectory, RunRecord
from pyboinc.jobs.jobdir.paths import JobPaths
from pyboinc.server.batch_database.store import Store
from pyboinc.shipping.archive import packing
from pyboinc.shipping.validation.user_classes import UserClasses
from pyboinc.slave import TRICKLE_UP
from pyboinc.worker.channel import Channel, open_channel
from servers.lab_site import LabSite, OfficeComputer
from servers.served_masters import Address, install_keys

# The inputs for which the slave does more than return the square.
RAISES = 13
HANGS = 99
SENDS_TRICKLE = 71

SLAVE = f"""
from pyboinc import pyboinc_get_input, pyboinc_return_output, pyboinc_send_trickle_up
number = pyboinc_get_input()
if number == {RAISES}:
    raise ValueError("unlucky")
if number == {HANGS}:
    import time
    time.sleep(600)
if number == {SENDS_TRICKLE}:
    pyboinc_send_trickle_up("step 2 < 3")
pyboinc_return_output(number ** 2)
"""

LINUX = "x86_64-pc-linux-gnu"


class Harness:
    """A job directory at *path* with its backend, which gets these *settings*.

    *error_rate* is the probability that a host fails an instance through no fault of the slave.
    """

    backend_name = ""
    backend: Backend  # set by open()

    def __init__(self, path: Path, error_rate: float = 0.0, seed: int = 1, **settings: Any) -> None:
        self.path = path
        path.mkdir(parents=True)
        (path / "app_slave.py").write_text(SLAVE)
        self.error_rate = error_rate
        self.seed = seed
        arguments = {"backend": self.backend_name, "workers": 1, "max_errors": 1}
        arguments |= {**self._backend_settings(), **settings}
        self.settings = config.load(path, arguments=arguments, environ={})
        self.directory = JobDirectory(path)
        self.directory.lock()
        limits = self.settings.limits.asdict()
        self.token = self._create_token()
        record = RunRecord(self.token, self.backend_name, seed, "m.py", limits=limits)
        record.max_output = self.settings.max_output
        self.directory.begin(record)
        self.inputs: list[int] = []
        self._opened: list[Backend] = []
        self._classes = UserClasses(path)

    def _backend_settings(self) -> Mapping[str, Any]:
        return {}

    def _create_token(self) -> str:
        return self.path.name

    # What a master does.

    def pack(self, slave: str = "app_slave.py") -> str:
        """Pack a slave as it is now, and return the digest of its archive."""
        packed = packing.pack(self.path, slave)
        self.directory.archives.add(packed.digest, packed.data, packed.external)
        record = self.directory.run_record
        record.slaves = sorted({*record.slaves, slave})
        return packed.digest

    def use_archive(self, slave: str, digest: str) -> None:
        """Switch the unfinished jobs of *slave* to the archive with this *digest*."""
        earlier_digests = self.directory.spool.archives.get(slave, ())
        self.backend.use_archives(dict.fromkeys(earlier_digests, digest))

    def call(self, *inputs: int, slave: str = "app_slave.py", **limits: Any) -> None:
        """Commit a call for each of the *inputs*."""
        digest = self.pack(slave)
        for number in inputs:
            self.directory.spool.append(slave, digest, 1, limits, codec.encode(number))
        self.inputs += inputs
        self.directory.spool.sync()
        self.directory.journal.commit_calls(1, len(self.directory.spool))

    def create_backend(self) -> Backend:
        """Return a new backend that has not begun the batch, like that of ``pyboinc status``."""
        backend = find_backend(self.backend_name)(self.directory, self.settings)
        self._opened.append(backend)
        return backend

    def open(self) -> Backend:
        """Create a new :attr:`backend`, and begin or resume the batch."""
        self.backend = self.create_backend()
        self.begin()
        return self.backend

    def begin(self) -> None:
        record = self.directory.run_record
        record.batch = self.backend.begin_batch(self.token)
        self.directory.save(record)

    def submit(self) -> None:
        """Create the jobs for all calls."""
        self.backend.submit(0, len(self.directory.spool))
        self.directory.write_checkpoint()

    def kill(self) -> None:
        """Leave the project as a killed master does, without closing the backend."""

    def close(self) -> None:
        for backend in self._opened:
            backend.close()
        self.directory.close()

    # Waiting.

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Let the hosts and the backend work until *condition* holds."""
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            self.run_hosts()
            self.backend.wait(0.1)
            assert time.monotonic() < deadline, (self.outcomes(), self.backend.counts())

    def run_hosts(self) -> None:
        """Let the hosts work once, unless they run in a thread or process of their own."""

    def finish(self) -> None:
        """Start the hosts, and wait until every job has an outcome in new/."""
        self.backend.start()
        self.wait_for_outcomes(len(self.directory.spool))

    def wait_for_outcomes(self, count: int) -> None:
        self.wait_until(lambda: len(self.outcomes()) >= count)

    def wait_until_finished(self) -> None:
        """Wait until the backend counts every job as done or failed; it may lag behind new/."""

        def is_finished() -> bool:
            counts = self.backend.counts()
            return counts.done + counts.failed == counts.total > 0

        self.wait_until(is_finished)

    def wait_for_retries(self, count: int) -> None:
        self.wait_until(lambda: self.backend.counts().retries == count)

    def start_hanging_job(self) -> int:
        """Submit a job that never ends, wait until a host has it, and return its sequence."""
        sequence = len(self.directory.spool)
        self.call(HANGS)
        self.submit()
        self.backend.start()
        self.wait_until(lambda: self.backend.describe(self.job_name(sequence)))
        return sequence

    # What a test looks at.

    def outcomes(self) -> dict[str, object]:
        """Return the outputs and failures in new/, by file name without the batch's ID."""
        outcomes: dict[str, object] = {}
        for path in sorted(self.directory.new.iterdir()):
            if not path.name.startswith("."):
                name = path.name.partition("_")[2]
                decode = failure_from_bytes if ".error" in name else self._load
                outcomes[name] = decode(path.read_bytes())
        return outcomes

    def _load(self, data: bytes) -> Any:
        return self._classes.call_with_registry(lambda registry: codec.decode(data, registry))

    def failure(self, sequence: int | str) -> Failure:
        failure = self.outcomes()[f"{sequence}.error"]
        assert isinstance(failure, Failure)
        return failure

    def job_name(self, sequence: int) -> str:
        return f"{self.directory.run_record.batch}_{sequence}"

    def created_jobs(self) -> list[int]:
        """Return the sequence of each job in the project's own records, sorted, with duplicates."""
        raise NotImplementedError

    def max_backups_at_project(self) -> int:
        """Return the value of the setting ``max_backups`` that the project's scheduler uses."""
        raise NotImplementedError

    # The project.

    def add_app_version(self) -> None:
        """Give the project an app version for :data:`LINUX`, which no host has to run."""
        _write_app_version(self.path)

    def _host_behaviour(self, instance_name: str, sequence: int) -> str:
        """Return what a remote host does with an instance: "run", "error" or "vanish".

        A host that vanishes never reports its instance.  That has the same effect as a slave that
        hangs, without running one.
        """
        if uniforms(self.seed, instance_name)[0] < self.error_rate:
            return "error"
        return "vanish" if self.inputs[sequence : sequence + 1] == [HANGS] else "run"


class LocalHarness(Harness):
    """The emulator, whose server is a child of the master and dies with it."""

    backend_name = "local"

    def _backend_settings(self) -> Mapping[str, Any]:
        return {"fault": {"error": self.error_rate}} if self.error_rate else {}

    def created_jobs(self) -> list[int]:
        return _jobs_in_database(self.path)

    def kill(self) -> None:
        backend: Any = self.backend
        if backend._link.private_server is not None:
            os.kill(backend._link.private_server.pid, signal.SIGKILL)
            backend._link.disconnect()


class ServedHarness(LocalHarness):
    """A served project with two fake BOINC clients, and by default without emulated hosts."""

    def __init__(self, path: Path, error_rate: float = 0.0, seed: int = 1, **settings: Any) -> None:
        super().__init__(path, error_rate, seed, **settings)
        install_keys(self.directory.paths.server.root)
        self._clients: list[FakeClient] = []

    def _backend_settings(self) -> Mapping[str, Any]:
        return {"serve": "127.0.0.1:0", "workers": None, "quiet": True}

    def run_hosts(self) -> None:
        backend: Any = self.backend
        if backend.access is None or backend.options().workers:
            return
        if not self._clients:
            post = Address(backend.access.url, ()).post
            key = backend.access.volunteer_key
            self._clients = [FakeClient(key, post, f"{n:032x}", cpus=2) for n in range(2)]
        for client in self._clients:
            _run_client(self, client, backend.access.url, self.directory.paths.server.keys)

    def max_backups_at_project(self) -> int:
        backend: Any = self.backend
        return int(backend.options().max_backups)


class SimulatedHarness(Harness):
    """The simulator's project, which serves each backend from a thread of its own."""

    backend_name = "simulated"

    def __init__(self, path: Path, error_rate: float = 0.0, seed: int = 1, **settings: Any) -> None:
        super().__init__(path, error_rate, seed, **settings)
        self._slaves = Slaves(path.parent / f"{path.name}-slaves", 1, ISOLATION, 1 << 20)
        faults = FaultPlan(
            seed=seed, probabilities={FaultKind.ERROR: error_rate} if error_rate else {}
        )
        self._project = SimulatedProject(self._slaves, faults, OneFastComputer(), 1 << 20)
        self._threads: list[threading.Thread] = []

    def create_backend(self) -> Backend:
        channel, backend_end = open_channel()
        self._threads.append(threading.Thread(target=self._serve, args=[channel]))
        self._threads[-1].start()
        os.environ[SOCKET_VARIABLE] = str(backend_end.fileno())
        try:
            return super().create_backend()
        finally:
            del os.environ[SOCKET_VARIABLE]
            backend_end.close()

    def _serve(self, channel: Channel) -> None:
        try:
            self._project.serve(channel)
        finally:
            channel.end()

    def created_jobs(self) -> list[int]:
        return sorted(job.call.sequence for job in self._project.jobs)

    def close(self) -> None:
        super().close()
        for thread in self._threads:
            thread.join()
        self._slaves.close()


class BoincHarness(Harness):
    """A stand-in for a real project, with a real database; daemons and hosts run in a thread."""

    backend_name = "boinc"

    def __init__(self, path: Path, error_rate: float = 0.0, seed: int = 1, **settings: Any) -> None:
        self.project = StandIn.get_or_create(path.parent / "project")
        super().__init__(path, error_rate, seed, **settings)
        self.world = World(self.project, self._fate)

    def _backend_settings(self) -> Mapping[str, Any]:
        return {"project_dir": self.project.root, "signing_key": self.project.key}

    def _fate(self, name: str) -> str:
        _, batch, sequence, *_ = name.split("_")
        # The hosts also get the jobs of other batches at the same project.
        is_ours = batch == self.directory.run_record.batch
        return self._host_behaviour(name, int(sequence) if is_ours else len(self.inputs))

    def wait_until(self, condition: Callable[[], object]) -> None:
        with self.world.at_work():
            super().wait_until(condition)

    def run_hosts(self) -> None:
        self.world.check()  # they run by themselves, unless their thread has failed

    def created_jobs(self) -> list[int]:
        query = "select name from workunit where name like %s"
        rows = self.project.select(query, f"pyb\\_{self.directory.run_record.batch}\\_%")
        return sorted(int(name.split("_")[2]) for (name,) in rows)

    def max_backups_at_project(self) -> int:
        query = "select project_state from batch where id=%s"
        return int(self.project.select(query, self.directory.batch_number)[0][0])

    def add_app_version(self) -> None:
        self.project.add_app_version()

    def kill(self) -> None:
        backend: Any = self.backend
        backend._database.close()

    def close(self) -> None:
        super().close()
        self.world.close()


class SharedLab:
    """A lab process with one member, which tests share because it is slow to start.

    Its hosts are two fake BOINC clients.  With *forwards*, the lab sends its jobs on to a stand-in
    BOINC project, and the hosts in :attr:`world` run them instead.
    """

    def __init__(self, path: Path, forwards: bool = False) -> None:
        self.world: World | None = None
        self.computers: list[OfficeComputer] = []
        with ExitStack() as resources:
            flags: Sequence[str] = ()
            if forwards:
                project = resources.enter_context(closing(StandIn(path / "project")))
                self.world = resources.enter_context(closing(World(project)))
                flags = ("--project", str(project.root), "--signing-key", str(project.key))
                flags = (*flags, "--batch-user", "ada@example.org")
            self.site = site = LabSite(path, *flags)
            resources.callback(site.kill, signal.SIGTERM)
            self.member_environment = site.invite("ann")
            if not forwards:
                self.computers = [OfficeComputer(site.address, site.password, n) for n in range(2)]
            for computer in self.computers:
                computer.ask_lab()
            self.close = resources.pop_all().close


class LabHarness(Harness):
    """A batch at *lab*.  The process must have the lab's ``member_environment``."""

    backend_name = "lab"

    def __init__(self, lab: SharedLab, path: Path, **options: Any) -> None:
        super().__init__(path, **options)
        self._lab = lab
        self._lab_path = lab.site.workdir.path
        self._copy_at_lab = self._lab_path / "people/ann" / self.token
        self._cleanup = ExitStack()

    def _create_token(self) -> str:
        return md5(bytes(self.path)).hexdigest()

    def run_hosts(self) -> None:
        for computer in self._lab.computers:
            client = computer.projects[computer.works_for]
            _run_client(self, client, computer.works_for, self._lab_path / "keys")
        if world := self._lab.world:
            world.fate = lambda name: self._host_behaviour(name, int(name.split("_")[2]))
            world.settle()

    def created_jobs(self) -> list[int]:
        return _jobs_in_database(self._copy_at_lab)

    def max_backups_at_project(self) -> int:
        metadata = json.loads(JobPaths(self._copy_at_lab).lab.metadata.read_bytes())
        return int(metadata["max_backups"])

    def add_app_version(self) -> None:
        root = self._lab.world.project.root if self._lab.world else self._lab_path
        self._cleanup.callback(shutil.rmtree, _write_app_version(root))

    def kill(self) -> None:
        backend: Any = self.backend
        backend._client.cancel_poll()
        backend._session = None  # so that close() sends no request to the lab

    def close(self) -> None:
        with self._cleanup:
            self._cleanup.callback(super().close)
            # The next test's hosts must not get this batch's jobs.
            if self._copy_at_lab.exists():
                JobPaths(self._copy_at_lab).lab.cancellation.touch()
                self.create_backend().counts()  # any request makes the lab cancel them


def _jobs_in_database(job_directory: Path) -> list[int]:
    with closing(Store(JobPaths(job_directory).server.database, read_only=True)) as store:
        rows = store.execute("select sequence from workunit order by sequence")
        return [sequence for (sequence,) in rows]


def _write_app_version(root: Path) -> Path:
    """Write an empty app version below *root*, and return the directory of its version number."""
    directory = root / "apps/pyboinc/9.9" / LINUX
    directory.mkdir(parents=True)
    (directory / "version.xml").write_text("<version></version>")
    return directory.parent


def _run_client(harness: Harness, client: FakeClient, url: str, keys: Path) -> None:
    """Let *client* fetch tasks from the project at *url*, run them, and report them."""
    client.ask()
    reported = {report.name for report in client.reports}
    for name in sorted(client.tasks.keys() - reported):
        task = client.tasks[name]
        match harness._host_behaviour(name, task.sequence):
            case "error":
                client.fail(name)
            case "run":
                with tempfile.TemporaryDirectory(dir=harness.path.parent) as slot:
                    _run_task(client, task, url, Path(slot), keys / "archive.public")
    if client.reports:
        client.ask(seconds=0.0)


def _run_task(client: FakeClient, task: Task, url: str, slot: Path, public_key: Path) -> None:
    for name in ("slave.zip", "in"):
        with urlopen(urljoin(url, task.files[name]), timeout=TIMEOUT) as response:
            (slot / name).write_bytes(response.read())
    (slot / "init_data.xml").write_text("<app_init_data>\n</app_init_data>\n")
    status, stderr = run_slave(slot, public_key)
    if (slot / TRICKLE_UP).exists():
        client.trickles[int(time.time())] = task.name, (slot / TRICKLE_UP).read_text()
    assert status == 0, stderr  # a slave that raises also exits with 0, but without an output
    if (slot / "out").exists():
        client.finish(task.name, (slot / "out").read_bytes())
    else:
        client.reports.append(Report(task.name, stderr=stderr))
