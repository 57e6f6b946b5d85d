"""Tests of the local backend with a real emulator server, which some tests kill and restart.

The tests call the backend's methods directly, in the place of a master.  Job *n* is named ``1_n``.
"""

from __future__ import annotations

import errno
import os
import shutil
import signal
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from job_hosts.clients import until
from launching.starter import fork_servers
from runs.masters import SLAVE, TIMEOUT, TYPES, wait_for_end

from pyboinc import codec, config, system
from pyboinc.backends import local
from pyboinc.backends.local import LocalBackend
from pyboinc.errors import BackendError, ConfigurationError, DirectoryDamaged
from pyboinc.jobs.jobdir import JobDirectory, RunRecord
from pyboinc.server.emulated.server_process import ServerOptions
from pyboinc.shipping.archive import packing
from pyboinc.worker.channel import Channel

NUMBER_SLAVE = """
from pyboinc import pyboinc_get_input, pyboinc_return_output
number = pyboinc_get_input()
if number == 13:
    raise ValueError("unlucky")
pyboinc_return_output(number ** 2)
"""


WORKER_KILLING_SLAVE = """
import os, signal
from pyboinc import pyboinc_get_input, pyboinc_return_output
number = pyboinc_get_input()
if number == 0:
    os.kill(os.getppid(), signal.SIGKILL)
    signal.pause()
pyboinc_return_output(number)
"""
"""For the input 0, this slave kills its worker's fork server, as running out of memory might."""


class Project:
    """A job directory with one committed call for each of the *numbers*, and its backend."""

    def __init__(self, path: Path, numbers: list[int], **settings: Any) -> None:
        path.mkdir()
        (path / "app_types.py").write_text(TYPES)
        (path / "app_slave.py").write_text(settings.pop("slave", NUMBER_SLAVE))
        self.settings = config.load(
            path, arguments={"workers": 1, "max_errors": 1, **settings}, environ={}
        )
        self.directory = JobDirectory(path)
        self.directory.lock()
        self.directory.begin(
            RunRecord("token", "local", 1, "m.py", limits=self.settings.limits.asdict())
        )
        packed = packing.pack(path, "app_slave.py")
        self.directory.archives.add(packed.digest, packed.data)
        for number in numbers:
            data = codec.encode(number)
            self.directory.spool.append("app_slave.py", packed.digest, 1, {}, data)
        self.directory.spool.sync()
        self.directory.journal.commit_calls(1, len(numbers))
        self.backend = self.open()

    def open(self) -> LocalBackend:
        """Open a new backend, and begin or resume the batch."""
        backend = LocalBackend(self.directory, self.settings)
        assert self.directory.record is not None
        self.directory.record.batch = backend.begin_batch("token")
        return backend

    def submit(self) -> None:
        self.backend.submit(0, len(self.directory.spool))

    def finish(self) -> None:
        """Wait until every job is done or has failed."""
        self.backend.start()
        self.until(lambda: self.counts()[1] + self.counts()[2] == self.counts()[0] > 0)

    def until(self, condition: Callable[[], bool]) -> None:
        """Process the server's messages until *condition* returns true."""
        waits = 0
        while not condition():
            self.backend.wait(1.0)
            waits += 1
            assert waits < 10 * TIMEOUT

    def counts(self) -> tuple[int, int, int, int]:
        """Return the numbers of (all, done, failed) jobs, and of retries."""
        counts = self.backend.counts()
        return counts.total, counts.done, counts.failed, counts.retries

    def outcome_names(self) -> list[str]:
        return sorted(os.listdir(self.directory.new))

    def server_pid(self) -> int:
        assert self.backend._link.private_server is not None
        return self.backend._link.private_server.pid

    def close(self) -> None:
        self.backend.close()
        self.directory.close()


