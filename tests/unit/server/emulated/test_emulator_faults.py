"""Checks that every kind of fault has an effect, so that a new kind can't be forgotten."""

from __future__ import annotations

import ast
import os
import sched
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from source import SIMULATOR

from pyboinc import codec, config
from pyboinc.backends.local import LocalBackend
from pyboinc.config.faults import FaultKind, FaultPlan
from pyboinc.config.limits import Limits
from pyboinc.jobs.jobdir import JobDirectory
from pyboinc.jobs.jobdir.spool import SpooledCall
from pyboinc.master import master_faults
from pyboinc.server.batch.jobs import BatchJobs
from pyboinc.server.batch.uploads import Uploads
from pyboinc.server.batch_database import records
from pyboinc.server.batch_database.store import Store
from pyboinc.server.emulated import instances
from pyboinc.shipping.validation.output_rules import OutputValidator, UserRules
from pyboinc.shipping.validation.user_classes import UserClasses
from pyboinc.utils.filesystem import disk
from pyboinc.worker.worker import EndedInstance

MAX_OUTPUT = 1000


def emulate_job(path: Path, faults: str) -> list[object]:
    """Run a successful job on a mock worker with these *faults*; return what can be observed."""
    slot = path / ".pyboinc/local/slots/0"
    slot.mkdir(parents=True)
    (slot / "out").write_bytes(codec.encode(7))
    options = LocalBackend(JobDirectory(path), config.load(path, environ={})).options()
    with closing(Store(path / "project.sqlite")) as store:
        uploads = Uploads(path / "upload", path / "new", path / "old")
        rules = OutputValidator(UserClasses(path), MAX_OUTPUT, UserRules())
        emulator = BatchJobs(1, store, uploads, rules, MAX_OUTPUT)
        emulator.report = report = Mock(wraps=emulator.report)  # type: ignore[method-assign]
        workers = Mock(lanes=[Mock()])
        workers.lane_with_room.return_value.number = 0
        options = replace(options, faults=faults, max_output=MAX_OUTPUT)
        timers = sched.scheduler(emulator.now)
        runner = instances.InstanceRunner(emulator, workers, timers, Mock(), options)
        emulator.create_job(SpooledCall(0, "app_slave.py", "ab", 1, {}, 0, 0, "0"), Limits())

        runner.assign_instances()
        _, request = workers.assign.call_args.args
        workers.take_ended.return_value = [EndedInstance(request.name, 0, False, None, 1.0)]
        runner.handle_ended(Mock())
        has_timer = not timers.empty()
        is_down = runner._reporter._outage_until > 0
    return [
        request.fault,
        request.suspended,
        request.restart_point,
        has_timer,
        report.call_args_list,
        is_down,
    ]


def master_fails(kind: FaultKind, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Whether this *kind* of fault kills the master, or raises an error, when it writes a file.

    ``os.kill`` is replaced so that it raises too, instead of killing the test.
    """
    # install() below replaces this hook.  Setting it to itself makes pytest restore it afterwards.
    monkeypatch.setattr(disk, "before_step", disk.before_step)
    monkeypatch.setattr(os, "kill", Mock(side_effect=OSError))
    master_faults.install(FaultPlan(0, {kind: 1}), 0)
    try:
        disk.crash_point("write", "file")
    except OSError:
        return True
    return False


@pytest.mark.parametrize("kind", FaultKind)
def test_the_emulator_injects_every_kind(
    kind: FaultKind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A fault without any effect would make every program seem to tolerate it."""
    monkeypatch.setattr(records, "read_input", lambda *arguments: b"")
    monkeypatch.setattr(instances, "check_archive", lambda path, digest: None)
    healthy = emulate_job(tmp_path / "healthy", "")
    assert emulate_job(tmp_path / "again", f"{kind}=0") == healthy

    faulty = emulate_job(tmp_path / "faulty", f"{kind}=1")

    assert faulty != healthy or master_fails(kind, monkeypatch)


def test_simulator_injects_or_rejects_every_kind() -> None:
    """This only checks that the simulator's source mentions each kind."""
    mentioned = {
        node.attr
        for package in ("campaign", "checks")
        for path in (SIMULATOR / package).rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "FaultKind"
    }

    assert mentioned == set(FaultKind.__members__)