@pytest.fixture
def make_project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., Project]]:
    """A function that creates a :class:`Project`, which is closed after the test."""
    fork_servers(monkeypatch)
    projects: list[Project] = []

    def create(numbers: list[int], **settings: Any) -> Project:
        projects.append(Project(tmp_path / f"job{len(projects)}", numbers, **settings))
        return projects[-1]

    yield create
    for project in projects:
        project.close()


ProjectFactory = Callable[..., Project]


def test_a_slave_that_kills_its_worker_fails_alone(make_project: ProjectFactory) -> None:
    """The jobs that were queued behind it at the same worker still succeed."""
    project = make_project([0, *range(1, 9)], slave=WORKER_KILLING_SLAVE)
    project.submit()
    project.finish()
    assert project.counts() == (9, 8, 1, 1)
    assert len(project.backend.describe("1_0")) == 2


def test_worker_exit_at_startup_raises_backend_error(
    make_project: ProjectFactory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A preloaded module that exits on import must not be reported as a failure of the job."""
    (tmp_path / "unlicensed.py").write_text("import os; os._exit(3)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    project = make_project([2])
    project.backend.close()
    project.directory.run_record.preload = ["unlicensed"]
    project.backend = project.open()
    project.submit()
    with pytest.raises(BackendError, match="slaves cannot be started here: .* their output above"):
        project.finish()


def test_backend_does_not_accumulate_past_requests(make_project: ProjectFactory) -> None:
    project = make_project([2])
    project.submit()
    request_count = 100
    tracemalloc.start()
    try:
        for _ in range(request_count):
            project.submit()
        retained_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert retained_bytes / request_count < 100


def test_counts_are_read_from_database_without_server(make_project: ProjectFactory) -> None:
    project = make_project([2, 13])
    reader = LocalBackend(project.directory, project.settings)
    project.submit()
    project.finish()
    assert reader.counts().done == 1
    project.backend.close()
    counts = reader.counts()
    assert (counts.total, counts.done, counts.failed, counts.running) == (2, 1, 1, 0)
    (project.directory.state / "local/project.sqlite").unlink()
    assert reader.counts().total == 0


def test_counts_are_current_without_polling(make_project: ProjectFactory) -> None:
    """``counts()`` must keep up with the server even if ``backend.wait()`` is never called."""
    project = make_project([1, 2, 3])
    project.submit()
    project.backend.start()
    until(lambda: len(project.outcome_names()) == 3)
    until(lambda: project.backend.counts().done == 3)


def test_same_token_reopens_same_batch(make_project: ProjectFactory) -> None:
    """A *token* is the string by which a master identifies its batch to the backend.

    The batch keeps its number even if the database is lost, because the run record has it too.
    """
    project = make_project([2])
    assert project.backend.begin_batch("token") == "1"
    with pytest.raises(DirectoryDamaged, match="project.sqlite is damaged: UNIQUE constraint"):
        project.backend.begin_batch("another that has the same number")
    assert LocalBackend(project.directory, project.settings).begin_batch("token") == "1"
    for path in (project.directory.state / "local").glob("project.sqlite*"):
        path.unlink()
    project.directory.record.batch = "5"  # type: ignore[union-attr]  # begun above
    assert LocalBackend(project.directory, project.settings).begin_batch("token") == "5"


def test_finished_job_is_recomputed_on_request(make_project: ProjectFactory) -> None:
    project = make_project([2, 3])
    project.submit()
    project.finish()
    project.until(lambda: len(project.outcome_names()) == 2)
    (project.directory.new / "1_0.out").unlink()
    project.backend.reissue([0, 1], unless_there=True)
    project.finish()
    project.until(lambda: len(project.outcome_names()) == 2)
    project.backend.reissue([1])
    project.finish()
    assert len(project.backend.describe("1_0")) == 2
    assert len(project.backend.describe("1_1")) == 2


def test_short_jobs_do_not_wait_behind_a_long_one(make_project: ProjectFactory) -> None:
    """Job 0 runs until the test creates the file "go" in the job directory."""
    slave_source = "import os, time\nfrom pyboinc import pyboinc_get_input, pyboinc_return_output\n"
    slave_source += "while pyboinc_get_input() == 0 and not os.path.exists('../../../../../go'):\n"
    slave_source += "    time.sleep(0.02)\npyboinc_return_output(0)\n"
    project = make_project(list(range(13)), slave=slave_source, workers=2)
    project.submit()
    project.backend.start()
    project.until(lambda: project.counts()[1] == 12)
    assert "1_0.out" not in project.outcome_names()
    (project.directory.path / "go").touch()
    project.finish()
    assert project.counts() == (13, 13, 0, 0)


def test_no_worker_waits_for_a_commit(make_project: ProjectFactory) -> None:
    """The only worker gets job 4 before the server commits the result of job 3.

    So once that result is delivered, the database already shows a host for job 4.
    """
    slave_source = "import time\nfrom pyboinc import pyboinc_get_input, pyboinc_return_output\n"
    slave_source += "time.sleep(0.2 if pyboinc_get_input() < 4 else 2)\npyboinc_return_output(0)\n"
    project = make_project(list(range(5)), slave=slave_source)
    project.submit()
    project.backend.start()
    project.until(lambda: "1_3.out" in project.outcome_names())
    with project.backend._open_store() as store:
        next_job = store.find_job("1_4")
    assert next_job is not None and next_job.results[0].host, "it was sent before the commit"


def test_interrupted_instance_resumes_after_limits_change(make_project: ProjectFactory) -> None:
    slave_source = "import os, time\nfrom pyboinc import pyboinc_return_output\n"
    slave_source += "while not os.path.exists('../../../../../go'): time.sleep(0.02)\n"
    project = make_project([1], slave=slave_source + "pyboinc_return_output(0)\n", delay_bound=3600)
    project.submit()
    project.backend.start()
    project.until(lambda: project.backend.counts().running == 1)
    project.backend.close()
    assert project.directory.record is not None
    project.directory.record.limits["delay_bound"] = 7200
    project.backend = project.open()
    project.submit()
    (project.directory.path / "go").touch()
    project.finish()
    assert project.counts() == (1, 1, 0, 0)


def test_new_delay_bound_applies_to_running_instance(make_project: ProjectFactory) -> None:
    slave_source = "import os, time\nfrom pyboinc import pyboinc_return_output\n"
    slave_source += "while not os.path.exists('../../../../../go'): time.sleep(0.02)\n"
    project = make_project([1], slave=slave_source + "pyboinc_return_output(0)\n", delay_bound=3600)
    project.submit()
    project.backend.start()
    project.until(lambda: project.backend.counts().running == 1)
    longest = project.backend.longest_running()
    assert longest == (0, project.backend.describe("1_0")[0].sent)
    project.backend.close()
    assert project.directory.record is not None
    project.directory.record.limits["delay_bound"] = 0.5
    project.backend = project.open()
    project.backend.start_early()  # resumes the instance before submit() sends the new limits
    project.until(lambda: project.backend.counts().running == 1)
    project.submit()
    project.until(lambda: project.backend.counts().retries > 0)
    (project.directory.path / "go").touch()
    project.finish()
    assert project.backend.describe("1_0")[0].outcome == "no reply"


def test_a_server_that_dies_is_replaced(make_project: ProjectFactory) -> None:
    project = make_project(list(range(5)))
    project.submit()
    project.backend.start()
    first = project.server_pid()
    os.kill(first, signal.SIGKILL)
    project.finish()
    assert project.server_pid() != first
    project.until(lambda: len(project.outcome_names()) == 5)
    assert project.counts()[:3] == (5, 5, 0)


def test_request_is_resent_after_server_dies(
    make_project: ProjectFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = make_project([2, 3])
    original_send = Channel.send
    killed: list[int] = []

    def kill_server_and_send(channel: Channel, *commands: object) -> None:
        if commands and not killed:
            killed.append(project.server_pid())
            os.kill(killed[0], signal.SIGKILL)
            wait_for_end(killed[0])
        original_send(channel, *commands)

    monkeypatch.setattr(Channel, "send", kill_server_and_send)
    project.submit()
    assert project.counts()[0] == 2
    assert project.server_pid() != killed[0]


def test_repeatedly_dying_server_is_reported(
    make_project: ProjectFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "executable", shutil.which("false"))
    project = make_project([2])
    with pytest.raises(BackendError, match=r"server died 6 times \(the last time with status 1\)"):
        project.submit()


def test_server_start_failure_is_reported(
    make_project: ProjectFactory, monkeypatch: pytest.MonkeyPatch
) -> None:

    def fail_to_start(*arguments: object, **options: object) -> None:
        raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.undo()  # start the server with Popen, not as a fork as in other tests
    monkeypatch.setattr(subprocess, "Popen", fail_to_start)
    with pytest.raises(BackendError, match="server cannot be started: Resource temporarily"):
        make_project([2]).submit()


def test_fatal_server_errors_keep_their_exception_type(make_project: ProjectFactory) -> None:
    project = make_project([2], quorum=30)
    with pytest.raises(ConfigurationError, match="a quorum of 30 needs as many hosts"):
        project.submit()
    assert project.backend._link.channel is None
    project = make_project([2])
    spool = project.directory.state / "spool"
    data = bytearray(spool.read_bytes())
    data[-2] ^= 1
    spool.write_bytes(data)
    project.submit()
    with pytest.raises(DirectoryDamaged, match="spool is damaged at call 0"):
        project.finish()


def test_unknown_command_stops_server(make_project: ProjectFactory) -> None:
    project = make_project([2])
    project.submit()
    assert project.backend._link.channel is not None
    project.backend._link.channel.send({"dance": True})
    first = project.server_pid()
    wait_for_end(first)
    project.finish()
    assert project.server_pid() != first


def test_start_method_depends_on_platform(
    make_project: ProjectFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = make_project([2])
    for can_fork, wanted, chosen in (
        (True, "auto", "fork"),
        (False, "auto", "spawn"),
        (False, "fork", "fork"),
        (True, "spawn", "spawn"),
    ):
        monkeypatch.setattr(system, "CAN_FORK", can_fork)
        assert local.choose_isolation(wanted) == chosen
    monkeypatch.setattr(sys, "platform", "win32")
    with pytest.raises(ConfigurationError, match="does not run on Windows yet"):
        LocalBackend(project.directory, project.settings)


def test_slave_start_failure_is_reported_without_failing_jobs(
    make_project: ProjectFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = make_project([2], isolation="spawn")
    project.submit()
    (project.directory.state / "local/slots").write_text("in the way")
    with pytest.raises(
        BackendError, match="cannot create a working directory for a job: .*slots/0"
    ):
        project.finish()
    project.backend.close()
    (project.directory.state / "local/slots").unlink()
    project.backend = project.open()
    project.submit()
    project.finish()
    assert project.counts() == (1, 1, 0, 0)


def test_server_options_round_trip() -> None:
    options = ServerOptions(
        "/job", 1, 2, 0.5, "crash=0.1", "0", 20, 2, "fork", 9, ("a",), ("b",), {"c": "d"}
    )
    parsed = ServerOptions.from_json(options.as_json())
    assert (tuple(parsed.preload), parsed.archives, parsed.faults) == (
        ("a",),
        {"c": "d"},
        "crash=0.1",
    )


def test_outputs_are_decoded_with_slave_classes(make_project: ProjectFactory) -> None:
    project = make_project([], slave=SLAVE)
    sys.path.insert(0, str(project.directory.path))
    packed = packing.pack(project.directory.path, "app_slave.py")
    data = codec.encode(import_module("app_types").Input(3))
    project.directory.spool.append("app_slave.py", packed.digest, 1, {}, data)
    project.directory.spool.sync()
    project.directory.record.modules = list(packed.modules)  # type: ignore[union-attr]  # begun
    project.submit()
    project.finish()
    assert project.counts() == (1, 1, 0, 0)
